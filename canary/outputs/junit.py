"""Writes a test suite as JUnit XML, which CI systems read. All commands with `--junit` use it."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from xml.etree.ElementTree import Element, SubElement, indent, tostring


class CaseOutcome(Enum):
    """The result of a test case that did not pass. Each value is the name of an element in JUnit XML."""

    FAILURE = "failure"
    ERROR = "error"
    """The result is unknown."""
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Case:
    """A test case in a JUnit XML file. `outcome` is None if the test passed."""

    classname: str
    name: str
    outcome: CaseOutcome | None = None
    message: str = ""
    """One line, which CI systems show in their lists."""
    type: str = ""
    """A short word for the kind of failure, by which CI systems group cases."""
    text: str = ""
    """The details."""
    output: str = ""
    """Measurements, which are written also if the test passed."""


def junit_text(suite: str, cases: Sequence[Case], took_s: float) -> str:
    """Return a test suite as JUnit XML.

    The first case must be the overall result; it alone gets the duration `took_s`.
    """
    counts = {outcome: sum(case.outcome is outcome for case in cases) for outcome in CaseOutcome}
    root = Element(
        "testsuite",
        name=suite,
        tests=str(len(cases)),
        failures=str(counts[CaseOutcome.FAILURE]),
        errors=str(counts[CaseOutcome.ERROR]),
        skipped=str(counts[CaseOutcome.SKIPPED]),
        time=f"{took_s:.3f}",
    )
    root.extend(_element(case) for case in cases)
    root[0].set("time", f"{took_s:.3f}")  # the first case is the overall result
    indent(root)
    return '<?xml version="1.0" encoding="utf-8"?>\n' + tostring(root, encoding="unicode") + "\n"


def _element(case: Case) -> Element:
    element = Element("testcase", classname=_legal(case.classname), name=_legal(case.name))
    if case.outcome is not None:
        given = {"type": case.type, "message": _legal(case.message)}
        shown = {name: value for name, value in given.items() if value}
        SubElement(element, case.outcome.value, shown).text = _legal(case.text) or None
    if case.output:
        SubElement(element, "system-out").text = _legal(case.output)
    return element


def _legal(text: str) -> str:
    """Replace each character that XML does not allow by `�`."""
    # Some texts come from the shard.
    return "".join(letter if letter.isprintable() or letter in "\n\t" else "�" for letter in text)
