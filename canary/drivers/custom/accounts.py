"""The HTTP steps of a description, and the logins that they give."""

import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from urllib.parse import urlencode, urlsplit
from uuid import uuid4

import httpx
import trio
from msgspec.structs import replace

from canary.config import Shard
from canary.drivers import AttachError, LoginHeld, Unauthorized, Unreachable, WrongProtocol
from canary.drivers.codes import REFUSED_BY_CHAT, http_code
from canary.drivers.custom.description import THE_SECRET, DescribedStep, Description
from canary.drivers.custom.framings.framing import Meaning, from_json_or_text, to_json
from canary.drivers.custom.logouts import Logouts
from canary.drivers.custom.messages import http_failure_text, log
from canary.drivers.custom.steps.answers import NotTaken, is_form_again, is_readable, meaning_of, taken
from canary.drivers.custom.steps.users import Users
from canary.drivers.custom.templates import (
    Values,
    fill,
    fill_text,
    fill_texts,
    fill_url,
    matches,
    placeholders,
)
from canary.drivers.custom.transcript import note_response
from canary.drivers.custom.web.calls import PageCalls
from canary.drivers.logins import LockedOut, LoginPolicy, Renewal, TooManyLogins, limit_in
from canary.drivers.net.stopwatch import login_wait
from canary.drivers.net.tracing import stage, untraced
from canary.drivers.network import Network
from canary.drivers.tokens import IssuedTokens, sign_token
from canary.drivers.web.cors import CROSS_ORIGIN
from canary.events import Canary, CanaryName, ErrorClass, ErrorCode

CHAT = "the described chat"
"""Its name in errors of the network."""

JWT_LIFE_S = 3600

OUTSIDE = "canary-outside"
"""The room of an outsider, if a login or a connection needs one."""

SENDER_SUFFIX = "-out"
"""Follows `{canary}` in the name of the account that sends, if that is a second one."""

LOGIN_NUMBER = "number of the login"
"""The key under which the placeholders of a call name its login for `Renewal`.

No description can use a name with spaces.
"""

CONTENT_TYPES = {
    "json": "application/json",
    "form": "application/x-www-form-urlencoded",
    "body": "text/plain",
}


class SubscriptionRefused(Unauthorized):
    """Raised when the chat has let a user in, and refuses it a room. So the password is right."""


class _ServerFailure(AttachError):
    """Raised when an HTTP step gets an error of the server."""


class _UnexpectedAnswer(AttachError):
    """Raised when the answer to an HTTP step does not match `expect`."""


class _IncompleteAnswer(WrongProtocol):
    """Raised when the answer to an HTTP step lacks what `take` names."""


@dataclass(slots=True)
class _Login:
    """The login of one user at one address."""

    renewal: Renewal = field(default_factory=Renewal)
    lock: trio.Lock = field(default_factory=trio.Lock)
    number: int | None = None
    """The `Renewal.number` for which the user logged in. None before the first login."""
    values: dict[str, Any] = field(default_factory=dict)
    """What the step `login` took."""
    is_used: bool = False
    """Whether the chat has opened a session with this login."""
    timeouts: int = 0
    """The attempts in a row to open a session that got no answer."""


