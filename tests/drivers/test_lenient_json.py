"""The repair of JSON changes only what msgspec cannot read."""

import pytest

from canary.drivers.lenient_json import read_json
from tests.support.stranger import ODD_VALUES


@pytest.mark.parametrize("name", ODD_VALUES)
def test_the_rest_of_a_document_stays(name):
    rest = rb'["\\ud83d \ud83d\ude22 \" [[ 1e999", 1.5e3, {"a": [12345678901234567890]}]'
    before, _, after = read_json(b"[%b,%b,%b]" % (rest, ODD_VALUES[name], rest))
    assert before == after == ['\\ud83d 😢 " [[ 1e999', 1500, {"a": [12345678901234567890]}]


def test_what_is_no_character_is_replaced():
    assert read_json(b'"a\\ud83d b\xff"') == "a\ufffd b\ufffd"


@pytest.mark.parametrize("data", [b"", rb'["\ud83d"', b"[" * 200_000, b"[NaN]", b"{}"], ids=len)
def test_what_is_broken_or_of_another_type_is_refused(data):
    with pytest.raises(ValueError, match=r"truncated|malformed|Expected"):
        read_json(data, list)
