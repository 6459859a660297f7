"""Probes functions that the file does not list, once, for `canary init` and `canary driver-check`."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from hashlib import blake2b
from pathlib import Path
from random import Random
from socket import gethostname

from canary.config import Config, Shard
from canary.config.probes import function_of
from canary.errors import UserError, innermost_errors
from canary.events import Event, PeopleFound, Probed
from canary.functions import FUNCTIONS, LOGIN, Trait
from canary.judge.people import PEOPLE_REMEDY
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck.functions import CheckedFunction, check_functions
from canary.lists import list_text
from canary.plan import Plan, make_plan, spot_check


def obstacle(config: Config, shard: Shard, name: str) -> str:
    """Return why a function cannot be probed on this shard, or an empty text."""
    support = shard.driver.functions.get(name)
    if support is None:
        return shard.driver.gap(name)
    if Trait.COSTS_MONEY in FUNCTIONS[name].traits and all(one.name != name for one in shard.functions):
        return "each question costs money, so it is probed only if `functions` lists it"
    missing = []
    key = support.needs_key
    if key and not (shard.options.get(key) or key in shard.secrets):
        spellings = f"`{key}_env` or `{key}_file`" if key in shard.driver.secrets else f"`{key}`"
        missing.append(f"the key {spellings}")
    if support.needs_listener and not config.probes.listen:
        missing.append("`listen` and `url` in [probes], at which the chat reaches the agent")
    if not missing:
        return ""
    condition = f". Condition: {support.needs}" if support.needs else ""
    return f"needs {', and '.join(missing)}{condition}"


def initial_obstacle(config: Config, shard: Shard, name: str) -> str:
    """Return why `canary init` does not try a function, or an empty text."""
    reason, tried = obstacle(config, shard, name), shard.driver.initial_functions
    if name == LOGIN and not reason and shard.driver.topology.is_described:
        # A listed login is repeated even if it leaves sessions in the chat, so the operator must list it.
        return shard.login_gap or "tested by default, so it need not be listed"
    if reason or tried is None or name in tried:
        return reason
    return "not tried, to spare the chat further accounts, connections and logins"


def trial_suffix(path: Path) -> str:
    """Return the suffix of the names of the users and channels that try the functions for a new file.

    They are not those of `canary check`, whose rate limits must be left for the first check, nor those of a
    trial for another file, which may run at the same time.
    """
    place = f"{gethostname()} {path.absolute()}".encode(errors="replace")
    return f"-i{blake2b(place, digest_size=2).hexdigest()}"


def trial_plan(config: Config, shard: Shard, names: Sequence[str], suffix: str) -> Plan:
    """Return the plan of `probe_once`. Raises ConfigError if it exceeds a limit."""
    functions = (replace(function_of(name, shard.driver, config.probes), quick=True) for name in names)
    shard = replace(shard, functions=tuple(functions))
    checked = spot_check(replace(config, shards=(shard,)))
    renamed = shard.with_suffix(suffix)
    trial_shard = replace(checked.shards[0], channel=renamed.channel, entries=renamed.entries)
    return make_plan(replace(checked, shards=(trial_shard,)), Random(), outsiders=False)


async def probe_once(
    config: Config,
    shard: Shard,
    names: Sequence[str],
    suffix: str,
    say: Callable[[str], None] = lambda line: None,
) -> list[CheckedFunction]:
    """Probe these functions through each entry of `shard` as a spot check does.

    The names of its users and channels end with `suffix`.
    An idle session is idle only for a moment. If the chat rejects these users, the plan exceeds a limit, or
    people would be notified, no function is judged. `say` gets the agent's own problems, such as a bug.
    """
    # Here because it loads the agent, and `canary config` needs only the plan.
    from canary.api.spot_check import SpotCheck, without_used_listener

    events: list[Event] = []
    try:
        plan = without_used_listener(trial_plan(config, shard, names, suffix))
        await SpotCheck(plan, "", beats=1).send(events, None, say)
    except* UserError as errors:
        reason = str(innermost_errors(errors)[0])
    else:
        found = (event.people for event in events if isinstance(event, PeopleFound))
        if (people := next((one for one in found if one and one.holds_heartbeats), None)) is None:
            return check_functions(plan.probes, (event for event in events if isinstance(event, Probed)))
        reason = f"each test message would reach {list_text(people.names)}; {PEOPLE_REMEDY}"
    return [CheckedFunction(shard.name, name, FunctionState.UNJUDGED, reason=reason) for name in names]
