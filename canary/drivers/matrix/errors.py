"""Error answers of a Matrix homeserver.

It has their codes, rate limits, and the errors of `canary.drivers` that they become.
"""

from collections.abc import Mapping

import httpx
import msgspec

from canary.backoff import retry_after_s
from canary.config import Shard
from canary.drivers import AttachError, LookFailed, Unauthorized, WrongProtocol
from canary.drivers.calls import JUNK
from canary.drivers.codes import http_code
from canary.drivers.lenient_json import read_json
from canary.drivers.logins import TooManyLogins, limit_in
from canary.drivers.text import unknown_error_text
from canary.events import ErrorClass, ErrorCode

CHAT = "Matrix"

WAIT_MIN_S, WAIT_MAX_S = 0.5, 60.0
"""The shortest and the longest wait after a rate limit.

An answer may ask for no wait at all, or for hours.
"""

TOKEN_REFUSED = ("M_UNKNOWN_TOKEN", "M_MISSING_TOKEN")

LIMITED_CALLS = {
    "/login": "rc_login",
    "/join/": "rc_joins` or `rc_joins_per_room",
    "/invite": "rc_invites",
    "/createRoom": "rc_room_creation",
    "/send/": "rc_message",
}
"""Part of a path -> the setting of Synapse that limits this call."""

REMEDIES = {
    "M_FORBIDDEN": (
        "check that the secret of shard `{shard}` is the homeserver's `registration_shared_secret`"
    ),
    "M_USER_IN_USE": (
        "the user was created with another secret than that of shard `{shard}`; restore that secret, "
        "or rename the region, which is part of the user's name"
    ),
    "M_USER_DEACTIVATED": "this user was deactivated on the homeserver; activate it again",
}
"""Matrix error code of a rejected login or registration -> what the operator must do."""


class RateLimited(LookFailed):
    """Raised when the homeserver rejects a request because there were too many.

    `again_s`: seconds to wait.
    """

    def __init__(self, reason: str, again_s: float) -> None:
        super().__init__(reason, code=http_code(429))
        self.again_s = again_s


class MatrixErrorResponse(msgspec.Struct):
    """An error answer of the Matrix API. `errcode` is empty if it does not come from a homeserver."""

    errcode: str = ""
    error: str = ""
    retry_after_ms: float | None = None
    status: int = 0
    limit: str = ""
    """The setting of Synapse that limits this call. Empty if there is none, or if no limit was exceeded."""

    @property
    def code(self) -> str:
        return self.errcode[:80]

    @property
    def is_rate_limit(self) -> bool:
        return self.status == 429

    @property
    def again_s(self) -> float:
        """Return how many seconds to wait after a rate limit was exceeded: from 0.5 to 60."""
        return min(max(self.asked_s, WAIT_MIN_S), WAIT_MAX_S)

    @property
    def asked_s(self) -> float:
        """Return the wait that the answer asks for, or 0."""
        return max(self.retry_after_ms or 0.0, 0.0) / 1000

    @property
    def text(self) -> str:
        again = f"; again in {self.asked_s:.1f} s" if self.asked_s > 0 else ""
        limit = f"; the limit is `{self.limit}` of Synapse" if self.limit else ""
        return f"HTTP {self.status}{self.code and ', '}{self.code}: {self.error[:200]}{again}{limit}"


def problem_of(response: httpx.Response) -> MatrixErrorResponse:
    """Return the status, error code and text of an error answer, also if it is not from a homeserver."""
    try:
        problem = read_json(response.content, MatrixErrorResponse)
    except JUNK:
        problem = MatrixErrorResponse(error=unknown_error_text(response.content))
    problem.status, problem.limit = response.status_code, ""
    if problem.is_rate_limit:
        if problem.retry_after_ms is None:  # deprecated since version 1.10 of the specification
            problem.retry_after_ms = 1000 * retry_after_s(response.headers.get("Retry-After", ""))
        path = response.request.url.path if problem.errcode else ""
        problem.limit = next((limit for part, limit in LIMITED_CALLS.items() if part in path), "")
    return problem


def is_token_refused(response: httpx.Response) -> bool:
    """Return whether the homeserver refused a call because its access token is not valid.

    Such a call had no effect, so it can be repeated with a new token.
    """
    return response.status_code == 401 and problem_of(response).errcode in TOKEN_REFUSED


def decode_success[T](
    response: httpx.Response, kind: type[T], shard: Shard, remedies: Mapping[str, str] | None = None
) -> T:
    """Return the JSON body of a successful answer, decoded as `kind`.

    `remedies` maps Matrix error codes to what the operator must do; the shard's name replaces `{shard}` in
    them. Raises Unauthorized, with the remedy, for an error with such a code; WrongProtocol if the answer
    does not come from a homeserver or is not of type `kind`; TooManyLogins for a rate limit; and AttachError
    for any other error.
    """
    where = str(response.request.url.copy_with(query=None))
    if response.is_success:
        try:
            return read_json(response.content, kind)
        except JUNK:
            raise WrongProtocol(f"{where} answers, but does not speak Matrix's protocol") from None
    problem, remedies = problem_of(response), remedies or {}
    code = problem.code
    if code not in remedies and problem.status == 403:
        code = "M_FORBIDDEN"  # a wrong secret is M_UNKNOWN
    if code in remedies:
        raise Unauthorized(
            f"{where} refused the test client: {problem.text}",
            remedies[code].format(shard=shard.name),
            code=ErrorCode(ErrorClass.LOGIN, problem.status),
        )
    if not problem.code and response.status_code < 500 and not problem.is_rate_limit:
        raise WrongProtocol(
            f"{where} does not speak Matrix's protocol: HTTP {response.status_code}",
            code=http_code(problem.status),
        )
    reason = f"{where} refused the test client: {problem.text}"
    if problem.is_rate_limit:
        raise TooManyLogins(reason, problem.asked_s, code=http_code(problem.status))
    raise limit_in(problem.status, response.headers, reason) or AttachError(
        reason, code=http_code(problem.status)
    )
