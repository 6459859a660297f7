"""No secret appears in an error or in the log of frames."""

import html
import json
import logging
from base64 import b64encode
from random import Random
from urllib.parse import quote, quote_plus

import httpx
import pytest

from canary.drivers import AttachError
from canary.drivers.custom import open_driver
from canary.drivers.custom.description import DescribedStep
from canary.drivers.custom.messages import FRAME_LOG, failure_text, http_failure_text, masked
from tests.drivers.conftest import open_and_close
from tests.drivers.custom.chats import ONE, described

SPELLINGS = {
    "plain": str,
    "JSON": lambda text: json.dumps(text, ensure_ascii=False)[1:-1],
    "JSON in ASCII": lambda text: json.dumps(text)[1:-1],
    "JSON in JSON": lambda text: json.dumps(json.dumps(text)[1:-1])[1:-1],
    "JSON of PHP and Rails": lambda text: json.dumps(text)[1:-1].replace("/", r"\/").replace("<", r"\u003C"),
    "path": quote,
    "form": quote_plus,
    "HTML": html.escape,
    "STOMP": lambda text: text.replace("\\", r"\\").replace(":", r"\c"),
}


@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize("secret", ["sesame", "zq", 'p"a\\s/s: <w>&ö\t🔑.*'])
def test_a_secret_is_masked_in_any_spelling(secret, spelling):
    assert masked(f"[{SPELLINGS[spelling](secret)}]", {"secret": secret}, ["secret"]) == "[***]"


def test_a_word_like_a_token_is_masked_and_a_name_is_not():
    assert masked("eyJhbGciOiJIUzI1NiIsInR5cCI6 us-east-at-us-east-2", {}, []) == "*** us-east-at-us-east-2"


def test_no_piece_of_a_token_in_base64_is_left():
    for seed in range(200):
        token = b64encode(Random(seed).randbytes(50)).decode()
        for spelled in (token, token.replace("/", r"\/"), quote_plus(token)):
            assert (
                masked(f'GET /api/rooms/all/messages "{spelled}"', {}, [])
                == 'GET /api/rooms/all/messages "***"'
            )


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (b"<html><title>502 Bad Gateway</title><h1>502 Bad Gateway</h1><hr>nginx</html>", "Bad Gateway"),
        (b"<!DOCTYPE html><title>Error</title><pre>Cannot POST /a&amp;b</pre>", "Cannot POST /a&b"),
        (b"<h1>No <i>way</i></h1>\n<p>Bad token.</p><p>Help</p>", "No way Bad token."),
        (b"<style>p{}</style><p>Back <b>soon", "Back soon"),
        (b'{"ok":false,"error":{"message":"no\\u001b\\nbus"}}', "no bus"),
        (b'{"ok":false}', '{"ok":false}'),
    ],
)
def test_the_error_for_an_alert_has_only_the_words_of_the_server(body, words):
    step = DescribedStep("send", method="POST", url="/{room}", expect={"ok": True})
    assert http_failure_text(step, "failed", 502, body, {}, []) == f"step `send` failed: HTTP 502 {words}"


def test_the_error_for_a_check_also_has_what_was_sent_and_expected(caplog):
    caplog.set_level(logging.INFO, "canary.frames")
    step = DescribedStep("subscribe", frame=["join", "{room}", "{token}"], expect={"ok": True})
    text = failure_text(step, "failed", "no", {"room": "r", "token": "t"}, ["token"])
    assert text == 'step `subscribe` failed: no; sent ["join","r","***"]; expected {"ok":true}'


def test_a_secret_is_masked_before_a_long_frame_is_cut():
    for length in range(130, 160):
        text = failure_text(
            DescribedStep("send"), "", "." * length + "QQQQQQQQ", {"secret": "Q" * 8}, ["secret"]
        )
        assert "Q" not in text


LOGIN = """\
preset = "socket.io"
connect = { path = "/{secret}/", query = { key = "${APP_KEY}" }, auth = { token = "{token}" } }
send.frame = ["message", "{text}"]
[shards.chat.login]
post = "/login"
json = { password = "{secret}", app = "key ${APP_KEY}" }
expect = { ok = true }
take = { token = "data.pass" }
"""


@pytest.mark.parametrize(("status", "is_ok"), [(401, False), (500, False), (200, False), (200, True)])
async def test_a_chat_that_repeats_all_secrets_gets_none_into_a_message(
    odd, says, caplog, autojump_clock, status, is_ok
):
    caplog.set_level(logging.DEBUG, "canary.frames")
    odd.rest = lambda request: httpx.Response(
        status, json={"ok": is_ok, "data": {"pass": "hidden-token"}, "got": request.content.decode()}
    )
    odd.websocket = says('44{"message":"hidden-token"}', hello='0{"pingInterval":1,"pingTimeout":9000}')
    shard = described(LOGIN, SECRET="hidden-pässword", APP_KEY="hidden-key").shards[0]
    async with open_driver(shard, "drill", 1.0, odd) as driver:
        with pytest.raises(AttachError, match="step `connect`" if is_ok else "step `login`") as raised:
            await open_and_close(driver.attach(ONE))
    assert "***" in caplog.text
    assert "hidden" not in f"{raised.value} {caplog.text}"


@pytest.mark.parametrize("body", [None, "{user} {secret} {text}"])
def test_the_author_of_a_description_sees_the_request_without_its_secret(caplog, body):
    caplog.set_level(logging.INFO, FRAME_LOG.name)
    step = DescribedStep("send", method="POST", url="/m", body=body)
    text = failure_text(step, "failed", "", {"user": "ann", "secret": "sesame", "text": "hi"}, ["secret"])
    assert text.split("; ")[1] == ("sent POST /m ann *** {text}" if body else "sent POST /m")


def test_a_web_page_with_a_success_is_described_by_its_size():
    text = http_failure_text(DescribedStep("send"), "has no id", 200, b"<html>hello</html>", {}, [])
    assert "HTTP 200, 18 bytes of markup" in text
