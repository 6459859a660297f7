"""A fleet with probes in virtual time, without a chat: it makes the facts that the judge gets."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import inf
from random import Random

from canary.config import Config, Detection, Entry, Heartbeats, Region, Secret, Shard, Traces
from canary.drivers.stream import CAPABILITIES
from canary.events import (
    Acked,
    Alive,
    Attached,
    Canary,
    CanaryName,
    Change,
    Fact,
    Finding,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    Oracle,
    Probed,
    ProbeFact,
    ProbesDue,
    Received,
    Refused,
    Route,
    Sent,
    Stamp,
    Unanswered,
)
from canary.fleet.probes.runner import GATHER_S
from canary.fleet.probes.steps.away import BRIEF_S, OFFLINE_S
from canary.functions import DEADLINE_S, FUNCTIONS, TEXT, Reach, Trait
from canary.judge.batches import Batch
from canary.judge.bugs import OnBug, raise_bug
from canary.judge.watch import watch_of
from canary.plan import Plan, make_plan
from canary.probe_plan import ADDRESSED, ProbeGroup, addressed_place

Fault = Callable[[str, str, str, float], str]
"""Takes a function, the sender's node, the receiver's node and the time. Returns `refused` or `unanswered`
(read for the first receiver), `lost`, `altered`, or an empty text if all goes well.
"""


def healthy(function: str, sender: str, receiver: str, at: float) -> str:
    return ""


def plan_with(
    functions: Iterable[str],
    nodes: int = 3,
    shards: int = 1,
    period_s: float = 1.0,
    detection: Detection = Detection(),  # noqa: B008
    oracles: tuple[Oracle, ...] = (),
) -> Plan:
    """Return a plan with one prober on each node, which is also the receiver there.

    The first shard has the nodes n1, n2 and so on.
    """
    names = ["chat", *(f"chat{number}" for number in range(2, shards + 1))]
    config = Config(
        "t",
        Heartbeats(period_s=period_s),
        detection,
        Traces(),
        tuple(
            _shard(name, [f"n{10 * place + node}" for node in range(1, nodes + 1)], oracles)
            for place, name in enumerate(names)
        ),
        (Region("us", tuple(names)),),
    )
    groups = []
    for shard in config.shards:
        users = tuple(
            Canary(CanaryName(f"probe-{one.node}"), "us", shard.name, one.url, True, node=one.node)
            for one in shard.entries
        )
        routes = tuple(Route(sender.name, receiver.name) for sender in users for receiver in users)
        groups += [ProbeGroup(FUNCTIONS[name], shard.name, users, routes) for name in functions]
    return replace(make_plan(config, Random(1), outsiders=False), probes=tuple(groups))


def _shard(name: str, nodes: Sequence[str], oracles: tuple[Oracle, ...]) -> Shard:
    entries = tuple(Entry(node, f"http://{node}", {}, node) for node in nodes)
    return Shard(name, "us", replace(CAPABILITIES, oracles=oracles), {}, Secret(""), "messaging:c", entries)


def fails(functions: str, fate: str, begin: float, end: float = inf, where: str = "") -> Fault:
    """Return a fault of the named functions. `where` is a place as a scope names it."""

    def fault(function: str, sender: str, receiver: str, at: float) -> str:
        places = ("", f"sender.node={sender}", f"receiver.node={receiver}")
        is_inside = where in places or (where == "same_node=no" and sender != receiver)
        return fate if function in functions.split() and begin <= at < end and is_inside else ""

    return fault


class ProbedFleet:
    """Sends the heartbeats and probes of a plan to its judge.

    `silent` names functions for which it sends nothing.
    """

    def __init__(
        self,
        plan: Plan,
        fault: Fault = healthy,
        carried: Sequence[Incident] = (),
        silent: Sequence[str] = (),
        on_bug: OnBug = raise_bug,
    ) -> None:
        self.fault = fault
        self.needs_long_wait = False
        """Whether the fault spares the short form of a probe."""
        self.watch = watch_of(plan, 0.0, lambda wall: IncidentId(f"{wall:.0f}"), carried, on_bug)
        self.now = 0.0
        self._canaries = plan.canaries
        self._builds: dict[str, str] = {}
        """The build of each node that had a deploy."""
        self.findings: list[Finding] = []
        self._due: list[tuple[float, int, Fact | Callable[[], None]]] = []
        self._order = count()
        self._probers = {
            (one.function.name, one.shard): one.canaries
            for one in plan.probes
            if one.function.name not in silent
        }
        self._busy_until: dict[tuple[str, str, CanaryName], float] = {}
        """When the probe of an exclusive function ends that has a user as its sender or as its only
        receiver.
        """
        self._extra_rounds = Counter[tuple[str, CanaryName]]()
        self._short_until: dict[tuple[str, str], float] = {}
        senders = [(TEXT, plan.config.heartbeat.period_s, plan.canaries)]
        senders += [(one.function.name, one.function.period_s, one.canaries) for one in plan.probes]
        for function, period_s, users in senders:
            for place, user in enumerate(() if function in silent else users):
                self.put(function, Attached(user.name, 0.0, user.node, "v1", "c"))
                others = [other for other in users if other.shard == user.shard]
                begin_together = function != TEXT and Trait.OCCUPIES_RECEIVER in FUNCTIONS[function].traits
                offset_s = 0.0 if begin_together else period_s * place / len(users)
                self._repeat(function, user, others, 0, 1 + offset_s, period_s)

    def put(
        self, function: str, fact: Fact, receivers: tuple[CanaryName, ...] = (), is_short: bool = False
    ) -> None:
        """Give the judge a fact of a function at its time."""
        if function != TEXT:
            name = fact.heartbeat.id if isinstance(fact, Sent) else getattr(fact, "heartbeat", "")
            fact = ProbeFact(function, fact, fact.at, name, receivers, is_short)
        heappush(self._due, (fact.at, next(self._order), fact))

    def run(self, until: float) -> ProbedFleet:
        while self.now < until:
            deadline, next_at = self.watch.next_deadline(), self._due[0][0] if self._due else until
            if deadline is not None and max(deadline, self.now + 0.1) < min(next_at, until):
                self.now = max(deadline, self.now + 0.1)
                self._keep(self.watch.advance_all(self.now))
            elif next_at >= until:
                self.now = until
                self._keep(self.watch.advance_all(until))
            else:
                self.now, _, due = heappop(self._due)
                if deadline is not None and deadline <= self.now:
                    self._keep(self.watch.advance_all(self.now))
                due() if callable(due) else self._keep(self.watch.observe_all([due]))
        return self

    def run_until(self, change: Change, until: float) -> None:
        """Run until an incident has had this change, or else until this time."""
        while self.now < until and not any(one.change is change for one in self.changes):
            self.run(self.now + 10)

    def deploy(self, node: str, build: str) -> None:
        """Let the canary of a node find another build on it."""
        (canary,) = [canary for canary in self._canaries if canary.node == node]
        self.put(TEXT, Attached(canary.name, self.now, node, self._builds.get(node, "v1"), "c"))
        self.put(TEXT, Attached(canary.name, self.now, node, build, "c"))
        self._builds[node] = build

    @property
    def opened(self) -> list[Incident]:
        return [one.incident for one in self.changes if one.change is Change.OPENED]

    @property
    def changes(self) -> list[IncidentChanged]:
        return [one for one in self.findings if isinstance(one, IncidentChanged)]

    @property
    def results(self) -> list[Probed]:
        return [one for one in self.findings if isinstance(one, Probed)]

    def _keep(self, findings: Sequence[Finding | Batch]) -> None:
        self.findings += [one for one in findings if not isinstance(one, Batch)]
        for due in findings:
            if isinstance(due, ProbesDue):
                users = self._probers.get((due.function, due.shard), ())
                if due.short_until_at is not None:
                    self._short_until[due.function, due.shard] = due.short_until_at
                for user in [user for user in users if user.name in due.senders]:
                    self._later(self.now + GATHER_S, partial(self._send_extra, due, user, users))

    def _later(self, at: float, action: Callable[[], None]) -> None:
        heappush(self._due, (at, next(self._order), action))

    def _repeat(
        self, function: str, user: Canary, others: Sequence[Canary], seq: int, at: float, period_s: float
    ) -> None:
        def send() -> None:
            wait_s = OFFLINE_S if _has_short_form(function) else 0.0
            if at < self._short_until.get((function, user.shard), -inf):
                wait_s = BRIEF_S
            self._send(function, user, _receivers(function, user, others, seq), seq, wait_s)
            self._repeat(function, user, others, seq + 1, at + period_s, period_s)

        self._later(at, send)

    def _send_extra(self, due: ProbesDue, user: Canary, others: Sequence[Canary]) -> None:
        function = due.function
        # As in the real fleet, a busy prober ignores the request, and a free receiver is preferred.
        if self._busy_until.get((function, "from", user.name), -inf) > self.now:
            return
        first = self._extra_rounds[function, user.name] + 1

        def rank(number: int) -> tuple[bool, bool]:
            receiver = _receivers(function, user, others, number)[0]
            is_free = self._busy_until.get((function, "to", receiver.name), -inf) <= self.now
            return is_free, Route(user.name, receiver.name) in due.routes

        number = max(range(first, first + len(others)), key=rank)
        self._extra_rounds[function, user.name] = number
        wait_s = BRIEF_S if _has_short_form(function) else 0.0
        self._send(function, user, _receivers(function, user, others, number), number, wait_s, "x")

    def _turns(
        self, function: str, user: Canary, receivers: Sequence[Canary]
    ) -> list[tuple[str, str, CanaryName]]:
        if function == TEXT or Trait.EXCLUSIVE not in FUNCTIONS[function].traits:
            return []
        is_addressed = FUNCTIONS[function].users.receivers[0] in ADDRESSED
        return [
            (function, "from", user.name),
            *([(function, "to", receivers[0].name)] if is_addressed else []),
        ]

    def _send(
        self, function: str, user: Canary, others: Sequence[Canary], seq: int, wait_s: float, mark: str = ""
    ) -> None:
        """Make a probe when its users are free. It is sent `wait_s` after its begin."""
        name = HeartbeatId(f"e{mark}.{user.name}.{seq}" + ("" if function == TEXT else f".{function}"))
        turns = self._turns(function, user, others)
        at = max([self.now, *(self._busy_until.get(turn, self.now) for turn in turns)]) + wait_s
        sent = Sent(Heartbeat(name, user.name, user.shard, seq, at, at), at)
        self.put(function, sent, tuple(other.name for other in others), is_short=wait_s == BRIEF_S)
        is_spared = self.needs_long_wait and wait_s == BRIEF_S
        fates = ["" if is_spared else self.fault(function, user.node, other.node, at) for other in others]
        waits = "lost" in fates or fates[0] == "unanswered"
        self._busy_until |= dict.fromkeys(turns, at + (DEADLINE_S if waits else 0.02))
        if fates[0] == "refused":
            return self.put(function, Refused(name, at + 0.01, "HTTP 400"))
        if fates[0] == "unanswered":
            return self.put(function, Unanswered(name, at + 14, "timeout"))
        self.put(function, Acked(name, at + 0.01, user.node, "v1"))
        for other, fate in zip(others, fates, strict=True):
            arrival = Received(name, other.name, at + 0.02, Stamp.KERNEL, intact=not fate)
            self.put(function, Alive(other.name, at + 0.02) if fate == "lost" else arrival)


def _has_short_form(function: str) -> bool:
    return function != TEXT and Trait.HAS_SHORT_FORM in FUNCTIONS[function].traits


def _receivers(function: str, user: Canary, others: Sequence[Canary], number: int) -> Sequence[Canary]:
    if function == TEXT or FUNCTIONS[function].users.reach is Reach.ALL:
        return others
    if FUNCTIONS[function].users.reach is Reach.OWN:
        return [user]
    return [others[addressed_place(others.index(user), number, len(others))]]
