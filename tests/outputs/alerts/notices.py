"""Notifications, and the operator's messages, for the tests of all destinations."""

import trio
from msgspec.structs import replace

from canary.config import ConfigError, Destination
from canary.config.alerts import read_alerts
from canary.config.table import Reader
from canary.events import Blind, Change, ClockWrong, IncidentId, Kind, Rate, Rule, Scope, trace_id
from canary.outputs.alerts.notifications import Notification, NotificationOrigin, notification_of
from canary.outputs.alerts.times import AlertTimes
from tests.outputs.records import LOCAL_FANOUT, WALL_OFFSET_S, heartbeat, incident_changed
from tests.support.proving import HANG_S

VIEW = "http://jaeger.example.com/trace/{trace_id}"
HERE = NotificationOrigin("demo", "singapore, us-east", VIEW, "https://wiki.example.com/canary/{kind}")
THERE = NotificationOrigin("demo", "eu-west", "http://other.example.com/{trace_id}")
TRACE = f"http://jaeger.example.com/trace/{trace_id(heartbeat().id)}"
TRACES = TRACE, f"http://jaeger.example.com/trace/{trace_id(heartbeat(2).id)}"
AT = WALL_OFFSET_S + 104.0
QUICK = AlertTimes(poll_s=0.02, retry_first_s=0.02, pause_s=0.0)


def told(
    change: Change = Change.OPENED, origin: NotificationOrigin = HERE, at: float = AT, **changes: object
) -> Notification:
    event = replace(incident_changed(change, at=at), reason="clean for 10 s")
    return notification_of(replace(event, incident=replace(event.incident, **changes)), origin)


def told_widely(change: Change = Change.UPDATED) -> Notification:
    """Return a notification in which each field has a value of its own, and each list several items."""
    rules = Rule((LOCAL_FANOUT,), Rate(16, 16)), Rule(((("receiver.node", "n2"),),), Rate(3, 4))
    return told(
        change,
        at=AT + 7.0,
        id=IncidentId("i7"),
        kind=Kind.LOST,
        also=(Kind.UNDELIVERED, Kind.STALE),
        shards=("eu", "us"),
        scope=Scope(rules, Rate(2, 20)),
        deliveries=Rate(21, 40),
        reason="no disk",
        examples=(heartbeat(1).id, heartbeat(2).id),
    )


def blind(over: bool, at: float = AT) -> Notification:
    return notification_of(Blind(at, WALL_OFFSET_S + 40.0, "own network is down", over), HERE)


def wrong_clock(over: bool = False, at: float = AT) -> Notification:
    reason = "the clock of this machine is 3 s ahead of the clocks of 6 chat servers"
    return notification_of(ClockWrong(at, WALL_OFFSET_S + 40.0, reason, over, 3.0), HERE)


def configured(kind: str, environ: dict[str, str] | None = None, **keys: object) -> Destination:
    """Return the destination `it` with these keys, as the configuration reads it."""
    reader = Reader({}, environ or {}, str, {})
    (destination,) = read_alerts(reader.table({"it": {"kind": kind} | keys}, "alerts"), None).destinations
    if reader.problems:
        raise ConfigError(reader.problems)
    return destination


class OperatorMessages(list[str]):
    """The lines that the agent prints for its operator. Pass it as `say`."""

    def __init__(self) -> None:
        self._news = trio.Event()

    def __call__(self, text: str) -> None:
        self.append(text)
        self._news.set()
        self._news = trio.Event()

    async def wait(self, count: int = 1) -> None:
        """Return when this many lines were printed."""
        with trio.fail_after(HANG_S):
            while len(self) < count:
                await self._news.wait()
