"""Ordinary failures of real chats, each with what is true while it lasts. `test_nights.py` plays them."""

import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from tests.servers.balancers import THREE_NAMED, HaProxy, Nginx
from tests.servers.recording.plain import CentrifugoClients, PlainClients
from tests.servers.sites import (
    Site,
    behind,
    centrifugo_behind,
    on_centrifugo,
    on_ejabberd,
    on_prosody,
    on_socketio,
    on_synapse,
)
from tests.servers.synapse import MAIN, WORKERS

Fault = Callable[[Any], AbstractContextManager[None]]
"""Breaks `Site.servers` for the length of a block."""


@dataclass(frozen=True, slots=True)
class Act:
    """One fault, and what the messages may claim about it."""

    title: str
    fault: Fault
    lasts_s: float
    kinds: set[str]
    """The kinds of failure that users suffer. Empty if there must be no message."""
    down: tuple[str, ...] = ()
    """The nodes that must be reported as down by its end. No other may be."""
    is_total: bool = False
    """Whether the whole chat is down."""
    wrong_advice: tuple[str, ...] = ()
    """Words that lead away from this cause."""
    pause_s: float = 0.0
    """For so long before it, the chat works."""
    restarts_agent: bool = False
    """Whether the agent restarts when half of its time is over."""


@dataclass(frozen=True, slots=True)
class Night:
    site: Callable[[Path], AbstractContextManager[Site]]
    acts: list[Act]
    """Each begins when the one before is repaired."""
    pages: int = 1
    heals_s: float = 0.0
    """For so long after the repair, the chat may still fail."""
    tested_every_s: float = 0.0
    """The time between two tests of the path that fails, if not every heartbeat tests it."""
    users: type[PlainClients] | None = None
    """If set, the acts are one incident, whose course is compared with what these clients saw."""


def between(cause: Callable[[Any], object], repair: Callable[[Any], object]) -> Fault:
    @contextmanager
    def fault(servers: Any) -> Iterator[None]:
        cause(servers)
        try:
            yield
        finally:
            repair(servers)

    return fault


def frozen(process: Callable[[Any], Any]) -> Fault:
    return between(
        lambda chat: process(chat).send_signal(signal.SIGSTOP),
        lambda chat: process(chat).send_signal(signal.SIGCONT),
    )


def killed(*names: str) -> Fault:
    return between(lambda chat: [*map(chat.kill, names)], lambda chat: [*map(chat.start, names)])


NO_REDIS = between(lambda chat: chat.stop_redis(), lambda chat: chat.start_redis())
NO_DATABASE = between(lambda chat: chat.database.stop(), lambda chat: chat.database.start())
READ_ONLY = between(
    lambda chat: chat.database.set_read_only(True), lambda chat: chat.database.set_read_only(False)
)
N2_CUT = between(lambda chat: chat.cut("n2"), lambda chat: chat.heal("n2"))
N2_FROZEN = frozen(lambda chat: chat.processes["n2"])
GW2_FROZEN = frozen(lambda chat: chat.processes.running["gw2"])
RELOADED = between(lambda chat: chat.balancer.reload(), lambda chat: None)
N2_ALONE = between(lambda chat: chat.share_events("n2", False), lambda chat: chat.share_events("n2", True))
STAYS_SPLIT = between(lambda chat: None, lambda chat: None)
REJOINED = between(
    lambda chat: [*map(chat.kill, ("n2", "n1"))], lambda chat: [*map(chat.start, ("n1", "n2"))]
)
RESTARTED = between(lambda chat: chat.kill(), lambda chat: chat.start())

SENDS = {"rejected", "unacked"}
SESSIONS = {"detached", "unconnectable"}
SILENCE = {"unacked", "undelivered", "late", "unreadable", *SESSIONS}

REDIS_REFUSES = Act("Redis stopped", NO_REDIS, 35, {*SENDS, "unreadable"}, wrong_advice=("certificate",))
ALL_KILLED = Act("all nodes killed", killed("n1", "n2", "n3"), 20, SESSIONS, is_total=True)
NODE_KILLED = Act("n2 killed", killed("n2"), 45, SESSIONS, ("n2",))
NODE_FROZEN = Act("n2 frozen", N2_FROZEN, 90, SILENCE, ("n2",))
MAIN_KILLED = Act(
    "main process killed",
    lambda chat: chat.killed(MAIN),
    90,
    {*SENDS, "undelivered"},
    wrong_advice=("counts unread messages",),
)
SPLIT = Act(
    "n2 is back, the cluster is split", STAYS_SPLIT, 75, {"undelivered"}, wrong_advice=("take n2 out",)
)
NO_EVENTS = Act("n2 shares no events for longer than a session lasts", N2_ALONE, 240, {"undelivered"})

NODE_CUT = Act("n2 without Redis", N2_CUT, 45, SENDS | SILENCE)
CUT_AGAIN = [
    replace(NODE_CUT, pause_s=pause_s, lasts_s=lasts_s)
    for pause_s, lasts_s in [(25, 20), (12, 15), (35, 25), (20, 15)]
]

