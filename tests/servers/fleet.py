"""A real fleet on a real chat server: a `canary run` process, and the events that it wrote since a chosen
moment.
"""

import json
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

from tests.support.proving import Json, Running, canary_running, wait_until

FULL = os.environ.get("CANARY_SERVERS") == "full"
ROUNDS = range(3 if FULL else 1)
"""How often each fault is repeated."""
QUICK_CHECKS = ("delivery", "outsiders", "stored", "repeat", "reconnect", "two-sessions")
"""The driver checks that run by default.

Slow ones, and those that need no real server, run only with `full`.
"""
DRIVER_CHECK = [
    "driver-check",
    *([] if FULL else [word for check in QUICK_CHECKS for word in ("--only", check)]),
]
"""The command `canary driver-check` with its checks, without the server."""
STARTED_WITHIN_S = 60.0
CALM_WITHIN_S = 180.0


class Fleet:
    """A running agent.

    Each line of its output is read only once, because it may run for long and share its processor.
    """

    def __init__(self, running: Running, out: IO[str]) -> None:
        self.running = running
        self._out = out
        self._rest = ""
        self._events: list[Json] = []
        self._since_wall = 0.0

    def begin(self) -> None:
        """Start to count events from now on. First wait until the fleet has no open suspicion from before."""
        wait_until(lambda: not self._suspects(), CALM_WITHIN_S)
        self._since_wall = time.time()

    def _suspects(self) -> bool:
        self._since_wall = 0.0
        return any(alarm["tier"] != "ok" for alarm in self.events("alarm")[-1:])

    def events(self, kind: str, fits: Callable[[Json], Any] = lambda _: True) -> list[Json]:
        *lines, self._rest = (self._rest + self._out.read()).split("\n")
        self._events += [event for event in map(json.loads, lines) if event["event"] in KEPT]
        return [
            event
            for event in self._events
            if event["event"] == kind and event["wall"] >= self._since_wall and fits(event)
        ]

    def wait(self, kind: str, fits: Callable[[Json], Any] = lambda _: True, within_s: float = 30.0) -> Json:
        """Return the first matching event since `begin`.

        After a stall, or after the machine's clock was set, the agent starts to count anew, and so does the
        time limit.
        """
        since_wall = time.time()
        while (event := next(iter(self.events(kind, fits)), None)) is None:
            assert self.running.process.poll() is None, self.running.err.read_text()
            stalls = [stall["wall"] for stall in self.events("stalled")]
            assert time.time() < max([since_wall, *stalls]) + within_s, f"no {kind} within {within_s:g} s"
            time.sleep(0.05)
        return event

    def wait_page(self, within_s: float) -> Json:
        return self.wait("alarm", is_page, within_s)

    def wait_resolved(self, within_s: float) -> Json:
        changed = self.wait("incident", lambda event: event["change"] == "resolved", within_s)
        incident: Json = changed["incident"]
        return incident

    def after_s(self, event: Json) -> float:
        """Return the time from `begin` to this event, in seconds."""
        return float(event["wall"]) - self._since_wall

    def passed_s(self) -> float:
        return time.time() - self._since_wall

    def verdicts(self) -> Counter[str]:
        return Counter(event["verdict"] for event in self.events("settled"))


KEPT = frozenset(
    {
        "alarm",
        "attached",
        "blind",
        "closed",
        "detached",
        "incident",
        "probed",
        "received",
        "settled",
        "stalled",
        "unanswered",
    }
)
"""The events that tests use."""


def watching(driver: str, nodes: Mapping[str, str], description: str = "", **options: str) -> str:
    """Return the regions.toml of a fleet that watches one shard, whose secret is in CHAT_SECRET.

    `description` are further lines of the shard's table.
    """
    shard = {"region": "here", "driver": driver, "secret_env": "CHAT_SECRET", **options}
    lines = [
        'fleet = "drill"',
        "[heartbeat]",
        'period = "1s"',
        'deadline = "5s"',
        "[detection]",
        'resolve_hold = "5s"',
        "[regions.here]",
        'watches = ["chat"]',
        "[shards.chat]",
        *(f'{key} = "{value}"' for key, value in shard.items()),
        description,
        "[shards.chat.nodes]",
        *(f'{name} = "{url}"' for name, url in nodes.items()),
    ]
    return "\n".join(lines) + "\n"


@contextmanager
def fleet_on(
    place: Path, config: str, environ: Mapping[str, str] | None = None, *options: str
) -> Iterator[Fleet]:
    """Run a fleet with this regions.toml. `options` are further ones of `canary run`.

    The block starts with its first delivery. After the block the fleet is stopped, and every heartbeat is
    settled.
    """
    place.mkdir()
    (place / "regions.toml").write_text(config)
    words = (
        "run",
        "--config",
        place / "regions.toml",
        "--journal",
        place / "journal",
        "--json",
        "--listen",
        "none",
        *options,
    )
    out = place / "events"
    with canary_running(*words, out=out, environ=environ) as running, out.open() as lines:
        fleet = Fleet(running, lines)
        fleet.wait("settled", lambda settled: settled["verdict"] == "delivered", STARTED_WITHIN_S)
        yield fleet
        assert running.end(signal.SIGTERM) == 0


def is_page(alarm: Json) -> bool:
    return alarm["tier"] == "page"


def rules(incident: Json) -> list[Json]:
    """Return where an incident is: the best conjunction of each rule."""
    return [rule["conjunctions"][0] for rule in incident["scope"]["rules"]]


def tell(fault: str, fleet: Fleet, page: Json, named: Json, resolved: Json) -> None:
    """Print the figures of one fault: when it was reported, where it was located, and how it ended."""
    incident, also = named["incident"], "".join(f", also {kind}" for kind in resolved["also"])
    looked = ", ".join(
        f"{resolved[oracle]['missed']} of {resolved[oracle]['total']} not {oracle}"
        for oracle in ("stored", "replayed")
    )
    print(
        f"\n{fault}: PAGE after {fleet.after_s(page):.1f} s; {incident['kind']}, {rules(incident)} after "
        f"{fleet.after_s(named):.1f} s; resolved after {resolved['resolved_wall'] - page['wall']:.0f} s "
        f"more as {resolved['kind']}{also}; {looked}; {dict(fleet.verdicts())}"
    )
