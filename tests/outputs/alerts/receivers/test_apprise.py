"""The real Apprise, whose services are pointed at a server on loopback."""

import io
import json
import logging
import ssl
import sys
from random import Random

import pytest
import trio
import trustme
from apprise.plugins import discord, google_chat, opsgenie, telegram

from canary.cli.configuration import load_config
from canary.config import Alerts, ConfigError, Destination
from canary.events import Change
from canary.outputs.alerts.attempt import HttpSender
from canary.outputs.alerts.notifier import alert_notifier, send_tests
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import Surroundings
from canary.outputs.alerts.receivers import apprise
from tests.journal.journals import opened
from tests.outputs.alerts.notices import HERE, QUICK, configured, told
from tests.outputs.receiver import Receiver
from tests.outputs.records import incident_changed

pytestmark = pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")  # Apprise imports it

URLS = {
    "Teams": "workflows://{address}/0123abcd/hush?verify=yes",
    "Google Chat": "gchat://space/key/hush",
    "Discord": f"discord://{'1' * 24}/{'hush' * 16}",
    "Telegram": "tgram://123456789:hush/4242",
    "ntfy": "ntfys://{address}/hush?mode=private",
    "Opsgenie": "opsgenie://hush",
}


@pytest.fixture
def server(monkeypatch):
    """A server that stands for all services. Those with a fixed host get its address."""
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    with Receiver(tls=tls) as receiver, authority.cert_pem.tempfile() as trusted:
        receiver.body = b'{"ok": true, "requestId": "r1"}'
        monkeypatch.setenv("REQUESTS_CA_BUNDLE", trusted)
        monkeypatch.setenv("no_proxy", "*")
        monkeypatch.setattr(discord.NotifyDiscord, "notify_url", receiver.url)
        monkeypatch.setattr(google_chat.NotifyGoogleChat, "notify_url", receiver.url + "/{workspace}")
        monkeypatch.setattr(telegram.NotifyTelegram, "notify_url", f"{receiver.url}/bot")
        monkeypatch.setitem(opsgenie.OPSGENIE_API_LOOKUP, "us", f"{receiver.url}/v2/alerts")
        yield receiver


def at(server: Receiver, service: str) -> Destination:
    url = URLS[service].format(address=server.url.removeprefix("https://"))
    return configured("apprise", {"URL": url}, url_env="URL")


@pytest.mark.parametrize("service", URLS)
async def test_a_service_gets_the_text_and_no_mention_from_the_shard(server: Receiver, service: str):
    destination = at(server, service)
    receiver = apprise.Apprise(destination, Surroundings(HttpSender(), Random(1), print))
    due = DueNotification(told(shards=("@everyone <users/all> <at>ann</at>",)), "opened", None, 1)
    assert (await receiver.send(destination.urls[0], due)).status == "accepted"
    (request,) = server.requests
    text = json.dumps(request.json, ensure_ascii=False)
    assert all(word in text for word in ("PAGE", "everyone", "wiki")), text
    assert not any(word in text for word in ("@everyone", "<users/", "<at>", "github")), text


@pytest.mark.parametrize("service", URLS)
async def test_a_refusal_is_reported_without_the_url(server: Receiver, service: str, caplog, monkeypatch):
    caplog.set_level(logging.DEBUG)
    log = io.StringIO()  # `caplog` also gets what does not reach the root logger
    monkeypatch.setattr(logging.root, "handlers", [logging.StreamHandler(log)])
    server.answer = lambda _: 403
    assert await send_tests(Alerts((at(server, service),)), HERE) == {"it": "HTTP 403"}
    assert "hush" not in log.getvalue()


async def test_an_alert_in_opsgenie_is_retried_and_closed_after_a_restart(server: Receiver, tmp_path):
    path, alerts = tmp_path / "journal", Alerts((at(server, "Opsgenie"),))
    server.answer = lambda number: 503 if number == 0 else 200
    with opened(path) as journal:
        for count, change in enumerate((Change.OPENED, Change.RESOLVED), 1):
            async with alert_notifier(path, alerts, HERE, Random(1), print, times=QUICK):
                journal.append([incident_changed(change)])
                await trio.to_thread.run_sync(
                    server.wait, lambda one, count=count: len(one.accepted) == count
                )
    paths = [request.path for request in server.requests]
    assert paths == ["/v2/alerts", "/v2/alerts", "/v2/alerts/r1/close?identifierType=id"]
    assert server.requests[0].json["alias"] == server.requests[1].json["alias"]


@pytest.mark.parametrize("url", ["hush://a", "tgram://hush", "ntfy://[hush", "ntfy://a/hush ntfy://b/c"])
def test_a_url_that_apprise_cannot_use_is_an_error_that_does_not_show_it(url: str):
    with pytest.raises(ConfigError, match="url_env: Apprise cannot use the URL") as error:
        configured("apprise", {"URL": url}, url_env="URL")
    assert "hush" not in str(error.value)


def test_without_the_extra_the_error_says_how_to_install_it(monkeypatch):
    monkeypatch.setitem(sys.modules, "apprise", None)
    with pytest.raises(ConfigError, match=r"kind: needs the package Apprise; .*\[apprise\]"):
        configured("apprise", {"URL": "opsgenie://hush"}, url_env="URL")


def test_a_scheme_of_apprise_is_not_reported_as_one_without_tls(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("URL", "opsgenie://hush")
    (path := tmp_path / "regions.toml").write_text(
        '[regions.a]\nwatches = ["a"]\n[shards.a]\nurl = "https://a"\napi_key = "k"\nsecret_env = "URL"\n'
        '[alerts.it]\nkind = "apprise"\nurl_env = "URL"\n'
    )
    assert load_config(str(path), alerts=True).alerts.destinations
    assert capsys.readouterr().err == ""
