"""Makes a plan from a configuration: which canary connects where, and what each sends and when.

Each entry (a node's address) of a watched shard gets one canary for every region that watches the shard. All
canaries receive; those of `Shard.sending_regions` also send. So every ordered pair of nodes is a route, from
each sending region to each watching one. If a region runs in an agent of its own, that agent judges the
routes that end at its canaries, also those whose sender runs in another agent.

The shard's own region, its *home*, does what is needed only once. It probes the functions, and keeps one
outsider on each entry: a client outside the channel, which must receive nothing.

A shard with one `url` may have more nodes than entries. Its *reserve* canaries occupy those, and share the
heartbeats of the others (`canary.fleet.reserve`).

A shard with `public_url` has one further canary there, at the *way in*. It has no outsider and no probes.

A plan that would exceed a documented limit of the shard is rejected.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from math import ceil, inf
from random import Random
from zlib import crc32

from msgspec import structs

from canary.capabilities import Limits
from canary.config import Config, ConfigError, Entry, Heartbeats, Problem, Shard
from canary.config.records import ShardTiming
from canary.events import WAY_IN, Canary, CanaryName, Route, Shape
from canary.functions import TEXT, Trait
from canary.probe_plan import ProbeGroup, busiest, probe_groups
from canary.wire import longest_id

SPEEDUP_MAX = 5
"""While a shard is suspect, its senders send up to this many times as often. Its budget
(`canary.fleet.extra`) decides for how long. Several agents of one region share this factor.
"""

SHARDS_TOGETHER = 4
"""So many shards get their heartbeats at the same moments. Waking up takes as much CPU time as sending two
heartbeats. With more shards, the last heartbeat would leave more than a millisecond late.
"""

MONTH_S = 30 * 86400.0

CHECK_SUFFIX = "-check"
"""Ends the names of the users and channels of a spot check."""

LANES = 4
"""The number of copies of the fleet that a gate runs in parallel. The gate needs 138 clean messages past the
one node that runs the candidate build. Four copies bring them in 35 s at 1 Hz, and no client sends more than
in a single fleet.
"""

SPOT_DEADLINE_S = 10.0
"""The deadline of a probe in a spot check and a gate, so that a check ends within 20 s also if a function is
broken.
"""

VISIT_ROUND_S = 210.0
"""In this time each spare user of a shard visits a canary once.

The rest of five minutes is for proving that it fails.
"""

CONNECT_MIN_S = 4.0
"""The shortest default time between two tests of connecting."""

NODE_SEARCH_S = 10.0
"""Behind a load balancer, finding the nodes needs a new session this often."""

CONNECT_SHARE = 0.3
"""By default, the further tests of connecting add at most this share to a shard's calls."""

ROUND_CALLS = 15
"""The most calls that count against a prober's rate limit in one round of all functions."""


@dataclass(frozen=True, slots=True)
class Load:
    """The load that the canaries put on one shard. `limits` is the highest load that the shard allows."""

    shard: str
    senders: int
    """Canaries of this agent that send. Those of other agents count only in `live_per_client_per_s`."""
    receivers: int
    outsiders: int
    """Canaries outside the channels.

    They only keep a connection: they send nothing and must receive nothing.
    """
    live_per_client_per_s: float
    calls_per_user_per_min: float
    limits: Limits
    users: int
    """Chat users that connect, outsiders included. A canary that renews its session stays the same user."""
    connections_max: int
    """The most connections at one moment: a renewed session overlaps the old one, and all could renew in one
    second.
    """
    messages_per_month: int
    """At the normal rate, without the additional heartbeats for a suspect shard."""
    agents: int = 1
    """The most agents in a sending region, each with its own users and channels. The other fields count this
    agent alone."""
    application_sends_per_min: float = 0.0
    """The messages of all agents of the fleet, with those of probes, on all shards that are the same
    application as this one.
    """
    spare_users: int = 0
    """The accounts that `users` of the shard adds. Each opens one short session in every `VISIT_ROUND_S`. All
    agents of an instance share these accounts, and the field `users` does not count them.
    """


