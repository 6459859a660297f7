"""One to one, an XMPP heartbeat is a message for each receiver. The server may stop between two of them."""

from random import Random

import pytest

from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.events import (
    Alive,
    Attached,
    Discovered,
    EarlierSend,
    Received,
    SendAnswer,
    SenderReport,
    Settled,
    Stamp,
    Verdict,
)
from canary.judge.watch import watch_of
from canary.plan import make_plan

CONFIG = """
regions = { eu.watches = ["chat"], us.watches = ["chat"] }
[shards.chat]
driver = "xmpp"
domain = "chat.test"
region = "eu"
secret_env = "S"
nodes = { n1 = "https://n1.chat.test", n2 = "https://n2.chat.test" }
"""


@pytest.mark.parametrize(
    ("rooms", "answer", "verdict"),
    [
        ("", SendAnswer.UNANSWERED, Verdict.UNACKED),
        ("", SendAnswer.REFUSED, Verdict.UNACKED),
        ("", SendAnswer.ACCEPTED, Verdict.UNDELIVERED),
        ("", None, Verdict.UNDELIVERED),  # a server with a rate limit leaves no room for reports
        ('rooms = "rooms.chat.test"', SendAnswer.UNANSWERED, Verdict.UNDELIVERED),
    ],
)
def test_a_copy_is_not_undelivered_if_another_agent_reports_that_its_send_failed(rooms, answer, verdict):
    plan = make_plan(parse(CONFIG + rooms, {"S": "s"}, str, Drivers()), Random(1), ("us",))
    reached, missing = (canary.name for canary in plan.canaries if canary.member)
    first, second = (f"e1.{plan.remote_senders[0].name}.{seq}" for seq in range(2))
    report = SenderReport(earlier=(EarlierSend(1.0, answer),)) if answer else None
    facts = [
        Attached(reached, 1.0, "n1", "b1", "1"),
        Attached(missing, 1.0, "n2", "b1", "2"),
        Discovered(first, "chat", 0, 20.1, 20.0, 20.0, 1.0),
        Received(first, reached, 20.1, Stamp.KERNEL, True),
        Discovered(second, "chat", 1, 21.1, 21.0, 21.0, 1.0, report),
        Alive(missing, 22.0),
    ]
    watch = watch_of(plan, 0.0, str)
    findings = [finding for fact in facts for finding in watch.observe(fact)]
    findings += [finding for now in range(23, 60) for finding in watch.advance(now)]
    settled = [one for one in findings if isinstance(one, Settled) and one.heartbeat == first]
    [judged] = [one for one in settled if one.route.receiver == missing]
    assert judged.verdict is verdict
    assert ("has not reported that the chat accepted this copy" in judged.reason) == (answer is None)