behind_nginx = partial(behind, Nginx)
"""The shard does not know its nodes."""
behind_haproxy = partial(behind, HaProxy, method="least", keys=THREE_NAMED)

NIGHTS = {
    "synapse-redis": Night(
        on_synapse, [Act("Redis stopped", lambda chat: chat.without_redis(), 60, SILENCE - SESSIONS)]
    ),
    "synapse-frozen": Night(on_synapse, [Act("gw2 frozen", GW2_FROZEN, 60, SILENCE, ("gw2",))]),
    "synapse-database": Night(
        on_synapse, [Act("PostgreSQL stopped", NO_DATABASE, 60, {*SENDS, *SESSIONS, "unreadable"})]
    ),
    "synapse-main": Night(on_synapse, [MAIN_KILLED]),
    "synapse-restart": Night(
        on_synapse, [Act("all killed", lambda chat: chat.killed(*WORKERS), 25, SESSIONS, is_total=True)]
    ),
    # Every fifth heartbeat of a sender is looked up, and the period is 5 s.
    "ejabberd-read-only": Night(
        on_ejabberd, [Act("PostgreSQL read-only", READ_ONLY, 50, {"stale", "lost"})], tested_every_s=25
    ),
    "ejabberd-database": Night(
        on_ejabberd, [Act("PostgreSQL stopped", NO_DATABASE, 70, SILENCE)], heals_s=30
    ),
    "ejabberd-killed": Night(on_ejabberd, [NODE_KILLED]),
    "ejabberd-split": Night(
        on_ejabberd,
        [NODE_FROZEN, SPLIT, Act("both stopped", REJOINED, 20, {*SESSIONS, "undelivered"}, is_total=True)],
        pages=2,
    ),
    "nginx-reload": Night(behind_nginx, [Act("nginx reloaded", RELOADED, 40, set())], pages=0),
    "nginx-redis": Night(behind_nginx, [REDIS_REFUSES]),
    # The canaries on n2 may reconnect before a page. Then only reads show the fault, after a minute.
    "nginx-frozen": Night(
        behind_nginx, [Act("n2 frozen", N2_FROZEN, 100, SILENCE, wrong_advice=("all nodes use",))]
    ),
    # nginx gives a node that has failed one request in 10 s, until one is complete. A websocket is not.
    "nginx-restart": Night(behind_nginx, [ALL_KILLED], heals_s=30),
    "nginx-december": Night(partial(behind, Nginx, keys="min_nodes = 3"), [NO_EVENTS]),
    "nginx-centrifugo": Night(
        partial(centrifugo_behind, Nginx), [Act("Redis stopped", NO_REDIS, 45, SENDS | SILENCE)]
    ),
    "haproxy-december": Night(behind_haproxy, [NO_EVENTS]),
    "haproxy-reload": Night(behind_haproxy, [Act("HAProxy reloaded", RELOADED, 40, set())], pages=0),
    "haproxy-redis": Night(behind_haproxy, [REDIS_REFUSES]),
    "haproxy-frozen": Night(
        behind_haproxy, [Act("n2 frozen", N2_FROZEN, 100, SILENCE, wrong_advice=("all nodes use",))]
    ),
    "haproxy-restart": Night(behind_haproxy, [ALL_KILLED], heals_s=10),
    "socketio-redis": Night(on_socketio, [REDIS_REFUSES]),
    "socketio-frozen-redis": Night(
        on_socketio, [Act("Redis frozen", frozen(lambda chat: chat.processes["redis"]), 60, SILENCE)]
    ),
    "socketio-frozen": Night(on_socketio, [NODE_FROZEN]),
    "socketio-worse": Night(on_socketio, [NODE_KILLED, ALL_KILLED], pages=2),
    "centrifugo-redis": Night(on_centrifugo, [Act("Redis stopped", NO_REDIS, 45, SENDS | SILENCE)]),
    "centrifugo-cut": Night(on_centrifugo, [NODE_CUT]),
    "centrifugo-flapping": Night(on_centrifugo, [NODE_CUT, *CUT_AGAIN], users=CentrifugoClients),
    "centrifugo-phases": Night(on_centrifugo, [NODE_CUT, NODE_KILLED], users=CentrifugoClients),
    "centrifugo-agent-restart": Night(
        on_centrifugo, [replace(NODE_CUT, lasts_s=100, restarts_agent=True)], users=CentrifugoClients
    ),
    "centrifugo-killed": Night(on_centrifugo, [NODE_KILLED]),
    "centrifugo-frozen": Night(on_centrifugo, [NODE_FROZEN]),
    "prosody-restart": Night(on_prosody, [Act("killed", RESTARTED, 30, SESSIONS, is_total=True)]),
    "prosody-frozen": Night(
        on_prosody, [Act("frozen", frozen(lambda chat: chat.process), 60, SILENCE, is_total=True)]
    ),
}
