"""The JUnit file is valid for any text in it."""

from xml.etree import ElementTree

import pytest

from canary.outputs.junit import Case, CaseOutcome, junit_text


@pytest.mark.parametrize("word", ["<b>&\"'", "\x00\x1b[31m", "héllo 🐤", "\ud800"])
def test_the_document_is_valid_xml_for_any_text(word):
    """Reasons come from the shard and may contain any text."""
    case = Case(word, word, CaseOutcome.FAILURE, word, text=f"{word}\nand a line")
    text = junit_text("canary check", [case], 0.0).encode()
    (found,) = ElementTree.fromstring(text)
    assert found[0].text.endswith("\nand a line")