@dataclass(frozen=True, slots=True)
class Plan:
    """Which canaries an agent runs, and when each of them sends.

    Each sender sends one heartbeat in every period. `phase_s` maps its name to its send time, in seconds
    after the start of the period.
    """

    config: Config
    canaries: tuple[Canary, ...]
    routes: tuple[Route, ...]
    phase_s: dict[CanaryName, float]
    loads: tuple[Load, ...]
    remote_senders: tuple[Canary, ...] = ()
    """Canaries of other agents whose messages this agent receives. They are not in `canaries`."""
    remote_receivers: tuple[Canary, ...] = ()
    """Canaries of other agents that receive the messages of this agent."""
    instance: str = ""
    """The name of this agent if its region has several. Empty for the first one."""
    first_renewal_s: float = inf
    """Each session is first renewed within this time, or within `[heartbeat] renew` if that is shorter."""
    probes: tuple[ProbeGroup, ...] = ()
    probe_rounds: int | None = None
    """The number of probes of each function that each prober makes, the first at once and without long waits,
    as in a spot check. None: until the run ends, and the probers are spread over the period.
    """
    spare_users: dict[str, tuple[CanaryName, ...]] = field(default_factory=dict)
    """For each shard with `users`: the accounts that take turns besides the canaries' own."""
    reserve: tuple[Canary, ...] = ()
    """The canaries for further nodes. They are not in `canaries`, `routes` and `loads`."""
    compared_builds: tuple[str, ...] = ()
    """The candidate and the baseline of a gate."""

    @property
    def speedups(self) -> dict[str, int]:
        """Shard -> how many times as often its senders may send while it is suspect, within its limits."""
        return {
            load.shard: _headroom(load) if self.config.heartbeat.extra_traffic else 1 for load in self.loads
        }

    @property
    def slowest(self) -> Heartbeats:
        """The longest period, deadline and `renew` among the shards of this agent."""
        return self.config.heartbeat.slowest(load.shard for load in self.loads)

    @property
    def has_one_account(self) -> bool:
        """True if all canaries of some shard log in as the same user."""
        return any(self.config.shard(load.shard).driver.has_one_account for load in self.loads)

    @property
    def shortest_period_s(self) -> float:
        """How often this agent sends a heartbeat at least or, if it sends none, expects one."""
        loads = [load for load in self.loads if load.senders] or self.loads
        return min(self.config.heartbeat.of(load.shard).period_s for load in loads)

    def is_at_home(self, canary: Canary) -> bool:
        """Return True if the canary is a sender in the shard's own region."""
        return canary.sends and canary.region == self.config.shard(canary.shard).region

    def routes_of(self, shard: str) -> tuple[Route, ...]:
        on_shard = {canary.name for canary in (*self.canaries, *self.remote_senders) if canary.shard == shard}
        return tuple(route for route in self.routes if route.sender in on_shard)

    def creator_elsewhere(self, shard: str) -> Canary | None:
        """Return the canary of another agent that must add this agent's canaries to the channels.

        None on most shards. Every agent finds the same one: the first canary of the shard's own region.
        """
        at = self.config.shard(shard)
        if not (at.token_command and at.driver.only_creator_adds):
            return None
        return next((one for one in self.remote_senders if one.shard == shard and self.is_at_home(one)), None)

    def to_prepare(self, shard: str) -> list[Canary]:
        """Return the argument of `Driver.prepare`. The first canary prepares, so near ones come first."""
        canaries = [canary for canary in self.canaries if canary.shard == shard]
        canaries.sort(key=lambda canary: not self.is_at_home(canary))
        if (creator := self.creator_elsewhere(shard)) is not None:
            canaries.insert(0, structs.replace(creator, url=canaries[0].url))  # the address for this region
        return canaries


