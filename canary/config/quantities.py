"""Reads durations and sizes as people type them: "5s", "5 s", "1h30m", "10 min", "500MB", "1.5 GB"."""

import re

SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0, "w": 604800.0}
"""The units of a duration, shortest first, each with its length in seconds."""

BYTES = {
    "kB": 10**3,
    "MB": 10**6,
    "GB": 10**9,
    "TB": 10**12,
    "KiB": 2**10,
    "MiB": 2**20,
    "GiB": 2**30,
    "TiB": 2**40,
}
"""The units of a size. The case does not matter, and the final B may be missing."""

_DURATION_UNITS = {
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), "ms"),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), "s"),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), "m"),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), "h"),
    **dict.fromkeys(("d", "day", "days"), "d"),
    **dict.fromkeys(("w", "week", "weeks"), "w"),
}
_SIZE_UNITS = {name.lower().removesuffix("b"): size for name, size in BYTES.items()}

PART = re.compile(r"(\d{1,15}(?:\.\d+)?)\s*([a-z]+)\s*")
"""A number and its unit. Longer numbers can be infinite as a float."""

MONTH_DAYS = 30
_CALENDAR_DAYS = {
    **dict.fromkeys(("mo", "mon", "month", "months"), MONTH_DAYS),
    **dict.fromkeys(("y", "yr", "yrs", "year", "years"), 365),
}
"""These units have no fixed length, so an error proposes days."""

LONG_TIME = 'write a long time, such as "3650d"'
ENDLESS = ("forever", "for ever", "always", "never", "infinite", "inf", "unlimited", "none", "off")
"""What people write in place of a duration that has no limit."""


def seconds(text: str, months_max: int = 0) -> float:
    """Convert a duration such as "500ms", "5 s", "1h30m" or "30d" to seconds.

    The larger unit comes first, and each unit at most once. Raises ValueError, with a correct example, for
    any other text, and for one that may mean months: "6M", and "1m" up to `months_max`.
    """
    parts = _parts(text)
    if [unit for _, unit in parts] == ["m"] and ("M" in text or 0 < parts[0][0] <= months_max):
        number = parts[0][0]
        raise ValueError(
            f'"{text}" may mean minutes or months; write "{number:g}min" or "{number * MONTH_DAYS:g}d"'
        )
    if len(parts) == 1 and (days := _CALENDAR_DAYS.get(parts[0][1])):
        raise ValueError(f'"{text}" is not a duration; write it in days: "{parts[0][0] * days:g}d"')
    units = [_DURATION_UNITS.get(unit, "") for _, unit in parts]
    order = [list(SECONDS).index(unit) if unit else -1 for unit in units]
    if not parts or -1 in order or order != sorted(set(order), reverse=True):
        raise ValueError(f'"{text}" is not a duration; write it like "500ms", "5s", "1h30m" or "30d"')
    return sum(number * SECONDS[unit] for (number, _), unit in zip(parts, units, strict=True))


def size_bytes(text: str) -> int:
    """Convert a size such as "500MB", "1.5 GB" or "2GiB" to bytes.

    Raises ValueError, with a correct example, for any other text.
    """
    parts = _parts(text)
    factor = _SIZE_UNITS.get(parts[0][1].removesuffix("b")) if len(parts) == 1 else None
    if factor is None or parts[0][0] <= 0:
        raise ValueError(f'"{text}" is not a size; write it like "500MB" or "2GB"')
    return round(parts[0][0] * factor)


def _parts(text: str) -> list[tuple[float, str]]:
    """Split "1h 30min" into [(1.0, "h"), (30.0, "min")].

    Return an empty list if the text has another form.
    """
    plain = text.strip().lower()
    found = list(PART.finditer(plain))
    if "".join(part[0] for part in found) != plain:
        return []
    return [(float(part[1]), part[2]) for part in found]
