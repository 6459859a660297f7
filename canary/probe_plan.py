"""Decides which users probe which function of a shard, and which of them must see the result.

The entries of a shard are divided into teams of up to three. A team has users and channels of its own, and
every ordered pair of its entries is a route. So the load on a user does not depend on the size of the shard,
and the total grows only in proportion to it. Each entry has one user for each `Role` that the listed
functions need.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import pairwise
from math import ceil

from msgspec import structs

from canary.config import Entry, Shard
from canary.events import Canary, CanaryName, Route
from canary.functions import Function, Role, SharedStep, Trait

TEAM_MAX = 3
"""Three nodes are enough to tell a sending from a receiving node.

On Stream a session follows the presence of at most ten users.
"""

STEM_CHARS_MAX = 40
"""So much of the id of `Shard.channel` begins the id of a channel of the probes, which then has at most 64
characters.
"""


MEMBERSHIP_CALLS = 3
"""The calls of `SharedStep.MEMBERSHIP`: add, join and remove."""

IN_COMMON_CHANNEL = (Role.PROBER, Role.PEER, Role.VISITOR)
ADDRESSED = (Role.READER, Role.AWAY, Role.OFFLINE, Role.IDLE, Role.LONG_IDLE)
"""Each of these users has a channel of its own, in which the peers send to it."""
ALONE = (Role.STARTER, Role.ASKER)
"""Each of these users is the only member of its channel."""


@dataclass(frozen=True, slots=True)
class Team:
    """The users and channels of the probes on up to three entries of a shard."""

    users: Mapping[Role, tuple[Canary, ...]] = field(hash=False)
    """One for each entry, in the same order for all roles."""
    channels: Mapping[str, tuple[Canary, ...]] = field(hash=False)
    """The members of each channel, the owner first."""
    stem: str
    """`Shard.channel`."""
    common: str
    """The channel of probers, peers and visitors."""

    @property
    def size(self) -> int:
        return len(next(iter(self.users.values())))

    @property
    def all_users(self) -> list[Canary]:
        return [user for of_role in self.users.values() for user in of_role]

    def own_channel(self, user: Canary) -> str:
        """Return the channel that exists for one user.

        That of a prober is where it adds and removes members.
        """
        return channel_for(self.stem, "user", user.name)

    def channels_of(self, user: Canary) -> list[str]:
        return [channel for channel, members in self.channels.items() if user in members]


@dataclass(frozen=True, slots=True)
class ProbeGroup:
    """The probes of one function on one shard.

    Each canary that `sends` makes one probe in each period of the function.
    """

    function: Function
    shard: str
    canaries: tuple[Canary, ...]
    """The users that act, and those that must see the result. One that is no `member` must see nothing."""
    routes: tuple[Route, ...]
    """From each user that acts to each that must see the result.

    One probe may use only some: see `ProbeFact.receivers`.
    """
    calls: float = 0.0
    """The calls to the chat that all these users make in one period, with the clean-up.

    Shared steps count for the first function.
    """
    messages: float = 0.0
    """How many of these calls send a message."""
    teams: tuple[Team, ...] = ()
    """The same for all functions of the shard."""
    caveat: str = ""
    """As `Support.caveat`."""
    period_min_s: float = 0.0
    """As `Support.period_min_s`, or the period of the function if extra traffic is switched off."""

    @property
    def has_extra_probes(self) -> bool:
        """Whether the function is probed more often after a failure.

        Not if a probe needs a long wait, or a limit forbids it.
        """
        is_limited = self.period_min_s >= self.function.period_s
        return not is_limited and not self.function.needs_long_wait


def addressed_place(place: int, number: int, size: int) -> int:
    """Return the entry of a team that the prober at `place` addresses in round `number`, for `Reach.NEXT`.

    Each entry is addressed once in each round. The first round, which is the only one of a spot check,
    crosses nodes everywhere. Later, one of three probers stays on its node, so that a fault between the nodes
    shows in every round and can be distinguished from one everywhere.
    """
    if number > 0 and size == TEAM_MAX:
        return (number - place) % size
    return (place + 1 + number) % size


def channel_for(stem: str, purpose: str, unique: str) -> str:
    """Return the name of a channel of the probes, such as `messaging:canary-team-5f0c2a9e41`.

    `stem` is `Shard.channel`.
    """
    kind, _, name = stem.partition(":")
    digest = blake2b(f"{stem} {unique}".encode(), digest_size=5).hexdigest()
    return f"{kind}:{name[:STEM_CHARS_MAX]}-{purpose}-{digest}"


def roles_of(functions: Iterable[Function]) -> list[Role]:
    """Return the roles that these functions need, in the order of `Role`."""
    needed = {role for function in functions for role in function.users.roles}
    return [role for role in Role if role in needed]


def changes_membership(functions: Iterable[Function]) -> bool:
    """Return True if the probers need a channel of their own, to which they add guests."""
    return any(function.shared_step is SharedStep.MEMBERSHIP for function in functions)


def probe_groups(shard: Shard) -> list[ProbeGroup]:
    """Return a group for each function that the shard lists.

    All users connect from the shard's own region.
    """
    if not shard.functions:
        return []
    entries = shard.entries
    team_count = ceil(len(entries) / TEAM_MAX)
    # The sizes differ by one at most: four entries make two teams of two.
    bounds = [len(entries) * place // team_count for place in range(team_count + 1)]
    teams = tuple(_team(shard, entries[start:end]) for start, end in pairwise(bounds))
    return [_group(shard, function, teams) for function in shard.functions]


def probe_users(groups: Iterable[ProbeGroup]) -> list[Canary]:
    """Return each chat user that takes part in these groups once."""
    by_name = {user.name: user for group in groups for user in group.canaries}
    return list(by_name.values())


def _team(shard: Shard, entries: Sequence[Entry]) -> Team:
    users = {
        role: tuple(_user(shard, role, entry) for entry in entries) for role in roles_of(shard.functions)
    }
    entry_names = " ".join(entry.name for entry in entries)
    common = channel_for(shard.channel, "team", f"{shard.region} {entry_names}")
    channels: dict[str, tuple[Canary, ...]] = {}
    team = Team(users, channels, shard.channel, common)
    in_common = [role for role in IN_COMMON_CHANNEL if role in roles_of(shard.listed_functions)]
    if members := tuple(user for role in in_common for user in users[role]):
        channels[common] = members
    for role, of_role in users.items():
        for user in of_role:
            if role in ADDRESSED:
                channels[team.own_channel(user)] = (*users[Role.PEER], user)
            elif role in ALONE or (role is Role.PROBER and changes_membership(shard.functions)):
                channels[team.own_channel(user)] = (user,)
    return team


def _user(shard: Shard, role: Role, entry: Entry) -> Canary:
    name = CanaryName(f"{shard.region}-{role.value}-{entry.name}")
    url = entry.seen_from.get(shard.region, entry.url)
    followed = entry.name if shard.address_per_node else ""
    return Canary(name, shard.region, shard.name, url, sends=True, node=entry.node, entry=followed)


def _group(shard: Shard, function: Function, teams: tuple[Team, ...]) -> ProbeGroup:
    canaries = tuple(canary for team in teams for canary in _canaries(function, team))
    routes = tuple(route for team in teams for route in _routes(function, team))
    calls, messages = _cost(shard, function)
    reads = function.cost.reads * sum(team.size**2 for team in teams)
    probers = len(shard.entries)
    support = shard.driver.functions.get(function.name)
    caveat, period_min_s = (support.caveat, support.period_min_s) if support else ("", 0.0)
    return ProbeGroup(
        function,
        shard.name,
        canaries,
        routes,
        probers * calls + reads,
        probers * messages,
        teams,
        caveat,
        function.period_s if function.is_default and period_min_s else period_min_s,
    )


def _canaries(function: Function, team: Team) -> Iterator[Canary]:
    receivers_are_members = Trait.EXPECTS_NO_DELIVERY not in function.traits
    for role in function.users.roles:
        is_actor = role is function.users.actor
        for user in team.users[role]:
            yield structs.replace(user, sends=is_actor, member=is_actor or receivers_are_members)


def _routes(function: Function, team: Team) -> list[Route]:
    actors = team.users[function.users.actor]
    if function.is_local or Trait.EXPECTS_NO_DELIVERY in function.traits:
        return [Route(actor.name, actor.name) for actor in actors]
    receivers = [user for role in function.users.receivers for user in team.users[role]]
    return [Route(actor.name, receiver.name) for actor in actors for receiver in receivers]


def _cost(shard: Shard, function: Function) -> tuple[float, float]:
    """Return the calls of one probe without the reads, and its messages.

    A shared step counts for the first function that has it.
    """
    calls, messages, deletions = function.cost.calls, function.cost.messages, function.cost.deletions
    sharing = [
        other
        for other in shard.functions
        if other.shared_step is function.shared_step and other.period_s == function.period_s
    ]
    if function is sharing[0]:
        if function.shared_step is SharedStep.TARGET:
            messages += 1
            if not any(Trait.DELETES_TARGET in other.traits for other in sharing):
                deletions += 1
        elif function.shared_step is SharedStep.MEMBERSHIP:
            calls += MEMBERSHIP_CALLS
    if not shard.driver.deletes_probes:
        deletions = 0
    return calls + messages + deletions, messages


def busiest(groups: Sequence[ProbeGroup]) -> tuple[float, float]:
    """Return the most messages that one user of a shard's groups sends in a minute.

    Also return the most that one receives in a second.
    """
    sent_per_s = dict.fromkeys(Role, 0.0)
    for group in groups:
        actors = sum(user.sends for user in group.canaries)
        sent_per_s[group.function.users.actor] += group.messages / actors / group.function.period_s
    largest_team = max((team.size for group in groups for team in group.teams), default=0)
    return 60 * max(sent_per_s.values()), largest_team * sum(sent_per_s.values())
