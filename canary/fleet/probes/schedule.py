"""The schedules of the probes: when a prober's rounds are due, and which receivers they have.

An *entry* is an address of the shard: that of a node or of a load balancer. A *team* is up to three entries
whose users probe each other. A *prober* here is the users at one entry, and a *round* is one probe of each
function of a schedule. `runner.py` starts three kinds of round:

    regular   once in each period
    extra     when the judge requests one after a failure
    opening   once at the start of the agent, because the first regular one may be almost a period away

Each prober has one `ProbeSchedule` for each set of functions that share rounds. These are the functions with
the same period, except that those with the trait `OCCUPIES_RECEIVER` have a schedule of their own. Such a
probe keeps its receiver offline or idle for most of a period.

A function's `Reach` states at which entries its receivers are. For `Reach.NEXT` that is one entry, the
*addressed* one, which changes with the number of the round.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

import trio

from canary.events import CanaryName, ProbesDue
from canary.fleet.probes.batch import TeamEntry
from canary.fleet.probes.probe import Probe
from canary.fleet.probes.shard import ProbedShard
from canary.fleet.probes.users import ProbeUser
from canary.functions import Function, Reach, Role, Trait
from canary.probe_plan import ADDRESSED, addressed_place


@dataclass(slots=True)
class ExtraRequests:
    """What the judge has requested for the next extra round of one schedule."""

    functions: set[str] = field(default_factory=set)
    preferred: set[CanaryName] = field(default_factory=set)
    """The receivers that the round should address."""
    arrived: trio.Event = field(default_factory=trio.Event)
    """Set while there are `functions`."""

    def add(self, function: str, preferred: Iterable[CanaryName]) -> None:
        self.functions.add(function)
        self.preferred.update(preferred)
        self.arrived.set()

    def take_functions(self) -> set[str]:
        functions = self.functions
        self.functions = set()
        self.arrived = trio.Event()
        return functions


@dataclass(slots=True)
class ProbeSchedule:
    """The rounds of one prober for the functions that it probes together."""

    entries: Sequence[TeamEntry]
    """All entries of its team."""
    place: int
    """The prober's index in `entries`."""
    functions: Sequence[Function]
    first_at: float
    """When its first regular round is due."""
    phase: float
    """Where in the period its regular rounds lie, from 0 to 1."""
    needs_opening: bool
    """True until its opening round has begun, if it has one."""
    next_round: int = 0
    """The number of the next regular round."""
    last_extra_round: int = 0
    """Extra rounds have their own numbers, which are chosen for the entry that they address."""
    requests: ExtraRequests = field(default_factory=ExtraRequests)

    @property
    def entry(self) -> TeamEntry:
        """The prober's entry."""
        return self.entries[self.place]

    @property
    def period_s(self) -> float:
        return self.functions[0].period_s

    @property
    def next_at(self) -> float:
        return self.first_at + self.next_round * self.period_s

    def note_request(self, due: ProbesDue) -> None:
        """Add a request of the judge to `requests`, if it is for this prober and one of these functions."""
        for function in self.functions:
            if function.name != due.function:
                continue
            actor = self.entry.users[function.users.actor].name
            if actor in due.senders:
                receivers = (route.receiver for route in due.routes if route.sender == actor)
                self.requests.add(function.name, receivers)

    def name_nodes(self) -> None:
        for entry in self.entries:
            entry.name_nodes()

    def users_of(self, function: Function, number: int) -> tuple[ProbeUser, list[ProbeUser]]:
        """Return the actor and the receivers of a probe in the round of this number."""
        roles = function.users
        entries_by_reach = {
            Reach.ALL: self.entries,
            Reach.NEXT: [self._addressed(number)],
            Reach.OWN: [self.entry],
        }
        actor = self.entry.users[roles.actor]
        receivers = []
        for reached in entries_by_reach[roles.reach]:
            receivers += [reached.users[role] for role in roles.receivers]
        if Trait.EXPECTS_NO_DELIVERY in function.traits:
            receivers.append(actor)
        return actor, receivers

    def choose_extra_round(self, functions: Sequence[Function], running: Iterable[Probe]) -> int:
        """Return the number of the next extra round, which is then `last_extra_round`.

        If possible, the addressed users serve none of the `running` probes. Among such entries, one with a
        preferred receiver comes first.
        """
        roles = set[Role]()
        for function in functions:
            roles.update(role for role in function.users.receivers if role in ADDRESSED)
        busy = {user for probe in running for user in probe.receivers}

        def rank(number: int) -> tuple[bool, bool]:
            users = self._addressed(number).users
            is_free = busy.isdisjoint(users[role] for role in roles)
            is_preferred = any(user.name in self.requests.preferred for user in users.values())
            return is_free, is_preferred

        first = self.last_extra_round + 1
        self.last_extra_round = max(range(first, first + len(self.entries)), key=rank)
        return self.last_extra_round

    def _addressed(self, number: int) -> TeamEntry:
        return self.entries[addressed_place(self.place, number, len(self.entries))]


def _only_limited_logins(shard: ProbedShard, functions: Sequence[Function]) -> bool:
    # At the start, the canaries need what the chat's limit on logins allows.
    supports = shard.config.driver.functions
    return all(function.is_default and supports[function.name].period_min_s for function in functions)


def new_schedules(shard: ProbedShard) -> Iterator[ProbeSchedule]:
    """Yield a schedule for each prober and each set of functions that share rounds.

    The probers are spread evenly over the period. In a spot check, all begin at once. Example with a
    period of 60 s and three entries: a slot is 20 s long. If the random start is at 0.25 slots, the
    probers begin after 5, 25 and 45 s.
    """
    together: dict[tuple[float, bool], list[Function]] = {}
    for function in shard.functions:
        occupies_receiver = Trait.OCCUPIES_RECEIVER in function.traits
        together.setdefault((function.period_s, occupies_receiver), []).append(function)
    now = trio.current_time()
    for (period_s, occupies_receiver), functions in together.items():
        slot_s = 0.0 if shard.run.is_brief else period_s / len(shard.entries)
        # If cron starts a run every `gap_s`, an opening round in each would probe a function with a longer
        # period more often than configured. For an agent that keeps running, `gap_s` is inf.
        needs_opening = period_s <= shard.run.gap_s and not _only_limited_logins(shard, functions)
        # The start is random, so that shards and agents do not probe at the same moments.
        team_slot = shard.run.random.random()
        for entries in shard.entries_by_team:
            for place in range(len(entries)):
                # Probes that occupy their receivers begin together, so that each finds its receiver free.
                slot = team_slot if occupies_receiver else team_slot + place
                yield ProbeSchedule(
                    entries,
                    place,
                    functions,
                    first_at=now + slot * slot_s,
                    phase=slot / len(shard.entries),
                    needs_opening=needs_opening,
                )
            team_slot += len(entries)
