"""Runbooks as HTML."""

import re

import pytest

from canary.outputs.page.runbooks import NAMES, first_steps, runbook


@pytest.mark.parametrize("name", sorted(NAMES - {"index"}))
def test_every_kind_has_first_steps_and_only_working_links(name):
    assert "<li>" in first_steps(name)
    section = runbook(name).partition(">Do now</h2>")[2].partition("<h2")[0]
    assert first_steps(name).strip() == section.strip()
    assert ".md#" not in runbook(name)
    assert ">Look closer</h2>" in runbook(name)
    for href in re.findall(r'href="([^"]*)"', runbook(name)):
        assert href.startswith(("https://", "runbook?kind=")), href


def test_a_runbook_links_to_other_runbooks():
    assert any('href="runbook?kind=' in runbook(name) for name in NAMES)


def test_a_link_to_a_section_of_a_runbook_leads_to_its_heading():
    found = {link for name in NAMES for link in re.findall(r'kind=([\w-]+)#([^"]*)"', runbook(name))}
    assert found
    for name, anchor in found:
        assert f'id="{anchor}"' in runbook(name)


def test_a_file_that_the_page_does_not_have_is_named_after_the_text_of_its_link():
    assert "(how: <code>docs/howto/gate.md</code>)" in first_steps("undelivered")


@pytest.mark.parametrize("name", ["", "no-such-kind", "../howto/gate", "/etc/passwd"])
def test_an_unknown_kind_has_no_runbook(name):
    assert runbook(name) == first_steps(name) == ""
