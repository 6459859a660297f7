"""Reads times of day, weekdays and time zones as people, cron and Alertmanager write them.

Examples: "2:30 pm", "Sat", "monday:friday".
Time zones have the names of the tz database, such as `Europe/Berlin`.
Also finds the moments at which recurring maintenance begins.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from difflib import get_close_matches
from zoneinfo import ZoneInfo, available_timezones

from canary.config.records import WEEKDAYS, RecurringMaintenance

AHEAD_DAYS = 8
"""How far the begins of recurring maintenance are searched, ahead and back: a week, and a day for time
zones.
"""

TIME_OF_DAY = re.compile(
    r"(?P<hour>\d\d?)(?::(?P<minute>\d\d)(?::00)?)?\s*(?:(?P<half>[ap])\.?m\.?)?", re.ASCII | re.IGNORECASE
)

MOMENT = re.compile(
    r"(?:(?P<date>\d{4}-\d\d-\d\d)[T ]\s*)?(?P<time>\d\d?(?::\d\d)*(?:\s*[ap]m\b)?)\s*(?P<zone>[a-z+].*)?",
    re.ASCII | re.IGNORECASE,
)

RANGE_SIGN = re.compile(r"\s*(?:[-:\u2013]|\.\.|\bto\b)\s*")
"""What may stand between the first and the last weekday of a range."""

GROUPS = {"weekday": "mon-fri", "weekend": "sat-sun", "daily": "mon-sun", "*": "mon-sun"}


def time_of_day(text: str) -> time:
    """Convert a text such as "02:30", "2:30", "14:00:00" or "2 pm" to a time.

    Raises ValueError for any other text.
    """
    match = TIME_OF_DAY.fullmatch(text.strip())
    if match and (match["minute"] or match["half"]):  # a number alone is not accepted
        hour = int(match["hour"])
        minute = int(match["minute"] or 0)
        half = (match["half"] or "").lower()
        if minute < 60 and not half and hour < 24:
            return time(hour, minute)
        if minute < 60 and half and 1 <= hour <= 12:
            half_begins = 12 if half == "p" else 0
            return time(half_begins + hour % 12, minute)
        if (hour, minute) == (24, 0):
            raise ValueError(f'"{text}" is the end of a day; write "00:00" of the next day')
    raise ValueError(f'"{text}" is not a time of day; write it like "02:30" or "14:00"')


def time_zone(name: str) -> tzinfo:
    """Return the time zone with this name, such as `Europe/Berlin`.

    Case does not matter, and a space may replace `_`. A colon may precede the name, as in the variable TZ.
    `UTC` also works on a machine without a tz database. Raises ValueError if there is no such zone.
    """
    plain = name.strip().removeprefix(":").replace(" ", "_")
    if plain.upper() in ("UTC", "Z"):
        return UTC
    with suppress(KeyError, ValueError, OSError):  # OSError: the name is that of a folder, such as `Europe`
        return ZoneInfo(plain)
    known = {zone.lower(): zone for zone in available_timezones()}
    if plain.lower() in known:
        return ZoneInfo(known[plain.lower()])
    if known:
        remedy = 'name a place of the tz database, like "Europe/Berlin", or write "UTC"'
    else:
        remedy = "this machine has no tz database: install the package tzdata, or write UTC"
    raise ValueError(f'"{name}" is not a known time zone; {remedy}')


def moment(text: str, now_wall: float) -> float:
    """Convert a time with its time zone to Unix time.

    Examples: "2026-12-24T02:00+01:00", or "2026-12-24 2:00 Europe/Berlin".
    A time without a date, such as "02:00 UTC", is the next such time after `now_wall`. Raises ValueError for
    any other text.
    """
    remedy = 'write it like "2026-12-24T02:00Z", "2026-12-24 02:00 Europe/Berlin" or "02:00 UTC"'
    with suppress(ValueError):
        if (exact := datetime.fromisoformat(text.strip().upper())).tzinfo is not None:
            return exact.timestamp()
    match = MOMENT.fullmatch(text.strip())
    if match is None:
        raise ValueError(f'"{text}" is not a date and time; {remedy}')
    if not match["zone"]:
        raise ValueError(f'"{text}" has no time zone; {remedy}')
    zone = time_zone(match["zone"])
    start = time_of_day(match["time"])
    if match["date"]:
        return datetime.combine(date.fromisoformat(match["date"]), start, zone).timestamp()
    today = datetime.fromtimestamp(now_wall, zone).date()
    coming = (datetime.combine(today + timedelta(days), start, zone).timestamp() for days in (0, 1, 2))
    return next(wall for wall in coming if wall > now_wall)


def weekdays(text: str) -> list[str]:
    """Return the items of WEEKDAYS that a text names.

    The text is a day such as "Sat", a range such as "friday:monday", or "weekend".
    Raises ValueError for any other text.
    """
    plain = text.strip().lower()
    ends = RANGE_SIGN.split(GROUPS.get(plain.removesuffix("s"), plain))
    if len(ends) > 2:
        raise ValueError(f'`{text}` is not a range of weekdays; write it like "monday:friday"')
    first, last = _weekday(ends[0], text), _weekday(ends[-1], text)
    count = (last - first) % 7 + 1  # a range may continue into the next week
    return [WEEKDAYS[(first + days) % 7] for days in range(count)]


def _weekday(word: str, text: str) -> int:
    # Numbers are refused, because programs differ on the day with which the week begins.
    for spelling in (word.removesuffix("."), word.removesuffix("s")):
        for number, day in enumerate(WEEKDAYS):
            if len(spelling) > 1 and day.startswith(spelling):
                return number
    close = get_close_matches(word, WEEKDAYS, 1, 0.8)
    remedy = f"did you mean `{close[0]}`?" if close else 'write it like "monday", "mon" or "monday:friday"'
    raise ValueError(f"there is no weekday `{text}`; {remedy}")


def begins(recurring: RecurringMaintenance, around_wall: float) -> Iterator[datetime]:
    """Yield the begins of recurring maintenance within AHEAD_DAYS of a Unix time, in order.

    A time of day that a change to summer time skips is replaced by the one an hour later. Of a time that
    occurs twice the first counts.
    """
    zone = time_zone(recurring.time_zone)
    start = time_of_day(recurring.start)
    today = datetime.fromtimestamp(around_wall, zone).date()
    for days in range(-AHEAD_DAYS, AHEAD_DAYS + 1):
        day = today + timedelta(days)
        if WEEKDAYS[day.weekday()] in recurring.weekdays:
            yield datetime.combine(day, start, zone)