class Accounts:
    """Logs the users of one shard in, and makes the HTTP requests of the description as them.

    A login is kept for each user and address, with its cookies, until the chat refuses it: see `refused`.
    """

    def __init__(self, shard: Shard, description: Description, network: Network) -> None:
        self.calls = PageCalls(network, CHAT)
        self.calls.ignored_cookies = description.ignored_cookies
        self.node_from, self.build_from = shard.node_from, shard.build_from
        self._shard = shard
        self._description = description
        self._network = network
        self._issued = IssuedTokens(shard, network) if shard.token_command else None
        self._users = Users(description, shard.secret)
        users = description.user, *description.accounts
        settings = users, description.login, description.connect, description.values
        self._shard_policy = LoginPolicy(shard, settings)
        self._listed_policies = {
            user: LoginPolicy(dataclasses.replace(shard, secret=secret), settings)
            for user, secret in description.accounts.items()
        }
        """The pause of a listed account ends when its own secret changes."""
        self._logins: dict[tuple[str, str], _Login] = {}
        self.logouts = Logouts(description.logout, self._log_out)
        self._registered: set[str] = set()
        self._registration_errors: dict[str, str] = {}
        """By user, until a login has shown that the user exists."""
        self._login_names_room = description.login_names_room
        self.has_second_account = description.has_second_account
        """As in the description, unless the driver has found at its start that a second account is needed."""
        self.can_expire = bool(description.login or description.jwt is not None or self._issued)
        """Whether sessions and calls present something else than the secret itself."""
        password_steps = [step for step in description.login if _has_secret(step)]
        self._login_has_password = bool(password_steps)
        self._login_shows_refusal = any(map(_shows_refusal, password_steps))
        self._connect_has_password = not self.can_expire and connects_with_secret(description)

    def continue_logins_of(self, earlier: Accounts) -> None:
        """Use the logins that were made by an earlier form of the description, if they are still valid."""
        if earlier._description.login == self._description.login and earlier._description.logout is None:
            self._logins = earlier._logins
            self.calls.share_cookies_with(earlier.calls)

    def user(self, canary: Canary) -> str:
        return self._users.name(canary.name)

    def _policy(self, canary: Canary) -> LoginPolicy:
        return self._listed_policies.get(self.user(canary), self._shard_policy)

    def sender(self, canary: Canary) -> Canary:
        """Return the canary under whose login this one sends: itself, or its second account.

        Chats treat a message to oneself in different ways. From a second account, each canary gets exactly
        one copy.
        """
        if not self.has_second_account:
            return canary
        return replace(canary, name=CanaryName(canary.name + SENDER_SUFFIX))

    async def values(self, canary: Canary) -> dict[str, Any]:
        """Return the placeholders of a canary that is logged in.

        Raises AttachError if the login fails, LoginHeld and OwnFault.
        """
        values, login = self._constants(canary), self._login(canary)
        if self._issued is not None:
            values["token"] = await self._issued.user(values["user"], may_wait=False)
        if self._description.jwt is not None:
            claims = {
                "exp": int(self._network.wall()) + JWT_LIFE_S,
                **fill(dict(self._description.jwt), with_uuid(values)),
            }
            values["token"] = sign_token(claims, self._shard.secret)
        if login.number != login.renewal.number:
            with login_wait():
                async with login.lock:
                    if login.number != login.renewal.number:
                        await self._renew(canary, login, values)
        return values | login.values | {LOGIN_NUMBER: login.number}

    async def _renew(self, canary: Canary, login: _Login, values: Values) -> None:
        await self.logouts.end_unused()
        number = login.renewal.number
        try:
            self._keep_login(canary, await self._log_in(canary, values))
        except LoginHeld, LockedOut:
            if login.number is None or not login.renewal.is_optional:
                raise
        else:
            login.number, login.is_used = number, False

    def _keep_login(self, canary: Canary, results: dict[str, Any]) -> None:
        """Replace the login of a canary by what the step `login` has taken."""
        login, constants = self._login(canary), self._constants(canary)
        if login.values:
            self.logouts.release(constants | login.values)
        login.values = results
        self.logouts.add(canary, constants | results)

    async def _log_out(self, canary: Canary, step: DescribedStep, values: Values) -> None:
        await self.attach(canary, step, values)
        await self.calls.close_idle(self.client(canary, step))

    def before(self, canary: Canary, call: str) -> None:
        """Call `Renewal.before` for the login of a canary."""
        self._login(canary).renewal.before(call)

    def refresh(self, canary: Canary) -> None:
        """Call `Renewal.refresh` for the login of a canary."""
        self._login(canary).renewal.refresh()

    def is_replaced(self, canary: Canary, values: Values) -> bool:
        """Return True if the canary has logged in again since it got these placeholders."""
        return bool(values[LOGIN_NUMBER] != self._login(canary).number)

    def accepted(self, canary: Canary, call: str) -> None:
        """Call `Renewal.accepted` for the login of a canary."""
        if self.can_expire:
            self._login(canary).renewal.accepted(call)

    async def is_login_valid(
        self, canary: Canary, call: str, values: Values, repeat: Callable[[], Awaitable[bool]]
    ) -> bool:
        """Return True if a call that was refused behind a load balancer works again with the same login.

        `repeat` makes the call, and returns whether it has worked. It is no part of the failure's trace.
        """
        may_be_valid = partial(self._login(canary).renewal.may_be_valid, call, values[LOGIN_NUMBER])
        if not canary.is_balanced or not may_be_valid():
            return False
        with untraced():
            has_worked = await repeat()
        return has_worked and may_be_valid()  # a login of another task may have replaced the cookies

    def refused(self, canary: Canary, call: str, values: Values, *, hides_failure: bool = False) -> bool:
        """Return True if a call with these placeholders may have failed because its login has expired.

        `Renewal.refused` does the same.
        The next call of `values` then gives a new login.
        """
        if not self.can_expire:
            return False
        renewal = self._login(canary).renewal
        number_before = renewal.number
        may_have_expired = renewal.refused(call, values[LOGIN_NUMBER], hides_failure=hides_failure)
        if self._issued is not None and renewal.number != number_before:
            self._issued.renew(values["token"])
        return may_have_expired

    async def renew_refused(self, canary: Canary, call: str, values: Values, *, hides_failure: bool) -> bool:
        """Return True if `refused` does, and the chat gives a new login. Raises LoginHeld and OwnFault."""
        if not self.refused(canary, call, values, hides_failure=hides_failure):
            return False
        try:
            await self.values(canary)
        except AttachError:
            return False
        return True

    @asynccontextmanager
    async def opening_session(self, canary: Canary) -> AsyncIterator[None]:
        """Apply the login policy to a block that opens a session."""
        user = self.user(canary)
        if self._connect_has_password:
            async with self._policy(canary).password(user, canary.url, _is_wrong_password):
                with self._after_registration(user):
                    yield
        else:
            with self._policy(canary).token(user, canary.url):
                yield

    def session_opened(self, canary: Canary) -> None:
        """Record that the chat has accepted the login of a canary for a session."""
        login = self._login(canary)
        if self._is_unproven(login):
            self._policy(canary).record_success(self.user(canary), self._login_url(canary))
        login.is_used, login.timeouts = True, 0
        self.accepted(canary, "connect")

    def session_refused(self, canary: Canary, values: Values, error: AttachError) -> bool:
        """Record that no session could be opened with these placeholders.

        Return True if a new login may help.
        """
        login = self._login(canary)
        if self._is_unproven(login) and _is_wrong_password(error):
            self._policy(canary).record_refusal(self.user(canary), self._login_url(canary), error)
            login.number = None
            return False
        return self.refused(canary, "connect", values)

    def require_unrefused_password(self, canary: Canary) -> None:
        self._policy(canary).require_unrefused("check the secret, the user and the table `login`")

    def session_unanswered(self, canary: Canary) -> None:
        self._login(canary).timeouts += 1

    async def try_login_after_timeouts(self, canary: Canary) -> None:
        """Try a new login after 2, 4, 8 ... timeouts in a row, because a chat may ignore an expired one.

        The present login stays in use meanwhile, and also if there is no new one.
        """
        timeouts = self._login(canary).timeouts
        if timeouts > 1 and timeouts.bit_count() == 1:
            with login_wait(), suppress(AttachError, LoginHeld):
                await self.try_login(canary)

    def _is_unproven(self, login: _Login) -> bool:
        # A form may answer a wrong password like the right one. The first session then shows which it was.
        is_new = login.number is not None and not login.is_used
        return is_new and self._login_has_password and not self._login_shows_refusal

    def needs_session_as_proof(self, canary: Canary) -> bool:
        """Return True if only a session can show whether the chat has accepted the last login."""
        return self._is_unproven(self._login(canary))

    def keep_apart(self, canary: Canary) -> None:
        """Call `LoginPolicy.keep_apart` for the account of a canary."""
        self._policy(canary).keep_apart(self.user(canary))

    def was_refused(self, canary: Canary) -> bool:
        return self._policy(canary).was_refused(self.user(canary))

    async def try_login(self, canary: Canary) -> None:
        """Run the step `login`, and keep what it takes in place of the earlier login. Raises as `values`."""
        self._keep_login(canary, await self._log_in(canary, await self.values(canary)))
        self._login(canary).is_used = False

    async def register(
        self, canary: Canary, send_frames: Callable[[Canary, Values], Awaitable[None]]
    ) -> None:
        """Run the step `register`, once for each user, with `send_frames` if it has frames.

        Raises AttachError, LoginHeld and OwnFault. Without `exists`, a failure is followed by the login,
        because chats answer in many ways if the user exists.
        """
        values = self._constants(canary)
        user = values["user"]
        if user in self._registered:
            return
        has_frames = any(not step.method for step in self._description.register)
        try:
            with self._policy(canary).limited("registration", canary.url):
                if has_frames:
                    await send_frames(canary, values)
                else:
                    for step in self._description.register:
                        values |= await self.attach(canary, step, values)
        except Unreachable, TooManyLogins:
            raise
        except AttachError as error:
            if isinstance(error, Unauthorized) and self._description.register[-1].exists is not None:
                raise
            self._registration_errors[user] = str(error)
            # After a failure of the server the registration must be repeated, unless the user exists.
            if isinstance(error, _ServerFailure) or (has_frames and not isinstance(error, Unauthorized)):
                if not self._description.login:
                    raise
                await self.values(canary)
        self._registered.add(user)

    async def attach(self, canary: Canary, step: DescribedStep, values: Values) -> dict[str, Any]:
        """Run an HTTP step that prepares a session, and return what it takes.

        Raises AttachError and OwnFault.
        """
        values = with_uuid(values)
        client, request = self.request(canary, step, values)
        response = await self.calls.attach(client, request, returns_redirects=True)  # a form answers with one
        document, status = self.read(canary, response, values), response.status_code

        def text(problem: str) -> str:
            return self.failure_text(step, problem, response, values)

        if step.exists is not None and matches(step.exists, document, values):
            return {}
        if status in (404, 405):
            raise WrongProtocol(text("has no such address"), code=http_code(status))
        meaning = meaning_of_http(step, document, values)
        if status >= 500 or status in (408, 429) or meaning is Meaning.FAILURE:
            raise limit_in(status, response.headers, text("failed")) or _ServerFailure(
                text("failed"), code=http_code(status) or REFUSED_BY_CHAT
            )
        if status >= 400 or meaning is Meaning.REFUSAL:
            raise refusal_of(step, text("was refused") + self.withheld_cookies(canary, request), status)
        if step.name == "login" and step.expect is None and is_form_again(step, response, document):
            raise refusal_of(step, text("was answered with the form again"))
        if step.expect is not None and not matches(step.expect, document, values):
            raise (_UnexpectedAnswer if is_readable(document) else AttachError)(text("got another answer"))
        try:
            return taken(step.take, document, response.headers, optional=self._description.values)
        except NotTaken as missing:
            raise (_IncompleteAnswer if is_readable(document) else WrongProtocol)(
                text(str(missing))
            ) from None

    def request(self, canary: Canary, step: DescribedStep, values: Values) -> tuple[Canary, httpx.Request]:
        """Return the request of an HTTP step, and the client that `calls` must use for it.

        Raises InvalidRequest.
        """
        client = self.client(canary, step)
        path = fill_url(step.url, values).removeprefix(client.url)
        body = _body(step, values).encode()
        whole_path = urlsplit(client.url + path).path
        if signed := self._description.framing.sign(
            step.method, whole_path, body, values, self._network.wall()
        ):
            path += f"{'&' if '?' in path else '?'}{urlencode(signed)}"
        headers = {"Content-Type": CONTENT_TYPES[step.encoding]} if step.encoding else {}
        headers |= {name: fill_text(value, values) for name, value in step.headers.items()}
        log(
            canary.name,
            ">",
            f"{step.method} {client.url}{path} {body.decode()}",
            values,
            self._description.private,
        )
        request = self.calls.request(client, step.method, path, headers=headers, body=body)
        if rules := self._description.cross_origin(step, request, headers):
            rules.apply_to(request)
        return client, request

    async def connect_ahead(self, canary: Canary, step: DescribedStep, needed_at: float) -> None:
        await self.calls.connect_ahead(self.client(canary, step), needed_at)

    async def close_idle(self, canary: Canary) -> None:
        """Close the idle HTTP connections of a canary's accounts at its address."""
        for account in (canary, self.sender(canary)):
            await self.calls.close_idle(self.client(account))

    def read(self, canary: Canary, response: httpx.Response, values: Values) -> Any:
        """Return the body of an answer as a JSON document, or as text."""
        log(canary.name, "<", _answer_text(response), values, self._description.private)
        note_response(response)
        return from_json_or_text(response.content)

    def failure_text(
        self, step: DescribedStep, problem: str, response: httpx.Response, values: Values
    ) -> str:
        return http_failure_text(
            step, problem, response.status_code, response.content, values, self._description.private
        )

    def handshake(self, canary: Canary, path: str) -> httpx.Request:
        """Return a request to this path of the canary's node, with the cookies that it gets."""
        return self.calls.request(self.client(canary), "GET", path)

    def withheld_cookies(self, canary: Canary, request: httpx.Request) -> str:
        """Return the end of an error message if the login has set cookies and the request has none.

        Otherwise it is empty.
        """
        names = self.calls.cookie_names(self.client(canary))
        if not names or "cookie" in request.headers:
            return ""
        listed = ", ".join(sorted(names)[:3])
        if (rules := request.extensions.get(CROSS_ORIGIN)) and not rules.has_credentials:
            return f"; the cookie {listed} was not sent to another origin; write `connect.credentials = true`"
        return (
            f"; the cookie {listed} was not sent, because its `Secure`, "
            "`Domain` or `Path` excludes this address"
        )

    async def _log_in(self, canary: Canary, values: Values) -> dict[str, Any]:
        if not self._description.login:
            return {}
        user, url = self.user(canary), self._login_url(canary)
        if not self._login_has_password:
            with self._policy(canary).limited("login", url, user):
                return await self._run_login_steps(canary, values)
        async with self._policy(canary).password(user, url, _is_wrong_password, self._login_shows_refusal):
            return await self._run_login_steps(canary, values)

    async def _run_login_steps(self, canary: Canary, values: Values) -> dict[str, Any]:
        results: dict[str, Any] = {}
        with self._after_registration(values["user"]), stage("login"):
            for step in self._description.login:
                results |= await self.attach(canary, step, {**values, **results})
        return results

    @contextmanager
    def _after_registration(self, user: str) -> Iterator[None]:
        """Add the error of a user's registration to the refusal of the login in the block."""
        try:
            yield
        except Unauthorized as refusal:
            if _is_wrong_password(refusal) and (registration := self._registration_errors.get(user)):
                refusal.args = (f"{refusal}. Before that, {registration}",)
            raise
        self._registration_errors.pop(user, None)

    def _login_url(self, canary: Canary) -> str:
        """Return the address that logs a canary in.

        It is the same for all nodes if the description names a whole URL.
        """
        return self.client(canary, self._description.login[-1]).url

    def _login(self, canary: Canary) -> _Login:
        key = self._key(canary)
        if key not in self._logins:
            self._logins[key] = _Login()
        return self._logins[key]

    def _constants(self, canary: Canary) -> dict[str, Any]:
        secret, given = self._users.secret(canary.name).reveal(), self._description.values
        values = {name: secret if value == THE_SECRET else value for name, value in given.items()}
        values |= {"user": self.user(canary), "secret": secret}
        if self._login_names_room:
            values["room"] = self._description.room_of(self._shard.channels[0]) if canary.member else OUTSIDE
        return values

    def _key(self, canary: Canary) -> tuple[str, str]:
        return self.user(canary), canary.url

    def client(self, canary: Canary, step: DescribedStep | None = None) -> Canary:
        """Return the canary under which `calls` makes the requests of this one."""
        # `Calls` keeps cookies by name, and canaries that share a login must share its cookies.
        name, url = " at ".join(self._key(canary)), canary.url
        if step is not None and step.name == "logout":
            name += ", logout"  # the cookies may be those of a newer login
        if step is not None and not step.url.startswith("/"):
            scheme, _, host = step.url.split("/")[:3]
            url = f"{scheme}//{host}"
        return replace(canary, name=name, url=url)


