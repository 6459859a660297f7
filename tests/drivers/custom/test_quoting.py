"""Errors have the chat's reasons, and nothing that its users wrote."""

import json
import logging

import pytest

from canary.drivers.custom.description import DescribedStep
from canary.drivers.custom.messages import http_failure_text
from canary.drivers.custom.quoting import heard_of
from canary.drivers.custom.steps.deliveries import ChangedTexts
from canary.drivers.tags import encode_text
from tests.drivers.custom.chats import ONE
from tests.support.stranger import MARK, WORDS


@pytest.mark.parametrize(
    ("frame", "shown"),
    [
        (["preview", {"text": WORDS, "error": True}], "an event `preview` of 101 bytes"),
        ({"event": "client-error", "data": WORDS}, "an event `client-error` of 99 bytes"),
        ([WORDS], "69 bytes of JSON"),
        (WORDS, "65 bytes of text"),
        (["error", "full"], '["error","full"]'),
        ({"ctrl": {"code": 401, "text": "who?"}}, '{"ctrl":{"code":401,"text":"who?"}}'),
        ({"error": "full", "log": [WORDS]}, '{"error":"full","log":["1 item"]}'),
        (":irc 433 * a :in use", ":irc 433 * a :in use"),
    ],
)
def test_a_frame_is_quoted_only_if_it_has_the_form_of_an_error(frame, shown):
    assert heard_of(frame, is_error=False).shown == shown


@pytest.mark.parametrize("step", ["history", "subscribe", "send"])
@pytest.mark.parametrize("status", [200, 500])
@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize(
    "answer",
    [
        [{"text": WORDS}],
        [{"id": 1, "message": WORDS}],
        {"ok": False, "messages": [WORDS]},
        {"posts": {"a1": {"message": WORDS}}},
        {"ok": False, "last": {"text": WORDS}},
    ],
)
def test_the_messages_in_an_answer_are_left_out(caplog, step, status, is_cut, answer):
    caplog.set_level(logging.INFO, "canary.frames")
    body = json.dumps(answer).encode()[: -1 if is_cut else None]
    text = http_failure_text(DescribedStep(step), "failed", status, body, {}, [])
    assert f"HTTP {status}" in text
    assert MARK not in text


@pytest.mark.parametrize("change", [lambda text: text[:-5], lambda text: text[15:]])
async def test_a_changed_heartbeat_is_quoted_without_the_messages_around_it(beat, change):
    changes, heartbeat = ChangedTexts(), beat(ONE)
    changes.add_sent(heartbeat.id, sent := encode_text(heartbeat, "drill", 1.0))
    changes.add_changed(heartbeat.id, f"{WORDS}\n{change(sent)}\n{WORDS}")
    remark = changes.take_remark()
    assert "changed a text" in remark
    assert MARK not in remark
