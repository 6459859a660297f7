"""Prints the figures that the benchmarks measure, all in one form, and says whether each holds its bar.

With CANARY_BENCH=full, as in `make bench`, a ratio or a size that misses its bar fails its benchmark. A time
depends on the machine, so its bar is only printed. The short form fails by no figure.
If CANARY_BENCH_JSON names a file, each figure is also appended to it as a line of JSON.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import msgspec

FORMS = {
    "x": "{:.2f} x",
    "%": "{:.1f} %",
    "us": "{:.1f} us",
    "ms": "{:.1f} ms",
    "kB": "{:.0f} kB",
    "MB": "{:.1f} MB",
    "s": "{:.1f} s",
}
"""Unit -> how a number with this unit is printed. `x` stands for a ratio."""

TIME_UNITS = ("%", "us", "ms", "s")
"""`%` is the share of a core."""


class Guard(float):
    """A bar that is no goal. It lies about a third above the measured figure, to show a regression."""


class Figure(msgspec.Struct):
    case: str
    """What was measured, and against which peer."""
    median: float
    least: float
    most: float
    measurements: int
    unit: str
    bar: float | None
    """The highest value that is good enough, or None if the figure is only for comparison."""
    holds: bool
    note: str


missed: list[Figure] = []
"""The figures of the running benchmark that miss their bars."""


def show(
    case: str, values: Sequence[float], bar: float | None = None, unit: str = "x", note: str = ""
) -> None:
    """Print the median and the range of a figure that was measured once or more, and whether it is at most
    `bar`.

    `note` is a further text, such as the time behind a ratio.
    """
    middle, form = median(values), FORMS[unit]
    holds = bar is None or middle <= bar
    figure = Figure(case, middle, min(values), max(values), len(values), unit, bar, holds, note)
    if not holds and unit not in TIME_UNITS:
        missed.append(figure)
    spread = f"({form.format(figure.least)} to {form.format(figure.most)})" if len(values) > 1 else ""
    name = "guard of today's figure" if isinstance(bar, Guard) else "bar"
    if unit in TIME_UNITS:
        name += " on the documented machine"
    result = "" if bar is None else f"{name} {bar:g} {unit}: {'holds' if holds else 'FALLS SHORT'}"
    print(f"\n{case:<78} {form.format(middle):>10} {spread:<24} {note:<12} {result}".rstrip(), end="")
    if path := os.environ.get("CANARY_BENCH_JSON"):
        with Path(path).open("ab") as file:
            file.write(msgspec.json.encode(figure, enc_hook=float) + b"\n")