def make_plan(
    config: Config,
    random: Random,
    regions: tuple[str, ...] = (),
    outsiders: bool = True,
    instance: str = "",
) -> Plan:
    """Decide which canaries run, where they connect, and when they send.

    `random` chooses the send times. `regions` are those of this agent, empty for all; the others run in
    agents of their own. `instance` names the agent if its regions have several, and is empty for the first
    one. Agents with different names share no user and no channel.

    Raises ConfigError if a region does not exist or has no such instance, if there is no route, or if the
    load exceeds a limit of a shard. The error then shows the calculation.
    """
    if instance:
        config = _of_instance(config, regions, instance)
    chosen = regions or tuple(region.name for region in config.regions)
    here = _canaries(config, chosen)
    others = tuple(region.name for region in config.regions if region.name not in chosen)
    elsewhere = _canaries(config, others)
    sent_on = {canary.shard for canary in here if canary.sends}
    at_home = {shard.name for shard in config.shards if shard.name in sent_on and shard.region in chosen}
    heard_on = {canary.shard for canary in here}
    senders = tuple(canary for canary in elsewhere if canary.sends and canary.shard in heard_on)
    members = _with_routes(here, senders)
    canaries = (*members, *(_outsiders(config, at_home) if outsiders else ()))
    routes = routes_between((*canaries, *senders), canaries)
    groups = {shard.name: _probe_groups(config, shard) for shard in config.shards}
    sends = _sends_per_min(config, groups)
    loads = tuple(
        replace(_load(config, shard, canaries, senders), application_sends_per_min=sends[shard.application])
        for shard in config.shards
        if any(canary.shard == shard.name for canary in canaries)
    )
    probes = {load.shard: groups[load.shard] for load in loads if load.shard in at_home}
    problems = [problem for load in loads for problem in _excess(load, config)]
    problems += [problem for load in loads for problem in _excess_of_probes(load, probes.get(load.shard, ()))]
    problems += [problem for load in loads for problem in _too_few_users(load, config)]
    problems += _long_names(config, canaries)
    problems += _unknown_regions(config, chosen)
    if not problems and not routes:
        missing = f"nothing to test: {' or '.join(chosen)} watches no shard on which a region sends"
        problems.append(Problem("regions", None, missing))
    if problems:
        raise ConfigError(problems)
    return Plan(
        config,
        canaries,
        routes,
        _phases(config, canaries, random),
        loads,
        senders,
        tuple(canary for canary in elsewhere if canary.shard in sent_on),
        instance,
        probes=tuple(group for groups in probes.values() for group in groups),
        spare_users={load.shard: _spare_users(config, load, instance) for load in loads if load.spare_users},
        reserve=tuple(
            one for shard in config.shards for one in reserve_of(shard, members, shard.canaries_max)
        ),
    )


def connect_every_s(config: Config, shard: Shard) -> float:
    """Return the time between two regular tests of connecting from one region, or inf if there are none."""
    if shard.connect_every_s:
        return shard.connect_every_s
    if shard.driver.opens_pages or not config.heartbeat.extra_traffic:
        return inf
    heartbeats_per_s = len(shard.all_entries) / config.heartbeat.of(shard.name).period_s
    tests_per_s = CONNECT_SHARE * heartbeats_per_s / calls_to_connect(shard)
    if shard.expects_several_nodes and not shard.address_per_node and not shard.entries[0].node:
        # Only a share of the tests reaches each node, so the sessions of search and visits count as load too.
        searches_per_s = 1 / NODE_SEARCH_S
        visits_per_s = max(shard.users - len(shard.entries), 0) / VISIT_ROUND_S
        tests_per_s += searches_per_s + CONNECT_SHARE * (searches_per_s + visits_per_s)
    return max(float(round(1 / tests_per_s)), CONNECT_MIN_S)


def calls_to_connect(shard: Shard) -> int:
    """Return the calls with which a member connects and subscribes."""
    channels = len(shard.channels)
    if channels <= 2:  # the two channels of the default get one each in every driver
        return 1 + channels
    return 1 + ceil(channels / shard.driver.limits.channels_per_call)


def routes_between(senders: Sequence[Canary], receivers: Sequence[Canary]) -> tuple[Route, ...]:
    """Return a route from each of `senders` that sends to each member of its shard among `receivers`."""
    return tuple(
        Route(sender.name, receiver.name)
        for sender in senders
        for receiver in receivers
        if sender.sends and receiver.member and sender.shard == receiver.shard
    )


