"""Reads `[objectives]` and its tables `[objectives.NAME]`, and finds the objective that applies."""

import re
from collections.abc import Collection
from dataclasses import replace

from canary.config.records import Objective, Objectives
from canary.config.table import Table, suggestion
from canary.functions import FUNCTIONS, TEXT

SHARE = re.compile(r"\s*(\d{1,3}(?:\.\d+)?)\s*(%?)\s*", re.ASCII)

SHARE_WORDS = 'a share, such as "99.9%"'


def objective_for(objectives: Objectives, shard: str, function: str) -> Objectives:
    """Return the values that apply to a function of a shard.

    They are those of `[objectives]`, replaced by each table that matches, in order.
    """
    values = replace(objectives, tables=())
    for table in objectives.tables:
        matches_shard = not table.shards or shard in table.shards
        matches_function = not table.functions or function in table.functions
        if matches_shard and matches_function:
            values = Objectives(
                table.availability or values.availability,
                table.latency_s or values.latency_s,
                table.latency_share or values.latency_share,
                table.watched or values.watched,
            )
    return values


def read_objectives(section: Table, shards: Collection[str]) -> Objectives:
    """Return the settings in `[objectives]`. `shards` are the names of all shards in the configuration."""
    default = Objectives()
    problems_before = len(section.reader.problems)
    availability, latency_s, latency_share, watched = _values(section)
    names = [name for name in section if name not in section.known and section.is_table(name)]
    for name in names:
        section.check_name(name)
    objectives = Objectives(
        availability,
        latency_s,
        latency_share or default.latency_share,
        watched or default.watched,
        tuple(_objective(section.section(name), shards) for name in names),
    )
    section.close()
    if len(section.reader.problems) > problems_before:
        return objectives  # an invalid value would also be reported as missing below
    has_latency = bool(latency_s) or any(table.latency_s for table in objectives.tables)
    if section.values and not objectives.is_set:
        section.problem("availability", "missing: give `availability`, `latency` or both")
    elif not has_latency:
        for table in (section, *map(section.section, names)):
            if table.has("latency_share"):
                table.problem("latency_share", 'needs a limit: give `latency`, such as "500ms"')
    return objectives


def _objective(table: Table, all_shards: Collection[str]) -> Objective:
    all_functions = (TEXT, *FUNCTIONS)
    shards = _selected(table, "shard", all_shards)
    functions = _selected(table, "function", all_functions)
    if not shards and not functions:
        remedy = suggestion(table.key, [*all_shards, *all_functions]) or "; give `shards` or `functions`"
        table.reader.report(table.path, f"`{table.key}` is neither a shard nor a function{remedy}")
    objective = Objective(table.key, shards, functions, *_values(table))
    table.close()
    return objective


def _selected(table: Table, noun: str, known: Collection[str]) -> tuple[str, ...]:
    """Return the names under the key `shards` or `functions`.

    Without the key, the table's own name counts if it is in `known`.
    """
    key = f"{noun}s"
    default = (table.key,) if table.key in known else ()
    names = table.texts(key, default, f"a list of {key}")
    for name in names:
        if name not in known:
            remedy = suggestion(name, known) or f"; there are: {', '.join(known)}"
            table.problem(key, f"there is no {noun} `{name}`{remedy}")
    return names


def _values(table: Table) -> tuple[float | None, float | None, float | None, float | None]:
    return (
        _share(table, "availability"),
        table.duration("latency", 0.0) or None,
        _share(table, "latency_share"),
        _share(table, "watched", may_be_all=True),
    )


def _share(table: Table, key: str, may_be_all: bool = False) -> float | None:
    table.known.add(key)
    table.note(key, SHARE_WORDS, "", {"type": ["string", "number"]})
    if not table.has(key):
        return None
    share = _parse_share(str(table.values[key]))
    if not 0 < share <= 1:
        table.problem(key, f"must be {SHARE_WORDS}")
    elif share == 1 and not may_be_all:
        table.problem(key, 'must be below 100%, which leaves no error budget; write it like "99.9%"')
    return share


def _parse_share(text: str) -> float:
    """Return 0.999 for each of "99.9%", "99.9" and "0.999", and 0 for a text that is not a share."""
    match = SHARE.fullmatch(text)
    if match is None:
        return 0.0
    number = float(match[1])
    is_percent = bool(match[2]) or number > 1
    return round(number / 100 if is_percent else number, 12)  # 99.9 / 100 is not exactly 0.999
