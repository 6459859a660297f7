"""Reads the tables `[maintenance.NAME]`, which describe planned work that recurs."""

from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime, time

from canary.config.forms import TEXT_OR_TEXTS
from canary.config.records import WEEKDAYS, RecurringMaintenance
from canary.config.table import Table, suggestion
from canary.config.times import begins, time_of_day, time_zone, weekdays

WEEK_S = 7 * 86400.0

RECURRING_MAX_S = WEEK_S
"""The longest window of recurring maintenance. A longer one would overlap the next."""

SAMPLE_WEEKS = tuple(datetime(2027, month, 10, tzinfo=UTC).timestamp() for month in (1, 7))
"""The begins of a week in winter and of one in summer, in which windows of different time zones may fit
together differently.
"""

OTHER_NAMES = {
    "start_time": "`start`",
    "times": "`start` and `duration`",
    "end": "`duration`",
    "end_time": "`duration`",
    "location": "`time_zone`",
    "tz": "`time_zone`",
    "days": "`weekdays`",
    "reason": "`why`",
    "comment": "`why`",
}
"""Keys of Alertmanager's time intervals and silences, and other usual ones -> the keys that replace them
here.
"""


def read_maintenance(top: Table, shards: Collection[str]) -> tuple[RecurringMaintenance, ...]:
    """Return the tables `[maintenance.NAME]` below the top table.

    `shards` are the names of all shards in the configuration.
    """
    before = len(top.reader.problems)
    found = tuple(recurring_maintenance(table, shards) for table in top.tables("maintenance", required=False))
    if len(top.reader.problems) > before:
        return found
    for shard in shards:
        own = [one for one in found if shard in one.shards or not one.shards]
        if any(_covers_week(own, begin_wall) for begin_wall in SAMPLE_WEEKS):
            others = "".join(f", with maintenance.{one.name}" for one in own[:-1])
            top.problem(
                f"maintenance.{own[-1].name}.duration",
                f"covers the whole week{others}, so no alert about `{shard}` would ever be sent; leave a gap",
            )
            break
    return found


def _covers_week(recurring: Sequence[RecurringMaintenance], begin_wall: float) -> bool:
    reached = begin_wall
    for begin, duration_s in sorted(
        (begin.timestamp(), one.duration_s) for one in recurring for begin in begins(one, begin_wall)
    ):
        if begin <= reached:
            reached = max(reached, begin + duration_s)
    return reached >= begin_wall + WEEK_S


def recurring_maintenance(table: Table, shards: Collection[str]) -> RecurringMaintenance:
    """Return the settings in one table `[maintenance.NAME]`.

    `shards` are the names of all shards in the configuration.
    """
    start_words = 'a time of day, such as "02:30"'
    table.note("start", start_words, None)  # JSON Schema has no type for a time
    table.note("weekdays", "a list of weekdays", WEEKDAYS, TEXT_OR_TEXTS)
    if isinstance(written := table.values.get("start"), time):  # TOML has times without quotes
        table.values["start"] = written.isoformat()
    start = _converted(table, "start", [table.text("start", words=start_words)], time_of_day)
    duration_s = table.duration("duration", None)
    if duration_s > RECURRING_MAX_S:
        table.problem("duration", "must be at most 7d, because no alert is sent in this time")
    zone_name = table.text("time_zone", words='a time zone, such as "Europe/Berlin" or "UTC"')
    zone = _converted(table, "time_zone", [zone_name], time_zone)
    why = table.text("why")
    if isinstance(days := table.values.get("weekdays"), str) and not table.is_from_variable(days):
        table.values["weekdays"] = days.split(",")
    ranges = _converted(table, "weekdays", _some(table, "weekdays", WEEKDAYS, "weekday"), weekdays)
    chosen = _some(table, "shards", (), "shard")
    for name in chosen:
        if name not in shards:
            table.problem("shards", f"there is no shard `{name}`{suggestion(name, shards)}")
    for key in OTHER_NAMES.keys() & table.values.keys():
        table.known.add(key)
        table.problem(key, f"unknown key; use {OTHER_NAMES[key]}")
    table.close()
    return RecurringMaintenance(
        name=table.key,
        start=f"{start[0]:%H:%M}" if start else "",
        duration_s=duration_s,
        time_zone=str(zone[0]) if zone else "",
        why=why,
        weekdays=tuple(dict.fromkeys(day for days in ranges for day in days)),
        shards=chosen,
    )


def _converted[T](table: Table, key: str, texts: Iterable[str], convert: Callable[[str], T]) -> list[T]:
    # An empty text has been reported already.
    values = []
    for text in filter(None, texts):
        try:
            values.append(convert(text))
        except ValueError as error:
            table.problem(key, str(error))
    return values


def _some(table: Table, key: str, default: tuple[str, ...], noun: str) -> tuple[str, ...]:
    chosen = table.texts(key, default, f"a list of {noun}s")
    if table.values.get(key) in ([], [""]):
        table.problem(key, f"is empty; remove the key if you mean every {noun}")
    return chosen