def reserve_of(shard: Shard, members: Sequence[Canary], canaries_max: int) -> list[Canary]:
    """Return the reserve canaries of a shard. They are in one region, if possible in its own."""
    regions = [one.region for one in members if one.shard == shard.name] if canaries_max else []
    has_accounts = not shard.driver.users_gap or shard.driver.shares_accounts
    if not regions or not has_accounts or len(shard.entries) < 2:
        return []
    region = next((name for name in shard.sending_regions if name in regions), regions[0])
    prefix, _, suffix = shard.entries[0].name.rpartition("-door-1")
    numbers = range(len(shard.entries) + 1, canaries_max + 1)
    entries = (replace(shard.entries[0], name=f"{prefix}-door-{number}{suffix}") for number in numbers)
    return [structs.replace(_canary(shard, entry, region), is_reserve=True) for entry in entries]


def _probe_groups(config: Config, shard: Shard) -> list[ProbeGroup]:
    groups = probe_groups(shard)
    if config.heartbeat.extra_traffic:
        return groups
    return [replace(one, period_min_s=max(one.period_min_s, one.function.period_s)) for one in groups]


def _of_instance(config: Config, regions: tuple[str, ...], instance: str) -> Config:
    # Keeps the regions that have an agent of this name. Together these agents are a second fleet.
    found = tuple(region for region in config.regions if instance in region.instances)
    known = {region.name for region in config.regions}
    without = [name for name in regions if name in known and name not in {region.name for region in found}]
    if without or not found:
        where = f"regions.{without[0]}" if without else "regions"
        names = ", ".join(dict.fromkeys(name for region in config.regions for name in region.instances))
        problem = (
            f"there is no instance `{instance}`; there are {names or 'none'}. "
            f'Add it with `instances = ["{instance}"]`'
        )
        raise ConfigError([Problem(where, None, problem)])
    shards = []
    for shard in config.shards:
        senders = [name for name in shard.sending_regions if any(region.name == name for region in found)]
        shards.append(_sent_from(shard.of_instance(instance), senders))
    return replace(config, regions=found, shards=tuple(shards))


def _sent_from(shard: Shard, regions: Sequence[str]) -> Shard:
    """Return the shard with these sending regions, of which the first is its home. Unchanged without any."""
    if not regions:
        return shard
    return replace(shard, region=regions[0], send_from=tuple(regions) if len(regions) > 1 else ())


SHAPE_CYCLES = {"channel": 5, "size": 7}
"""After so many heartbeats, `shape_of` repeats a sender's sizes, and its use of two channels."""


