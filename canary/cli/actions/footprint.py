"""Lists the users and channels that each command creates in the chat."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

from msgspec import structs

from canary.cli.actions.function_trial import initial_obstacle, trial_plan, trial_suffix
from canary.config import Config, ConfigError, Shard
from canary.functions import FUNCTIONS, Trait
from canary.plan import Plan, gate_fleet, make_plan, spot_check
from canary.probe_plan import probe_users


@dataclass(frozen=True, slots=True)
class Footprint:
    """What one command creates in one shard at most, without the channels that probes create for a moment."""

    shard: str
    command: str
    users: list[str]
    """The accounts that log in, by their names in the chat. Some may exist without canary."""
    channels: list[str]
    direct_chats: int
    """The pairs of users that exchange direct messages. Some chats have a channel for each."""


def footprints(agents: Sequence[Plan], regions: tuple[str, ...], path: Path) -> Iterator[Footprint]:
    """Yield the footprints of the agents with these plans, and of the other commands.

    These use the configuration at `path`.
    """
    config = agents[0].config
    for shard in (config.shard(load.shard) for load in agents[0].loads):
        name = shard.name
        yield _footprint(name, "run", agents, [name])
        if agents[0].instance:  # the other commands have no instances
            continue
        for command, own in (
            ("check", spot_check(config, regions, (name,))),
            ("gate", gate_fleet(config, (name,))),
        ):
            with suppress(ConfigError):  # such a command creates nothing
                plan = make_plan(own, Random(0), regions)
                yield _footprint(name, command, [plan], [copy.name for copy in own.shards])
        with suppress(ConfigError):
            yield _footprint(name, "init", _init_plans(config, shard, path), [name])


def _init_plans(config: Config, shard: Shard, path: Path) -> list[Plan]:
    """Return the plans of the test connection and of the trial of the functions.

    The test connection has the canaries of `check`.
    """
    bare = replace(shard, channel_count=2, functions=())
    plans = [make_plan(spot_check(replace(config, shards=(bare,))), Random(0))]
    if tried := [function for function in FUNCTIONS if not initial_obstacle(config, shard, function)]:
        plans.append(trial_plan(config, replace(bare, entries=shard.entries[:1]), tried, trial_suffix(path)))
    return plans


def _accounts(plan: Plan, shard: Shard) -> Iterable[str]:
    reserve = plan.reserve if shard.expects_several_nodes else ()
    users = [
        user for user in (*plan.canaries, *reserve, *probe_users(plan.probes)) if user.shard == shard.name
    ]
    for name in plan.spare_users.get(shard.name, ()):
        users.append(structs.replace(users[0], name=name, member=True, sends=True))
    if shard.driver.account_names is None:
        return [user.name for user in users]
    return shard.driver.account_names(shard, users)


def _footprint(name: str, command: str, plans: Sequence[Plan], shards: Sequence[str]) -> Footprint:
    users, channels, direct_chats = set[str](), set[str](), 0
    for plan in plans:
        groups = [group for group in plan.probes if group.shard in shards]
        for shard in (load.shard for load in plan.loads if load.shard in shards):
            users.update(_accounts(plan, plan.config.shard(shard)))
            channels.update(plan.config.shard(shard).channels)
        channels.update(channel for group in groups for team in group.teams for channel in team.channels)
        direct_chats += sum(len(group.routes) for group in groups if Trait.DIRECT in group.function.traits)
    return Footprint(name, command, sorted(users), sorted(channels), direct_chats)
