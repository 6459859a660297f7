"""Reads who sends to a shard, and how often: its keys `send_from`, `period` and `deadline`."""

from collections.abc import Sequence

from canary.config.forms import TEXT_OR_TEXTS
from canary.config.records import Heartbeats, Region, ShardTiming
from canary.config.table import Table, suggestion

ALL = "all"
"""The value of `send_from` that stands for every region that watches the shard."""


def read_send_from(table: Table, home: str, regions: Sequence[Region]) -> tuple[str, ...]:
    """Return the regions that the table of a shard names as senders. Empty without the key."""
    key, words = "send_from", f'`"{ALL}"`, or a list of regions'
    table.note(key, words, (), {**TEXT_OR_TEXTS, "pattern": f"^{ALL}$"})
    table.known.add(key)
    known = [region.name for region in regions]
    watching = tuple(region.name for region in regions if table.key in region.watches)
    value = table.values.get(key)
    if value is None:
        return ()
    if value == ALL:
        return watching
    if not isinstance(value, list) and not table.is_from_variable(value):
        table.problem(key, f'must be "{ALL}", or a list of regions such as ["{home}"]')
        return ()
    names = table.names(key)
    strangers = [name for name in names if name not in watching]
    for name in strangers:
        if name in known:
            table.problem(key, f"`{name}` does not watch this shard; add the shard to regions.{name}.watches")
        else:
            remedy = f'; write "{ALL}" without brackets' if name == ALL else suggestion(name, known)
            table.problem(key, f"there is no region `{name}`{remedy}")
    if names and not strangers and home in known and home not in names:
        table.problem(key, f"the shard's own region always sends; add `{home}`, or change `region`")
    return names


def read_timing(table: Table) -> ShardTiming:
    """Return what the table of a shard sets in place of `[heartbeat]`."""
    return ShardTiming(table.key, table.duration("period", 0.0), table.duration("deadline", 0.0))


def check_deadlines(top: Table, heartbeats: Heartbeats) -> None:
    """Report each shard whose own deadline leaves no time after the pause allowance."""
    least_s = heartbeats.pause_allowance_s + 1
    for timing in heartbeats.shard_timings:
        if 0 < timing.deadline_s < least_s:
            problem = (
                f"must be at least {least_s:g}s, which is 1s more than `pause_allowance` in [heartbeat]; "
                "raise it, or shorten that"
            )
            top.problem(f"shards.{timing.shard}.deadline", problem)
