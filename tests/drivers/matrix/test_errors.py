import httpx
import pytest

from canary.drivers import AttachError, Unauthorized, WrongProtocol
from canary.drivers.logins import TooManyLogins
from canary.drivers.matrix.errors import REMEDIES, decode_success, is_token_refused, problem_of
from tests.drivers.conftest import SHARD


def answer(status: int, path: str = "/_matrix/client/v3/login", **more) -> httpx.Response:
    request = httpx.Request("POST", f"http://chat{path}")
    return httpx.Response(status, request=request, **more)


@pytest.mark.parametrize(
    ("more", "again_s"),
    [
        (
            {
                "json": {"errcode": "M_LIMIT_EXCEEDED", "retry_after_ms": 2500},
                "headers": {"Retry-After": "3"},
            },
            2.5,
        ),
        ({"json": {"errcode": "M_LIMIT_EXCEEDED"}, "headers": {"Retry-After": "3"}}, 3.0),
        ({"content": b"slow down", "headers": {"Retry-After": "3"}}, 3.0),
        ({"headers": {"Retry-After": "Fri, 31 Dec 9999 23:59:59 GMT"}}, 60.0),
        ({"headers": {"Retry-After": "soon"}}, 0.5),
        ({}, 0.5),
        ({"json": {"errcode": "M_LIMIT_EXCEEDED", "retry_after_ms": -5}}, 0.5),
    ],
)
def test_the_wait_after_a_rate_limit_is_the_one_that_the_answer_names_within_bounds(more, again_s):
    assert problem_of(answer(429, **more)).again_s == again_s


@pytest.mark.parametrize(
    ("path", "limit"),
    [
        ("/_matrix/client/v3/login", "rc_login"),
        ("/_matrix/client/v3/createRoom", "rc_room_creation"),
        ("/_matrix/client/v3/join/!r", "rc_joins` or `rc_joins_per_room"),
        ("/_matrix/client/v3/rooms/!r/send/m.room.message/1", "rc_message"),
        ("/_matrix/client/v3/sync", ""),
    ],
)
def test_a_rate_limit_is_named_as_in_the_configuration_of_synapse(path, limit):
    assert problem_of(answer(429, path, json={"errcode": "M_LIMIT_EXCEEDED"})).limit == limit


def test_the_limit_of_a_proxy_is_not_called_one_of_synapse():
    assert problem_of(answer(429, content=b"slow down")).limit == ""


@pytest.mark.parametrize(
    ("response", "kind"),
    [
        (answer(200, content=b"<html>"), WrongProtocol),
        (answer(404, content=b"<html>"), WrongProtocol),
        (answer(400, json={"errcode": "M_BAD_JSON"}), AttachError),
        (answer(429, content=b"slow down"), TooManyLogins),
        (answer(500, content=b"<html>"), AttachError),
        (answer(502, content=b"<html>"), AttachError),
        (answer(403, json={"errcode": "M_UNKNOWN"}), Unauthorized),
        (answer(400, json={"errcode": "M_USER_IN_USE"}), Unauthorized),
    ],
)
def test_an_error_answer_is_permanent_only_if_a_retry_cannot_help(response, kind):
    with pytest.raises(AttachError) as raised:
        decode_success(response, dict, SHARD, REMEDIES)
    assert type(raised.value) is kind


def test_a_refusal_has_the_remedy_of_its_code_and_otherwise_that_of_a_wrong_secret():
    for code, remedy in (("M_USER_DEACTIVATED", "activate it again"), ("M_UNKNOWN", "check that the secret")):
        with pytest.raises(Unauthorized, match=remedy):
            decode_success(answer(403, json={"errcode": code}), dict, SHARD, REMEDIES)


@pytest.mark.parametrize(
    ("status", "code", "expected"),
    [
        (401, "M_UNKNOWN_TOKEN", True),
        (401, "M_MISSING_TOKEN", True),
        (401, "M_UNAUTHORIZED", False),
        (403, "M_UNKNOWN_TOKEN", False),
    ],
)
def test_only_two_errors_show_that_a_new_token_is_needed(status, code, expected):
    assert is_token_refused(answer(status, json={"errcode": code})) is expected


def test_an_answer_cannot_change_its_status_or_name_a_limit():
    problem = problem_of(answer(403, json={"errcode": "M_FORBIDDEN", "status": 200, "limit": "rc_login"}))
    assert (problem.status, problem.limit) == (403, "")
