"""The errors and the values in answers."""

import httpx
import pytest

from canary.drivers.custom.framings.framing import Meaning
from canary.drivers.custom.steps.answers import NotTaken, is_readable, meaning_of, taken

VALUES = {"user": "failed-node", "room": "errors", "text": "heartbeat 1 of invalid"}


@pytest.mark.parametrize(
    ("meaning", "answers"),
    [
        (Meaning.ANSWER, [None, [], "ok", "6ad1", 7, [None, {"error": "x"}], {"error": None}, {"code": 404}]),
        (Meaning.ANSWER, ["failed-node joined errors", "heartbeat 1 of invalid", {"errors": []}]),
        (Meaning.REFUSAL, ["Name is taken.", ["TypeError", None], {"error": "x"}, {"ok": False}]),
        (Meaning.REFUSAL, [{"status": "ERROR"}, {"name": "BadRequest", "message": "", "code": 400}]),
        (Meaning.FAILURE, [{"message": "", "code": 500}, {"error": {"message": "", "status": 503}}]),
    ],
)
def test_the_usual_forms_of_an_error_are_recognised(meaning, answers):
    assert [meaning_of(answer, VALUES) for answer in answers] == [meaning] * len(answers)


def test_only_an_answer_of_the_application_can_show_a_wrong_password():
    assert all(map(is_readable, [{}, "wrong password\n", "<html><FORM>", ""]))
    assert not any(map(is_readable, [None, '{"tok', "<h1>502 Bad Gateway</h1>", "\0\ufffd"]))


def test_values_are_taken_from_a_page():
    page = '<meta content="m" name="csrf-token"><input data-name="a" id=b value="&lt;"><script>id = "17";'
    take = {"meta": "html:csrf-token", "input": "html:b", "script": 'text:id = "*"'}
    assert taken(take, page, httpx.Headers()) == {"meta": "m", "input": "<", "script": "17"}
    for source in ("html:a", "text:id = *!", "location:/*"):
        with pytest.raises(NotTaken):
            taken({"value": source}, page, httpx.Headers())