def meaning_of_http(step: DescribedStep, document: Any, values: Values) -> Meaning:
    """Return whether the body of an answer reports an error.

    It does so by `refused`, or in a usual form that `expect` does not match.
    """
    if step.refused is not None and matches(step.refused, document, values):
        return Meaning.REFUSAL
    if step.expect is not None and not step.opens_session:
        return Meaning.ANSWER  # `expect` decides
    is_expected = step.expect is not None and matches(step.expect, document, values)
    return meaning_of(document, values) if isinstance(document, dict) and not is_expected else Meaning.ANSWER


def refusal_of(step: DescribedStep, reason: str, status: int = 0) -> Unauthorized:
    """Return the error for a step before the first heartbeat that the chat has refused."""
    kind = SubscriptionRefused if step.name in ("room_list", "create", "subscribe") else Unauthorized
    error_class = ErrorClass.REFUSED_BY_CHAT if kind is SubscriptionRefused else ErrorClass.LOGIN
    code = ErrorCode(error_class, status if status >= 400 else 0)
    remedy = step.remedy or f"check the secret, the user and the table `{step.name}`"
    return kind(reason, remedy, code=code)


def _is_wrong_password(error: AttachError) -> bool:
    # Many chats answer a wrong password with status 200, and an error or the form in place of the token.
    is_refusal = isinstance(error, Unauthorized | _UnexpectedAnswer | _IncompleteAnswer)
    return is_refusal and not isinstance(error, SubscriptionRefused)


def _has_secret(step: DescribedStep) -> bool:
    return "secret" in placeholders([step.url, step.body, step.frame, dict(step.headers)])


def connects_with_secret(description: Description) -> bool:
    connect = description.connect
    names = placeholders([connect.path, dict(connect.query), dict(connect.headers), connect.auth])
    return "secret" in names or any(map(_has_secret, connect.hello))


def _shows_refusal(step: DescribedStep) -> bool:
    """Return whether the description can distinguish the answers to a wrong and the right password.

    The status alone does not count.
    """
    takes_token = any(not source.startswith("cookie:") for source in step.take.values())
    return takes_token or step.expect is not None or step.refused is not None


def with_uuid(values: Values) -> dict[str, Any]:
    return {**values, "uuid": str(uuid4())}


def _body(step: DescribedStep, values: Values) -> str:
    match step.encoding:
        case "json":
            return to_json(fill(step.body, values))
        case "form":
            return urlencode(fill_texts(step.body, values))
        case "body":
            return fill_text(step.body, values)
    return ""


def _answer_text(response: httpx.Response) -> bytes:
    return b"HTTP %d %s" % (response.status_code, response.content)