def shape_of(canary: CanaryName, seq: int, channels: Sequence[str]) -> Shape:
    """Choose the channel, size and character set of a heartbeat from its sender and sequence number.

    Each sender starts at its own place in the cycle of shapes. 2 of 7 heartbeats are large, and 1 of 3 are
    unicode. Some in a row use the same channel, since a wrong order can show only within one channel. Of two
    channels, 2 of 5 heartbeats use the second. Of N channels, a sender uses all within 1.3 N heartbeats, and
    three senders whose names differ by a number in a third of that.
    """
    # 3, 5 and 7 have no common factor, so all combinations occur and no two features always occur together.
    # All three are odd, so no feature coincides with a fault that affects every second heartbeat. Senders
    # whose names differ by a number are neighbours in the cycle, so the large heartbeats of three neighbours
    # fall into different periods.
    start, number = sum(canary.encode()), len(channels)
    place = seq + start
    size = "large" if place % 7 in (0, 3) else "small"
    # A fault that returns every 3, 30 or 60 s would meet the same text each time, and be blamed on it. So the
    # order within each three heartbeats varies, in a way that other agents can compute.
    text = "unicode" if (place + crc32(b"%d" % (seq // 3))) % 3 == 0 else "ascii"
    # 47 of 61 heartbeats move on to the next channel. With these primes a channel does not keep its size or
    # text from lap to lap.
    turn = place % 5 >= 3 if number == 2 else (seq * 47 // 61 + start * number // 3) % number
    return _shared_shape(channels[turn], size, text)


_shared_shape = cache(Shape)
"""Returns the same object for equal shapes, because the judge keeps thousands of heartbeats."""


def spot_check(
    config: Config, regions: tuple[str, ...] = (), shards: tuple[str, ...] = (), only: tuple[str, ...] = ()
) -> Config:
    """Return the configuration for `canary check` of these shards from these regions.

    It has `only` these functions. Empty means all.
    The check has its own users and channels, so it does not receive the heartbeats of running agents or use
    up their rate limits. If a shard's own region does not take part, the first region that does sends
    instead. Every heartbeat is looked up in store and replay, since a check sends few. To reach more than two
    channels sooner, the period is as short as the limits allow. With `only`, two channels are used. Raises
    ConfigError if a shard does not exist, or `only` names a function that cannot be probed.
    """
    checked = _with_functions(config, _chosen_shards(config, shards), only)
    checked = [
        replace(shard, channel_count=min(2, shard.channel_count)) if only else shard for shard in checked
    ]
    checked = [_checked_shard(shard, config, regions) for shard in checked]
    timings = {shard.name: _checked_timing(config.heartbeat.of(shard.name), shard) for shard in checked}
    heartbeat = replace(_with_timings(config.heartbeat, timings), audit_each=1)
    return replace(config, heartbeat=heartbeat, shards=tuple(checked))


def _checked_timing(timing: Heartbeats, shard: Shard) -> Heartbeats:
    if shard.channel_count <= 2:
        return timing
    return replace(timing, period_s=min(timing.period_s, _shortest_period_s(shard)))


def _with_timings(heartbeat: Heartbeats, timings: Mapping[str, Heartbeats]) -> Heartbeats:
    """Return settings that give each shard this period and deadline. The general period is the shortest."""
    period_s = min(timing.period_s for timing in timings.values())
    own = tuple(
        ShardTiming(shard, timing.period_s, timing.deadline_s)
        for shard, timing in timings.items()
        if (timing.period_s, timing.deadline_s) != (period_s, heartbeat.deadline_s)
    )
    return replace(heartbeat, period_s=period_s, shard_timings=own)


def gate_fleet(config: Config, shards: tuple[str, ...] = (), only: tuple[str, ...] = ()) -> Config:
    """Return the configuration for `canary gate` of these shards, with `only` these functions; empty is all.

    It has `LANES` copies of each shard, which run in parallel so that the gate decides sooner. Each copy has
    its own users and channel, so the gate does not receive the heartbeats of running agents or use up their
    rate limits. Only the first copy probes functions, as often as the chat's limits allow. Raises ConfigError
    as `spot_check` does.

    Only the shard's own region sends: a gate runs in one place, so further regions would only add load.
    """
    lanes = range(1, LANES + 1)
    chosen = _with_functions(config, _chosen_shards(config, shards), only)
    regions = tuple(
        replace(region, watches=tuple(_in_lane(name, lane) for name in region.watches for lane in lanes))
        for region in config.regions
    )
    copies = tuple(_laned_shard(shard, lane) for shard in chosen for lane in lanes)
    timings = {_in_lane(one.name, lane): config.heartbeat.of(one.name) for one in chosen for lane in lanes}
    return replace(config, heartbeat=_with_timings(config.heartbeat, timings), shards=copies, regions=regions)


def of_shards(config: Config, shards: tuple[str, ...]) -> Config:
    """Return the configuration with only these shards; empty means all.

    Raises ConfigError if a shard does not exist.
    """
    return replace(config, shards=tuple(_chosen_shards(config, shards)))


def _chosen_shards(config: Config, shards: tuple[str, ...]) -> list[Shard]:
    known = {shard.name for shard in config.shards}
    if unknown := [name for name in shards if name not in known]:
        problem = f"there is no shard `{unknown[0]}`; there are {', '.join(sorted(known))}"
        raise ConfigError([Problem("--shard", None, problem)])
    return [shard for shard in config.shards if shard.name in (shards or known)]


def _shortest_period_s(shard: Shard) -> int:
    limits = shard.driver.limits
    # Probes send live messages too, and delays can bring heartbeats closer together.
    live_s = 1.5 * len(shard.all_entries) * len(shard.sending_regions) / limits.live_per_client_per_s
    return max(ceil(live_s), ceil(60 / limits.calls_per_user_per_min), shard.driver.initial_period_s)


def _with_functions(config: Config, shards: Sequence[Shard], only: Sequence[str]) -> list[Shard]:
    # Keeps the functions in `only`, with the deadline of a spot check unless the configuration gives one.
    listed = {function.name: function for shard in shards for function in shard.functions}
    for name in only:
        if name != TEXT and name not in listed:
            problem = (
                f"no chosen shard has `{name}` in its `functions`; add it there, "
                f"or choose from {', '.join([TEXT, *listed])}"
            )
            raise ConfigError([Problem("--only", None, problem)])
        if name != TEXT and not listed[name].quick:
            raise ConfigError(
                [Problem("--only", None, f"`{name}` takes minutes; only `canary run` probes it")]
            )
    given = {table.name for table in config.probes.tables if table.deadline_s}
    return [
        replace(
            shard,
            functions=tuple(
                one if one.name in given else replace(one, deadline_s=min(one.deadline_s, SPOT_DEADLINE_S))
                for one in shard.functions
                if not only or one.name in only
            ),
        )
        for shard in (_without_defaults(shard, only) for shard in shards)
    ]


def _without_defaults(shard: Shard, only: Sequence[str]) -> Shard:
    """Return the shard for a check or gate, whose start logs in. A function in `only` counts as listed."""
    kept = (one for one in shard.functions if not one.is_default or one.name in only)
    functions = tuple(replace(one, traits=one.traits & ~Trait.BY_DEFAULT) for one in kept)
    return replace(shard, functions=functions)


def _laned_shard(shard: Shard, lane: int) -> Shard:
    rest_s = 60 * ROUND_CALLS / shard.driver.limits.calls_per_user_per_min
    functions = tuple(
        replace(
            one,
            period_s=min(
                one.period_s, max(rest_s, one.deadline_s, shard.driver.functions[one.name].period_min_s)
            ),
        )
        for one in shard.functions
        if lane == 1
    )
    return replace(
        shard.with_suffix(_in_lane("", lane)),
        name=_in_lane(shard.name, lane),
        send_from=(),
        way_in=None,  # its node is unknown, and so is its build
        functions=functions,
        keep_heartbeats_s=None,
        users=0,
    )


def _in_lane(name: str, lane: int) -> str:
    return f"{name}-gate-{lane}"


def configured_name(copy: Shard) -> str:
    """Return the name in the operator's file of a shard that `gate_fleet` has made."""
    return copy.name.rpartition("-gate-")[0]


def _checked_shard(shard: Shard, config: Config, regions: tuple[str, ...]) -> Shard:
    lookers = [
        region.name
        for region in config.regions
        if region.name in (regions or (region.name,)) and shard.name in region.watches
    ]
    senders = [region for region in shard.sending_regions if region in lookers] or lookers[:1]
    return replace(_sent_from(shard.with_suffix(CHECK_SUFFIX), senders), keep_heartbeats_s=None, users=0)


REMOVALS_PER_KEEP = 4
"""A heartbeat stays at most a quarter longer than configured. More removals would cost more calls."""
FIRST_REMOVAL_S = 60.0
"""The latest time of the first removal after the start, so that a scheduled run of two minutes has one."""


def first_removal_s(keep_s: float) -> float:
    """Return the time from the agent's start to the first removal of old heartbeats."""
    return min(keep_s / REMOVALS_PER_KEEP, FIRST_REMOVAL_S)


def spot_channels(shard: Shard) -> list[str]:
    """Return the channels in which `canary check` and `canary gate` leave heartbeats of this shard."""
    suffixes = (CHECK_SUFFIX, *(_in_lane("", lane) for lane in range(1, LANES + 1)))
    return [channel for suffix in suffixes for channel in shard.with_suffix(suffix).channels]


def _canaries(config: Config, regions: tuple[str, ...]) -> list[Canary]:
    return [
        _canary(shard, entry, region.name)
        for region in config.regions
        if region.name in regions
        for shard in config.shards
        if shard.name in region.watches
        for entry in shard.all_entries
    ]


def _canary(shard: Shard, entry: Entry, region: str) -> Canary:
    name = CanaryName(f"{region}-at-{entry.name}")
    canary = Canary(name, region, shard.name, _url(entry, region), sends=region in shard.sending_regions)
    if entry is shard.way_in:
        return structs.replace(canary, node=WAY_IN)
    return structs.replace(canary, node=entry.node, entry=entry.name if shard.address_per_node else "")


def _url(entry: Entry, region: str) -> str:
    return entry.seen_from.get(region, entry.url)


def _outsiders(config: Config, shards: Collection[str]) -> list[Canary]:
    # One for each entry, because any node can leak, not only the one that accepted the message.
    return [
        Canary(
            name=CanaryName(f"{shard.region}-outside-{entry.name}"),
            region=shard.region,
            shard=shard.name,
            url=_url(entry, shard.region),
            sends=False,
            member=False,
            node=entry.node,
            entry=entry.name if shard.address_per_node else "",
        )
        for shard in config.shards
        if shard.name in shards and shard.driver.has_outsiders
        for entry in shard.entries
    ]


def _with_routes(canaries: list[Canary], remote_senders: tuple[Canary, ...]) -> list[Canary]:
    # A canary on a shard without a sender would receive nothing.
    sent_on = {canary.shard for canary in (*canaries, *remote_senders) if canary.sends}
    return [canary for canary in canaries if canary.shard in sent_on]


def _load(
    config: Config, shard: Shard, canaries: tuple[Canary, ...], remote_senders: tuple[Canary, ...]
) -> Load:
    here = [canary for canary in canaries if canary.shard == shard.name]
    remote = sum(canary.shard == shard.name for canary in remote_senders)
    senders = sum(canary.sends for canary in here)
    receivers = sum(canary.member for canary in here)
    period_s = config.heartbeat.of(shard.name).period_s
    instances = [len(region.instances) for region in config.regions if region.name in shard.sending_regions]
    return Load(
        shard=shard.name,
        senders=senders,
        receivers=receivers,
        outsiders=len(here) - receivers,
        live_per_client_per_s=(senders + remote) / period_s,
        calls_per_user_per_min=60 / period_s,
        limits=shard.driver.limits,
        users=len(here),
        connections_max=2 * len(here),
        messages_per_month=round(senders * MONTH_S / period_s),
        agents=1 + max(instances, default=0),
        spare_users=max(shard.users - receivers, 0),
    )


def _spare_users(config: Config, load: Load, instance: str) -> tuple[CanaryName, ...]:
    prefix = f"{config.shard(load.shard).region}-user-{load.shard}"
    suffix = f"-agent-{instance}" if instance else ""
    return tuple(CanaryName(f"{prefix}-{number}{suffix}") for number in range(1, load.spare_users + 1))


def _too_few_users(load: Load, config: Config) -> list[Problem]:
    if load.spare_users or not config.shard(load.shard).users:
        return []
    text = (
        f"must be more than {load.receivers}, because so many test "
        "clients have an account already; raise it, or remove this key"
    )
    return [Problem(f"shards.{load.shard}.users", None, text)]


def _sends_per_min(config: Config, groups: dict[str, list[ProbeGroup]]) -> dict[tuple[str, str], float]:
    # Returns the messages of all agents by `Shard.application`.
    agents = {region.name: 1 + len(region.instances) for region in config.regions}
    sends = defaultdict[tuple[str, str], float](float)
    for shard in config.shards:
        probes = sum(group.messages / group.function.period_s for group in groups[shard.name])
        heartbeats = len(shard.all_entries) / config.heartbeat.of(shard.name).period_s
        senders = [agents.get(region, 1) for region in shard.sending_regions]
        sends[shard.application] += 60 * (heartbeats * sum(senders) + probes * max(senders))
    return sends


def _headroom(load: Load) -> int:
    live = load.limits.live_per_client_per_s / load.live_per_client_per_s
    calls = load.limits.calls_per_user_per_min / load.calls_per_user_per_min
    shared = load.limits.sends_per_application_per_min / (load.application_sends_per_min or 1)
    each = SPEEDUP_MAX // load.agents  # all agents suspect the shard together
    return max(1, int(min(each, live, calls, shared)))


def _excess(load: Load, config: Config) -> list[Problem]:
    period_s = config.heartbeat.of(load.shard).period_s
    problems = []
    if load.live_per_client_per_s > load.limits.live_per_client_per_s:
        senders = round(load.live_per_client_per_s * period_s)
        enough_s = senders / load.limits.live_per_client_per_s
        problems.append(
            f"{senders} senders / {period_s:g} s = {load.live_per_client_per_s:g} live messages/s to every "
            f"client; the limit is {load.limits.live_per_client_per_s:g}. A period of {enough_s:g}s keeps it"
        )
    if load.calls_per_user_per_min > load.limits.calls_per_user_per_min:
        enough_s = 60 / load.limits.calls_per_user_per_min
        problems.append(
            f"60 s / {period_s:g} s = {load.calls_per_user_per_min:g} sends/min by every sender; "
            f"the limit is {load.limits.calls_per_user_per_min:g}. A period of {enough_s:g}s keeps it"
        )
    return [
        Problem(f"shards.{load.shard}", None, f"the traffic breaks a limit ({load.limits.source}): {text}")
        for text in problems
    ]


def _excess_of_probes(load: Load, groups: Sequence[ProbeGroup]) -> list[Problem]:
    sent_per_min, live_per_s = busiest(groups)
    times = max(
        sent_per_min / load.limits.calls_per_user_per_min, live_per_s / load.limits.live_per_client_per_s
    )
    text = (
        f"the traffic breaks a limit ({load.limits.source}): a user of the probes "
        f"makes {sent_per_min:.3g} sends/min and "
        f"gets {live_per_s:.3g} live messages/s. Make each `period` in [probes.NAME] {ceil(times)} "
        "times as long"
    )
    return [Problem(f"shards.{load.shard}.functions", None, text)] if times > 1 else []


def _long_names(config: Config, canaries: tuple[Canary, ...]) -> list[Problem]:
    longest: dict[str, int] = {}
    for canary in canaries:
        if canary.sends:
            longest[canary.shard] = max(longest.get(canary.shard, 0), len(longest_id(canary.name)))
    problems = []
    for shard in config.shards:
        most = shard.driver.message_id_chars_max
        if most is not None and (excess := longest.get(shard.name, 0) - most) > 0:
            text = (
                f"the names are too long: `{shard.driver.name}` accepts message ids of at most {most} "
                "letters, and an id contains the names of region, node (or shard) and instance. "
                f"Shorten them by {excess} letters together"
            )
            problems.append(Problem(f"shards.{shard.name}", None, text))
    return problems


def _unknown_regions(config: Config, chosen: tuple[str, ...]) -> list[Problem]:
    known = {region.name for region in config.regions}
    return [
        Problem("regions", None, f"there is no region `{name}`; there are {', '.join(sorted(known))}")
        for name in chosen
        if name not in known
    ]


def _phases(config: Config, canaries: tuple[Canary, ...], random: Random) -> dict[CanaryName, float]:
    # The senders of a shard are spread evenly over the period. The start is random, so that two agents do not
    # send at the same moments.
    phases: dict[CanaryName, float] = {}
    start, together = 0.0, SHARDS_TOGETHER
    for shard in config.shards:
        senders = [canary.name for canary in canaries if canary.sends and canary.shard == shard.name]
        drawn = random.random()
        if senders and together == SHARDS_TOGETHER:
            start, together = drawn, 0
        together += bool(senders)
        period_s = config.heartbeat.of(shard.name).period_s
        for index, name in enumerate(senders):
            phases[name] = (start + index / len(senders)) % 1.0 * period_s
    return phases
