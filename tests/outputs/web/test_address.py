"""The URL of the live page, and that the messages of all receivers link to it."""

import json
from dataclasses import replace
from random import Random

import pytest

from canary.agent import origin
from canary.config import ConfigError, parse
from canary.drivers.plugins import Drivers
from canary.outputs.alerts.receivers.alertmanager_alerts import alerts_of
from canary.outputs.alerts.receivers.pagerduty import pagerduty_event
from canary.outputs.alerts.receivers.slack import slack_body
from canary.outputs.alerts.receivers.webhook import webhook_body
from canary.outputs.web import address
from canary.outputs.web.address import default_page_url
from canary.plan import make_plan
from tests.outputs.alerts.howto_rig import FLEET
from tests.outputs.alerts.notices import AT, HERE, told

PAGE = "https://eu.example.com/canary/"


@pytest.mark.parametrize(
    ("listen", "url"),
    [
        ("10.0.0.5:9464", "http://10.0.0.5:9464/"),
        ("[2001:db8::1]:9464", "http://[2001:db8::1]:9464/"),
        ("eu.example.com:80", "http://eu.example.com:80/"),
        *((f"{host}:9464", "http://this-host:9464/") for host in ("", "0.0.0.0", "[::]")),
        *((f"{host}:9464", "") for host in ("127.0.0.2", "[::1]", "localhost")),
        (":0", ""),
    ],
)
def test_the_default_is_the_listen_address_if_other_machines_can_open_it(monkeypatch, listen, url):
    monkeypatch.setattr(address, "gethostname", lambda: "this-host")
    assert default_page_url(listen, has_tls=False) == url
    assert default_page_url(listen, has_tls=True) == url.replace("http:", "https:")


def linked(metrics: str, listen: str | None = None) -> str:
    config = parse(f"{FLEET}[metrics]\n{metrics}", {"S": "s"}, str, Drivers())
    return origin(make_plan(config, Random(1)), listen).live_page


def test_the_external_url_comes_first_and_an_agent_that_serves_no_page_has_no_link():
    assert linked("") == ""
    assert linked('listen = "a:1"') == "http://a:1/"
    assert linked('listen = "a:1"', "b:2") == "http://b:2/"
    assert linked(f'listen = "a:1"\nexternal_url = "{PAGE}"') == PAGE
    assert linked(f'external_url = "{PAGE}"', "") == ""
    with pytest.raises(ConfigError, match=r"metrics\.external_url.*is not a URL"):
        linked('external_url = "eu.example.com"')


def test_each_format_links_to_the_live_page():
    notice = told(origin=replace(HERE, live_page=PAGE))
    assert (
        f"<{PAGE}|live page> · <{notice.traces[0]}|trace 1>"
        in json.loads(slack_body(notice, "opened"))["text"]
    )
    assert pagerduty_event(notice, "critical")["links"][0] == {"href": PAGE, "text": "live page"}
    assert json.loads(webhook_body(notice, "opened"))["data"]["live_page"] == PAGE
    assert alerts_of(notice, None, AT, 60.0)[0]["annotations"]["live_page_url"] == PAGE
    assert notice.link_lines[0] == f"Live page: {PAGE}"  # email and Apprise
