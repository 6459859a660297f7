"""The JUnit file is valid for any text in it."""

from xml.etree import ElementTree

import pytest

from canary.outputs.junit import Case, CaseOutcome, junit_text

PASSED = Case("canary.check", "diagnosis")


def test_a_suite_counts_its_cases_by_outcome():
    cases = [
        PASSED,
        Case("a", "1", CaseOutcome.FAILURE, "it was lost", "lost", "the details"),
        Case("a", "2", CaseOutcome.FAILURE, "lost"),
        Case("a", "3", CaseOutcome.ERROR, "who knows"),
        *[Case("a", "4", CaseOutcome.SKIPPED)] * 3,
    ]
    suite = ElementTree.fromstring(junit_text("canary check", cases, 1.5))
    counts = {name: suite.get(name) for name in ("tests", "failures", "errors", "skipped", "time")}
    assert counts == {"tests": "7", "failures": "2", "errors": "1", "skipped": "3", "time": "1.500"}
    assert [case.get("time") for case in suite] == ["1.500", *[None] * 6]
    assert [(case.get("classname"), case.get("name")) for case in suite] == [
        (case.classname, case.name) for case in cases
    ]
    assert [(found.tag, found.attrib, found.text) for case in suite for found in case] == [
        ("failure", {"type": "lost", "message": "it was lost"}, "the details"),
        ("failure", {"message": "lost"}, None),
        ("error", {"message": "who knows"}, None),
        *[("skipped", {}, None)] * 3,
    ]


@pytest.mark.parametrize("word", ["<b>&\"'", "\x00\x1b[31m", "héllo 🐤", "\ud800"])
def test_the_document_is_valid_xml_for_any_text(word):
    """Reasons come from the shard and may contain any text."""
    case = Case(word, word, CaseOutcome.FAILURE, word, text=f"{word}\nand a line")
    text = junit_text("canary check", [case], 0.0).encode()
    (found,) = ElementTree.fromstring(text)
    assert found[0].text.endswith("\nand a line")
