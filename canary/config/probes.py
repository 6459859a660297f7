"""Reads `[probes]` with its tables `[probes.NAME]`, and the key `functions` of a shard."""

from dataclasses import replace
from math import ceil

from canary.capabilities import Capabilities
from canary.config.addresses import listen_address
from canary.config.records import Probes, ProbeSettings, ReplyLimits, Shard
from canary.config.table import WEB, Table, suggestion
from canary.functions import FUNCTIONS, LOGIN, TEXT, Function, Trait

LIMITED_LOGINS = 3
"""Where logins are limited, all probers together make at most this many by default in the shortest period."""

DAY_S = 86_400


def read_probes(section: Table) -> Probes:
    """Return the settings in `[probes]`."""
    listen = section.text("listen", "")
    url = section.base_url("url", WEB) if section.has("url") else ""
    if listen:
        try:
            listen_address(listen)
        except ValueError as error:
            section.problem("listen", str(error))
        if not section.has("url"):
            section.problem(
                "url",
                'missing: give the address at which the chat reaches `listen`, such as "http://10.0.0.7:9465"',
            )
    elif url:
        section.problem(
            "listen", 'missing: give the address on which the agent listens for `url`, such as ":9465"'
        )
    period_s = section.duration("period", 0.0)
    names = [name for name in section if name not in section.known and section.is_table(name)]
    tables, reply = [], ReplyLimits()
    for name in names:
        table = section.section(name)
        if name not in FUNCTIONS:
            section.problem(name, _unknown(name))
        elif Trait.COSTS_MONEY in FUNCTIONS[name].traits:
            reply = ReplyLimits(table.count("per_day", reply.per_day), table.duration("slow", reply.slow_s))
        tables.append(_settings(table, name))
    section.close()
    return Probes(listen, url, period_s, tuple(tables), reply)


def _settings(table: Table, name: str) -> ProbeSettings:
    settings = ProbeSettings(
        name,
        table.duration("period", None) if table.has("period") else None,
        table.duration("deadline", None) if table.has("deadline") else None,
        table.flag("pages", True) if table.has("pages") else None,
    )
    table.close()
    return settings


def read_functions(shard: Table, driver: Capabilities, probes: Probes, entries: int) -> tuple[Function, ...]:
    """Return the functions that a shard lists, in the order of `FUNCTIONS`.

    Each has the settings that apply to this shard, which has so many `entries`.
    """
    names = [name for name in shard.texts("functions", (), "a list of names") if name != TEXT]
    names += [name for name, support in driver.functions.items() if support.is_described]
    for name in dict.fromkeys(names):
        if problem := _problem(name, shard, driver, probes):
            shard.problem("functions", problem)
    usable = [name for name in FUNCTIONS if name in names and name in driver.functions]
    functions = tuple(function_of(name, driver, probes, entries) for name in usable)
    for function in functions:
        if function.deadline_s > function.period_s:
            problem = (
                f"`{function.name}` has a deadline of {function.deadline_s:g}s and a period of only "
                f"{function.period_s:g}s"
            )
            shard.problem(
                "functions",
                f"{problem}; set a shorter `deadline` or a longer `period` in [probes.{function.name}]",
            )
    return functions


def with_login_probe(shard: Shard, table: Table, probes: Probes) -> Shard:
    """Return the shard with the function `login`, if it is to be probed by default."""
    shard = replace(shard, test_login=table.flag("test_login", True))
    if any(function.name == LOGIN for function in shard.functions):
        if not shard.test_login:
            table.problem("test_login", "is false, but `functions` lists `login`; remove one of the two")
        return shard
    support = shard.driver.functions.get(LOGIN)
    if support is None or not support.is_default or not shard.test_login:
        return shard
    safe_period_s = support.period_min_s * len(shard.entries) / LIMITED_LOGINS
    login = function_of(LOGIN, shard.driver, replace(probes, period_s=max(probes.period_s, safe_period_s)))
    deadline_s = min(login.deadline_s, login.period_s)
    login = replace(login, deadline_s=deadline_s, traits=login.traits | Trait.BY_DEFAULT)
    return replace(shard, functions=(login, *shard.functions))


def function_of(name: str, driver: Capabilities, probes: Probes, entries: int = 1) -> Function:
    """Return the record of a function that the driver has.

    It has the driver's shortest period and the settings of `[probes.NAME]`. The default period of a function
    that costs money is so long that the probes through all `entries` stay within `per_day`.
    """
    record = FUNCTIONS[name]
    given = next((table for table in probes.tables if table.name == name), ProbeSettings(name))
    default_period_s = max(record.period_s, probes.period_s, driver.functions[name].period_min_s)
    if Trait.COSTS_MONEY in record.traits:
        regular_per_day = max(probes.reply.per_day - probes.reply.extra_per_day, 1)
        default_period_s = max(default_period_s, ceil(DAY_S * entries / regular_per_day))
    return replace(
        record,
        period_s=given.period_s or default_period_s,
        deadline_s=given.deadline_s or record.deadline_s,
        pages=record.pages if given.pages is None else given.pages,
    )


def _problem(name: str, shard: Table, driver: Capabilities, probes: Probes) -> str:
    if name not in FUNCTIONS:
        return _unknown(name)
    if name not in driver.functions:
        return (
            f"the driver `{driver.name}` cannot probe `{name}`: {driver.gap(name)}. Remove it from the list"
        )
    support = driver.functions[name]
    if key := support.needs_key:
        spellings = (f"{key}_env", f"{key}_file") if key in driver.secrets else (key,)
        if not shard.any_of(*spellings):
            return (
                f"`{name}` needs the key `{'` or `'.join(spellings)}` in this shard; give it, "
                f"or remove `{name}` from the list"
            )
    if support.needs_listener and not probes.listen:
        return (
            f"the chat reports `{name}` to the agent; give `listen` and `url` in [probes], "
            "or remove it from the list"
        )
    return ""


def _unknown(name: str) -> str:
    hint = suggestion(name, FUNCTIONS) or f"; there are {', '.join(FUNCTIONS)}"
    return f"there is no function `{name}`{hint}"
