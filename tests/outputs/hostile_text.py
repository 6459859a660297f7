"""Events whose texts come from a hostile chat."""

from typing import Any

import msgspec
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from canary.events import (
    Acked,
    AddressPath,
    Alive,
    Aspect,
    Attached,
    AuditDue,
    Availability,
    Blind,
    Change,
    ClockWrong,
    Delayed,
    Detached,
    Discovered,
    EarlierSend,
    Event,
    Excuse,
    FailedElsewhere,
    Flag,
    Kind,
    Live,
    Measured,
    NodesListed,
    NodesReached,
    Oracle,
    Outcome,
    PathMeasured,
    PathState,
    PeopleFound,
    ProbeFact,
    ProbesDue,
    Received,
    Refused,
    RenewalDue,
    Resumed,
    RoomPeople,
    Route,
    Rule,
    SearchDue,
    SendAnswer,
    SenderReport,
    SentAs,
    SentElsewhere,
    Skipped,
    Stalled,
    Stamp,
    Tier,
    Tolerated,
    Tried,
    Unanswered,
    UserChosen,
    UsersRefused,
    Verdict,
    VisitDue,
    Visited,
    Withdrawn,
)
from canary.events.attempts import Attempted, Operation
from tests.outputs import probes
from tests.outputs.records import (
    FAR,
    NEAR,
    OUTSIDER,
    SENDER,
    alarm,
    closed,
    complete_record,
    counted,
    failed,
    heartbeat,
    incident,
    incident_changed,
    looked,
    maintenance,
    sent,
    settled,
    slow_arrival,
    trial,
)

SURROGATE = "\ud800"
HOSTILE = (
    "[/var/lib/chat/log][bold red on white]",  # Rich markup: the first closes a tag that is not open
    "[link=http://evil.example]:warning:",
    "\x1b[2J\x1b]0;title\x07\x9b2J\x00\x08",  # escape sequences: clear the screen, set the window's title
    "</style></title><script>alert(1)</script>",
    "\"' onload='alert(2)",
    "\r\n# heading\n\n- item\n\n",
    "\n\n    code\n```\n",
    "**bold** _it_ `code` ~~gone~~",
    "<http://evil.example>",
    "![image](http://evil.example)| cell |\\",
    # Line ends for `str.splitlines`, marks that reverse the direction of what follows, and fields of formats.
    "\x0b\x0c\x1c\x85\u2028\u2029\u202e\u2066\u200f{0.__class__} {} %s",
)
"""Each is shorter than 40 characters, because a report shortens texts from outside and merges those that are
equal then.
"""
texts = st.lists(st.sampled_from(HOSTILE), min_size=1, max_size=4).map("".join)
thorough = settings(
    max_examples=settings().max_examples // 3,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture],
)


def with_text(value: Any, text: str) -> Any:
    """Put `text` around every string in an event, so that different strings stay different.

    Ids of heartbeats stay as they are: the agent makes them itself, and ignores a message with another id.
    """
    match value:
        case str() if value.startswith("e1."):
            return value
        case str():
            return f"{text}{value}{text}" if value else ""
        case Rule():
            conjunctions = tuple(
                tuple((key, with_text(name, text)) for key, name in each) for each in value.conjunctions
            )
            return replace(value, conjunctions=conjunctions)
        case msgspec.Struct():
            fields = {name: with_text(getattr(value, name), text) for name in value.__struct_fields__}
            return replace(value, **fields)
        case tuple():
            return tuple(with_text(one, text) for one in value)
        case _:
            return value


