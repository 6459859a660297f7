"""The periods that service levels are reported for. Months and days are those of UTC."""

import re
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from canary.outputs.report.timeline import TimeSpan
from canary.outputs.text import DAY_S, duration_text


class Period(NamedTuple):
    title: str
    span: TimeSpan
    remaining_s: float = 0.0
    """The part of a month or a day that is still to come. It follows `span`."""


def month_period(text: str, now_wall: float) -> Period:
    """Return the month that a text such as `2026-11` or `last` names. The present month ends at `now_wall`.

    Raises ValueError for any other text, and for a month that has not begun.
    """
    if text.strip().lower() == "last":
        first_of_month = datetime.fromtimestamp(now_wall, UTC).replace(day=1)
        text = f"{first_of_month - timedelta(days=1):%Y-%m}"
    match = re.fullmatch(r"(?P<year>2\d{3})-(?P<month>0?[1-9]|1[0-2])", text.strip(), re.ASCII)
    if match is None:
        raise ValueError(f'"{text}" is not a month; write it like "2026-11" or "last"')
    begin = datetime(int(match["year"]), int(match["month"]), 1, tzinfo=UTC)
    day_of_next_month = begin + timedelta(days=31)
    end_wall = day_of_next_month.replace(day=1).timestamp()
    if begin.timestamp() >= now_wall:
        raise ValueError(f'{begin:%B %Y} has not begun; give an earlier month, or "last"')
    title = f"{begin:%B %Y}{' so far' if now_wall < end_wall else ''}"
    return Period(title, TimeSpan(begin.timestamp(), min(end_wall, now_wall)), max(0.0, end_wall - now_wall))


def recent_period(lasted_s: float, now_wall: float) -> Period:
    """Return the period of this length that ends at `now_wall`."""
    return Period(f"the last {duration_text(lasted_s)}", TimeSpan(max(0.0, now_wall - lasted_s), now_wall))


def recent_days(days: int, now_wall: float) -> Period:
    """Return the period of today and the whole days before it."""
    end_wall = (now_wall // DAY_S + 1) * DAY_S
    return Period(f"the last {days} days", TimeSpan(end_wall - days * DAY_S, now_wall), end_wall - now_wall)
