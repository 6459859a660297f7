"""A driver has the requests and matchers of exactly the functions that it declares."""

from dataclasses import replace

import pytest

from canary.capabilities import Support
from canary.conformance.probes import driver_needs, unmet_needs
from canary.drivers import centrifugo, custom, matrix, stream, xmpp
from canary.drivers.custom.probes import DESCRIBABLE

FULLY_DESCRIBED = replace(custom.CAPABILITIES, functions=dict.fromkeys(DESCRIBABLE, Support()))
DRIVERS = [*(package.CAPABILITIES for package in (stream, matrix, xmpp, centrifugo)), FULLY_DESCRIBED]


@pytest.mark.parametrize("driver", DRIVERS, ids=lambda driver: driver.name)
def test_a_driver_implements_what_its_functions_need_and_no_more(driver):
    assert unmet_needs(driver) == []
    needs = driver_needs(driver).values()
    undeclared = "no function in `Capabilities.functions` needs this"
    assert driver.actions == {action for need in needs for action in need.actions}, undeclared
    assert driver.notices == {notice for need in needs for notice in need.notices}, undeclared
    assert driver.gaps.keys().isdisjoint(driver.functions)