def one_of_each() -> list[Event]:
    """At least one event of every type, in an order that an agent can produce."""
    of, route, where = heartbeat(), Route(SENDER, FAR), settled(heartbeat(), FAR).labels
    refused = replace(
        closed(heartbeat(2), settled(heartbeat(2), FAR, Verdict.REJECTED, None)), answer="HTTP 503"
    )
    rejected = replace(
        incident(name="i2"),
        kind=Kind.REJECTED,
        also=(Kind.LATE,),
        reason="no disk",
        earlier=(incident().scope,),
    )
    reported = SenderReport(
        "3f2a", node="us-east-1", earlier=(EarlierSend(1.0, SendAnswer.ACCEPTED, node="us-east-1"),)
    )
    return [
        *(
            Attached(name, 10.0, node, "good-1", "c1")
            for name, node in ((NEAR, "us-east-1"), (FAR, "us-east-2"), (SENDER, "us-east-1"))
        ),
        sent(),
        Resumed(of, 100.0),
        Measured(100.0, 1.0, (counted(99.0, Availability(1, 1, 1, 1)),), ()),
        Tried(NEAR, Aspect.READ, 100.0, 100.1, "HTTP 403", remedy="permit the read"),
        Attempted(of.id, Operation.CONNECT, NEAR, "us-east", of.shard, "us-east-1", 100.0, 100.1, "HTTP 503"),
        PathMeasured(of.shard, 100.1, (AddressPath("us-east-1", PathState.WORKING, 0.002, 50, 1),)),
        RenewalDue(NEAR, 100.1),
        VisitDue(SENDER, NEAR, True, 100.1),
        SentAs(of.id, NEAR, 100.1),
        NodesListed(of.shard, 100.1, 2, ("us-east-3",), ("us-east-2",)),
        NodesReached(of.shard, 100.1, ("us-east-2",), 3),
        Withdrawn(NEAR, 100.1),
        PeopleFound(of.shard, 100.1, RoomPeople(("general",), ("ada",), 1)),
        UsersRefused(of.shard, 100.1, (NEAR,), "HTTP 403"),
        Visited(SENDER, NEAR, 100.0, 100.1, False, False, "HTTP 503"),
        UserChosen(SENDER, NEAR, 100.1),
        ProbesDue("edit", "us", (NEAR,), 100.1),
        Skipped(SENDER, 2, 101.0, 101.0, "no session", Excuse.NO_SESSION),
        Acked(of.id, 100.1, "us-east-1", "good-1", "few calls are left"),
        Refused(of.id, 100.1, "HTTP 503"),
        Unanswered(of.id, 100.1, "timeout"),
        Alive(FAR, 100.1),
        Received(of.id, FAR, 100.1, Stamp.KERNEL, True),
        looked(of, Oracle.STORED),
        Discovered(of.id, of.shard, of.seq, 100.1, 100.0, of.due_wall, 1.0, reported),
        SentElsewhere(of, 100.1, 100.0),
        SearchDue(of.shard, 100.0, 102.0),
        Stalled(100.2, 1.0, "no network"),
        Delayed(100.2, 0.1),
        Outcome(of.id, route, Live.ARRIVED, 100.0, 100.1, 0.1, where),
        Outcome(heartbeat(2).id, route, Live.MISSED, 101.0, 106.0, None, where),
        AuditDue(of, (FAR,), (Oracle.STORED,), 105.0),
        trial(Kind.MISDELIVERED, OUTSIDER),
        trial(Kind.STALE),
        settled(of, FAR, flags=frozenset({Flag.CORRUPTED})),
        settled(heartbeat(3), FAR, Verdict.UNDELIVERED, None),
        complete_record(),
        failed(heartbeat(3, 102.0)),
        slow_arrival(heartbeat(4)),
        FailedElsewhere(heartbeat(4).id, 110.0),
        ProbeFact("edit", Alive(FAR, 100.1), 100.1),
        probes.refused(probes.probed(due_at=105.0)),
        refused,
        alarm(Tier.SUSPECT, Tier.OK, 102.0),
        alarm(),
        Tolerated("us-east", 0.003, 1, 1000, 104.0),
        maintenance(),
        Blind(104.0, 100.0, "no network", over=False),
        ClockWrong(104.0, 100.0, "3 s ahead", over=False),
        incident_changed(),
        replace(incident_changed(Change.UPDATED, reason="more nodes"), incident=rejected),
        Detached(FAR, 110.0, "connection refused", violation=True),
    ]


def hostile_events(text: str) -> list[Event]:
    return [with_text(event, text) for event in one_of_each()]
