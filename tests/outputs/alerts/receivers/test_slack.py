"""The text that a chat gets."""

import json
from dataclasses import replace

import pytest

from canary.config import Destination, Secret
from canary.events import Change
from canary.outputs.alerts.attempt import AttemptResult, HttpSender
from canary.outputs.alerts.notifications import Notification, notification_of_a_test
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receivers.slack import post_request, slack_body
from tests.outputs.alerts.notices import AT, HERE, TRACES, told, told_widely
from tests.outputs.receiver import Receiver

LINKS = (
    f"<{TRACES[0]}|trace 1> · <{TRACES[1]}|trace 2> · <https://wiki.example.com/canary/undelivered|runbook>"
)


def chat(notice: Notification, stage="opened") -> str:
    return json.loads(slack_body(notice, stage))["text"]


def test_a_chat_message_has_summary_description_and_links():
    assert chat(told_widely()).splitlines() == [
        f"*PAGE* {told_widely().summary}",
        told_widely().description,
        LINKS,
        told_widely().signature,
    ]
    assert chat(told(Change.RESOLVED), "resolved").startswith("*RESOLVED* ")
    assert chat(told(), "updated").startswith("*UPDATE* ")
    assert chat(notification_of_a_test(HERE, AT)).startswith("*TEST* ")


def test_slack_gets_the_text_without_markup_and_the_links_beside_it():
    notice = replace(told_widely(), description="*no* `disk`")
    text = "\n".join(
        [
            f"UPDATE {notice.summary}",
            "*no* `disk`",
            told_widely().signature,
        ]
    )
    assert json.loads(slack_body(notice, "updated"))["blocks"] == [
        {"type": "section", "text": {"type": "plain_text", "text": text}},
        {"type": "section", "text": {"type": "mrkdwn", "text": LINKS}},
    ]


def test_a_message_without_links_has_no_block_for_them():
    (block,) = json.loads(slack_body(notification_of_a_test(HERE, AT), "opened"))["blocks"]
    assert block["text"]["type"] == "plain_text"


def test_a_block_is_never_longer_than_slack_allows():
    here = replace(HERE, agent="a" * 4000, runbook="https://wiki.example.com/" + "a" * 4000)
    (text,) = json.loads(slack_body(told(origin=here), "opened"))["blocks"]
    assert len(text["text"]["text"]) == 3000


def test_text_from_the_shard_is_never_markup_in_a_chat():
    text = chat(told(reason="<!channel> & <http://evil.example.com|runbook> @here"))
    assert "&lt;!channel&gt; &amp; &lt;http://evil" in text
    assert "@here" not in text
    assert chat(told(shards=("<!channel>",))).startswith("*PAGE* &lt;!channel&gt;")
    assert chat(told(id="<!here>\n")).endswith("\n&lt;!here&gt; , fleet demo, seen from singapore, us-east")


@pytest.mark.parametrize(
    ("status", "result"),
    [
        (200, AttemptResult()),
        (400, AttemptResult("refused", "HTTP 400, Slack cannot use the message")),
        (403, AttemptResult("retry", "HTTP 403, the workspace does not let this webhook post")),
        (404, AttemptResult("retry", "HTTP 404, the webhook or its channel does not exist")),
        (410, AttemptResult("gone", "HTTP 410, the channel is archived")),
        (500, AttemptResult("retry", "HTTP 500")),
    ],
)
async def test_an_answer_of_slack_decides_whether_a_message_is_sent_again(status: int, result: AttemptResult):
    with Receiver(lambda _: status) as receiver:
        room = Destination("chat", "slack", (Secret(receiver.url),))
        request = post_request(room.urls[0], DueNotification(told(), "opened", None, 1))
        assert await HttpSender().send(request) == result
    assert receiver.requests[0].headers["content-type"] == "application/json"
