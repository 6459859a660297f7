"""Runs the steps that send something over an open session: those of `send`, and those of `events`."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any
from uuid import uuid4

import httpx
import trio

from canary.backoff import names_rate_limit, retry_after_s
from canary.drivers import (
    Accepted,
    DriverError,
    LoginExpired,
    SenderRefused,
    SendRefused,
    SendUnanswered,
)
from canary.drivers.calls import CALL_S, STREAM_TO, Redirected
from canary.drivers.codes import REFUSED_BY_CHAT, TIMEOUT, CodedError, http_code
from canary.drivers.custom.accounts import Accounts, meaning_of_http, with_uuid
from canary.drivers.custom.awaited import Awaited
from canary.drivers.custom.connections import Connection, Room
from canary.drivers.custom.description import PUBLIC, DescribedStep, Description
from canary.drivers.custom.framings.framing import Meaning, OutgoingFrame
from canary.drivers.custom.quoting import as_text
from canary.drivers.custom.session import MARK, CustomSession
from canary.drivers.custom.steps.answers import NotTaken, taken
from canary.drivers.custom.steps.deliveries import StepDeliveries
from canary.drivers.custom.templates import Values, fill, matches
from canary.drivers.logins.refusals import RefusingNodes, names_expiry
from canary.drivers.node_names import answered_by, named_build, named_node
from canary.events import UNKNOWN, Canary, HeartbeatId

ANSWER_S = CALL_S - 0.1
"""The time for a send. It ends just before that of `sending`, whose error would not describe the step."""
COMPLAINT_S = 2.0
"""The time for a send after which the chat has sent an error that is tied to a request."""

Result = tuple[Accepted, Values]
"""The acknowledgement of a step, and its placeholders with those that it took."""


@dataclass(frozen=True, slots=True)
class RefusedFrame:
    """A frame that the chat has answered in a way that an expired login can cause."""

    session: CustomSession
    step: str
    room: Room
    login: Values
    answer: str
    """Never show this text."""
    is_expiry: bool
    """Whether the answer states that the login has expired."""

    @property
    def node(self) -> str:
        return self.session.sending_node(self.room)


@dataclass(frozen=True, slots=True)
class Submission:
    """A step that sends something to a room, and how the chat acknowledges it."""

    step: DescribedStep
    room: Room
    values: Values
    """The placeholders that only this submission has, such as `text`."""
    ack: str
    """As `Description.ack`. Empty: nothing is awaited."""
    echo: str = ""
    """The id of the heartbeat, or the mark, in the text."""
    announce: Callable[[Values], None] | None = None
    """Called with all placeholders, just before the step runs."""
    on_refused: Callable[[RefusedFrame], None] = lambda _: None
    stream_to: Callable[[httpx.Response], None] | None = None
    """For a request: as `STREAM_TO`."""


class _RefusedAndRenewed(SenderRefused):
    """Raised when a step was refused, and the login was renewed because it may have expired."""


class _Suspicious(CodedError):
    """Raised when the answer to a submission is a failure that an expired login can cause.

    `failure` is the error if the login is not the cause, and `login` has the placeholders of the login that
    was used. `answer` is the body or the frame, and `node` the one that has answered an HTTP request.
    """

    def __init__(
        self,
        failure: SendRefused | SendUnanswered,
        login: Values,
        status: int = 0,
        answer: Any = "",
        node: str = "",
    ) -> None:
        super().__init__()
        self.error_code = http_code(status) or failure.code or REFUSED_BY_CHAT
        self.failure = failure
        self.login, self.answer, self.node = login, answer, node


@contextmanager
def _answered_by(node: str, build: str) -> Iterator[None]:
    """As `answered_by`, also for the error inside `_Suspicious`."""
    try:
        with answered_by(node, build):
            yield
    except _Suspicious as suspicious:
        suspicious.failure.node, suspicious.failure.build = node, build
        raise


@dataclass(slots=True)
class _Conversation:
    """What the steps with `once` took for the messages of one canary to one room or person."""

    recipient: Values
    taken: Values
    is_doubtful: bool = False
    """Whether a message was refused since. The steps then run again."""


def recipient_of(description: Description, session: CustomSession) -> dict[str, Any]:
    """Return the placeholders that address a message to the user of a session.

    Empty if messages go to a room.
    """
    values = session.connections[0].framing.values
    return {f"to_{name}": values[name] for name in description.of_recipient}


class StepSender:
    """Its methods raise as `Driver.send` does. None of them repeats a step.

    `build_at` returns the build of a node if a session on it shows that, or else an empty text.
    """

    def __init__(
        self,
        description: Description,
        accounts: Accounts,
        deliveries: StepDeliveries,
        build_at: Callable[[str], str],
    ) -> None:
        self._build_at = build_at
        self._description = description
        self._accounts = accounts
        self._deliveries = deliveries
        self._conversations: dict[tuple[str, Room, str], _Conversation] = {}
        """By the name of the sender, the room and the recipient's user."""
        self._refusing = defaultdict[tuple[str, str], RefusingNodes](RefusingNodes)
        """By the names of the sender and of the HTTP step."""

    def taken_once(self, canary: Canary, room: Room) -> Values:
        """Return what the steps with `once` took for messages that a canary sends to itself or to a room."""
        user = self._accounts.user(canary) if self._description.of_recipient else ""
        conversation = self._conversations.get((canary.name, room, user))
        return conversation.taken if conversation else {}

    async def submit(self, session: CustomSession, submission: Submission) -> Result:
        """Run one step."""
        try:
            result = await self._run(session, submission)
        except _Suspicious as suspicious:
            raise await self._renew_or_blame(session, submission, suspicious) from None
        self._accounts.accepted(self._accounts.sender(session.canary), submission.step.name)
        return result

    async def send_text(self, session: CustomSession, last: Submission, others: Sequence[Values]) -> Result:
        """Run all steps of `send`, of which `last` is the last one.

        If messages go to a person, one copy goes to the session's own user, and one to each of `others`.
        """
        own = recipient_of(self._description, session)
        if not others:
            return await self._send_copy(session, last, own, self.submit)
        results: list[Result] = []
        errors: list[DriverError] = []

        async def send_to(recipient: Values, submission: Submission) -> None:
            try:
                results.append(await self._send_copy(session, submission, recipient, self.submit))
            except DriverError as error:
                errors.append(error)

        async with trio.open_nursery() as copies:
            copies.start_soon(send_to, own, last)
            for recipient in others:  # only the own copy returns as an echo
                copies.start_soon(send_to, recipient, replace(last, ack="") if last.ack == "echo" else last)
        if errors:
            raise _error_of_copies(errors, is_partly_sent=bool(results))
        return results[-1]

    async def post_mark(self, session: CustomSession, room: Room, mark: str) -> None:
        """Send a text without waiting for its acknowledgement, while the session opens.

        Raises as `Driver.send`, and AttachError if the login fails.
        """
        last = Submission(self._description.send, room, {"text": mark}, ack="")
        try:
            await self._send_copy(session, last, recipient_of(self._description, session), self._run)
        except _Suspicious as suspicious:
            raise suspicious.failure from None

    async def can_send(self, session: CustomSession, room: Room) -> bool:
        """Return whether the chat accepts a text that is no heartbeat."""
        mark = f"{MARK}{uuid4().hex}"
        last = Submission(self._description.send, room, {"text": mark}, self._description.ack, mark)
        try:
            await self._send_copy(session, last, recipient_of(self._description, session), self._run)
        except _Suspicious, DriverError:
            return False
        return True

    async def _send_copy(
        self,
        session: CustomSession,
        last: Submission,
        recipient: Values,
        run: Callable[[CustomSession, Submission], Awaitable[Result]],
    ) -> Result:
        key = session.canary.name, last.room, recipient.get("to_user", "")
        conversation = self._conversations.get(key)
        if conversation is not None and (conversation.is_doubtful or conversation.recipient != recipient):
            conversation = None
        known = dict(conversation.taken) if conversation else {}
        sent_at, has_sent_text = trio.current_time(), False
        try:
            for step in self._description.send_steps:
                if step.once and conversation is not None:
                    continue
                is_last, has_text = step is self._description.send, "text" in step.placeholders
                submission = replace(last, values={**last.values, **recipient, **known})
                if not is_last:
                    ack = "reply" if step.is_awaited else ""
                    submission = replace(submission, step=step, ack=ack, echo="", announce=None)
                accepted, values = await run(session, submission)
                has_sent_text = has_sent_text or has_text
                known |= {name: values[name] for name in (*step.take, "uuid") if name in values}
                if step.once and step.take.keys() <= values.keys():
                    self._conversations[key] = _Conversation(
                        recipient, {name: known[name] for name in known.keys() - {"uuid"}}
                    )
                if not is_last:
                    require_taken(step, values)
        except SendRefused as error:
            if key in self._conversations:
                self._conversations[key].is_doubtful = True
            if has_sent_text and not isinstance(error, SenderRefused):
                raise SendUnanswered(str(error)) from error
            raise
        if self._description.receive_id:
            self._add_id(known, HeartbeatId(last.echo), sent_at)
        return accepted, values

    def _add_id(self, taken_values: Values, heartbeat: HeartbeatId, sent_at: float) -> None:
        if "target" not in taken_values:
            raise SendUnanswered("step `send` got an answer without the id that `take.target` names")
        self._deliveries.ids.add_sent(str(taken_values["target"]), heartbeat, sent_at)

    async def _run(self, session: CustomSession, submission: Submission) -> Result:
        step, sent_at = submission.step, trio.current_time()
        connection, request, values = prepared(session, submission)
        if submission.announce is not None:
            submission.announce(values)
        if submission.ack == "echo":
            awaited = Awaited(connection, step, values, echo=submission.echo)
        else:
            awaited = Awaited(connection, step, values, key=request.key)
        awaited.is_delivered = lambda: submission.echo in self._deliveries.forms
        with session.awaiting(awaited):
            if step.method:
                result = await self._post(session, submission, values)
                if not awaited.echo:
                    return result
                values |= result[1]
            session.post(connection, request)
            if not submission.ack:
                return Accepted(trio.current_time(), *session.identity_of(connection, values)), values
            patience = self._deliveries.patience
            with _answered_by(*session.identity_of(connection, values)):
                waited_s = await _wait_for_answer(session, awaited, sent_at, patience.wait_s)
                if awaited.may_be_refused:
                    patience.add_refused(submission.echo, sent_at)
                awaited.stop_waiting()
                result = _acknowledgement(session, awaited, waited_s)
            patience.add_confirmed(awaited.at - sent_at)
            return result

    async def _renew_or_blame(
        self, session: CustomSession, submission: Submission, suspicious: _Suspicious
    ) -> DriverError:
        """Return the error of a submission. Renew the login of an HTTP step if it may have expired."""
        canary, failure = self._accounts.sender(session.canary), suspicious.failure
        if names_rate_limit(str(failure)):
            return SenderRefused(str(failure)) if isinstance(failure, SendRefused) else failure
        step, login, answer = submission.step, suspicious.login, as_text(suspicious.answer)
        pattern = self._description.ping.expired
        is_expiry = names_expiry(answer) or (pattern is not None and matches(pattern, suspicious.answer))
        if not step.method:
            submission.on_refused(RefusedFrame(session, step.name, submission.room, login, answer, is_expiry))
            return failure
        if not is_expiry and self._refusing[canary.name, step.name].blames(suspicious.node, answer):
            return failure
        # Behind a load balancer, a 401 may be that of one faulty node.
        is_about_login = suspicious.error_code == http_code(401) and (is_expiry or not canary.is_balanced)
        if await self._accounts.renew_refused(canary, step.name, login, hides_failure=not is_about_login):
            return excused_by_expiry(failure)
        return failure

    async def _post(self, session: CustomSession, submission: Submission, of_message: Values) -> Result:
        """Run a step that is an HTTP request, once. Raises _Suspicious, and as `Driver.send`."""
        step = submission.step
        accounts, canary = self._accounts, self._accounts.sender(session.canary)
        accounts.before(canary, step.name)
        login = await accounts.values(canary)
        values = {**of_message, **login}
        client, request = accounts.request(canary, step, values)
        request.extensions[STREAM_TO] = submission.stream_to
        try:
            response, at = await accounts.calls.send(client, request)
        except Redirected as redirect:  # it may lead to the login page
            raise _Suspicious(redirect, login) from None
        document = accounts.read(canary, response, values)
        node, build = self._node_and_build(session, step, values, response.headers, document)
        with _answered_by(node, build):
            self._require_accepted(step, values, login, response, document, node)
        self._refusing[canary.name, step.name].note_accepted(node)
        values = _with_taken(step, values, document, response.headers) | {"node": node, "build": build}
        return Accepted(at, node, build), values

    def _node_and_build(
        self,
        session: CustomSession,
        step: DescribedStep,
        values: Values,
        headers: httpx.Headers,
        document: Any,
    ) -> tuple[str, str]:
        """Return the node and the build that have answered an HTTP step. `values` are its placeholders."""
        names = {name: step.take[name] for name in PUBLIC & step.take.keys()}
        node = named_node(self._accounts.node_from, headers, document)
        build = named_build(self._accounts.build_from, headers, document)
        own = taken(names, document, headers)
        if not session.canary.is_balanced:
            known_node, known_build = session.identity(values, session.node, session.build)
            return session.identity(own, node or known_node, build or known_build)
        # The request need not have reached the node of the session, or that of the login.
        node, build = session.identity(own, node, build)
        return node, (self._build_at(node) or UNKNOWN) if build == UNKNOWN else build

    def _require_accepted(
        self,
        step: DescribedStep,
        values: Values,
        login: Values,
        response: httpx.Response,
        document: Any,
        node: str,
    ) -> None:
        status = response.status_code

        def text(problem: str) -> str:
            return self._accounts.failure_text(step, problem, response, values)

        if status == 429:
            again_s = retry_after_s(response.headers.get("retry-after", ""))
            raise SenderRefused(text("was refused"), again_s, code=http_code(status))
        meaning = meaning_of_http(step, document, values)
        is_described = step.refused is not None and matches(step.refused, document, values)
        is_refused = is_described or (response.is_success and meaning is Meaning.REFUSAL)
        if is_refused or (response.is_client_error and status != 408):
            raise _Suspicious(SendRefused(text("was refused")), login, status, document, node)
        if not response.is_success or meaning is Meaning.FAILURE:
            raise SendUnanswered(text("got another answer"), code=http_code(status) or REFUSED_BY_CHAT)
        if step.expect is not None and not matches(step.expect, document, values):
            raise _Suspicious(SendUnanswered(text("got another answer")), login, answer=document, node=node)


def excused_by_expiry(failure: DriverError) -> DriverError:
    reason = f"{failure}; the login may have expired, and was renewed"
    return _RefusedAndRenewed(reason) if isinstance(failure, SendRefused) else LoginExpired(reason)


def prepared(
    session: CustomSession, submission: Submission
) -> tuple[Connection, OutgoingFrame, dict[str, Any]]:
    """Return the connection that sends to the room, the step's frame if it has one, and all placeholders."""
    step, room, number = submission.step, submission.room, session.next_number()
    connection = session.connection_to(room)
    assert connection is not None
    values = {**with_uuid(connection.values_in(room)), "ref": str(number), **submission.values}
    if step.frame is None:
        return connection, OutgoingFrame(None), values
    joined = connection.joined_as.get(room, room)
    request = connection.framing.send(
        fill(step.frame, values), str(joined), number, submission.ack == "reply"
    )
    return connection, request, values


async def _wait_for_answer(
    session: CustomSession, awaited: Awaited, sent_at: float, patience_s: float
) -> float:
    """Return the time limit that applied. An untied refusal ends the wait only after `patience_s`."""
    for limit_s in (COMPLAINT_S, ANSWER_S):
        with trio.move_on_at(sent_at + limit_s):
            with trio.move_on_at(sent_at + patience_s):
                await session.answer(awaited)
            if awaited.answer is None:
                await session.answer(awaited, is_patient=False)
            break
        if any(heard.is_tied for heard in awaited.heard):
            return limit_s
    return CALL_S


def _acknowledgement(session: CustomSession, awaited: Awaited, waited_s: float) -> Result:
    if (answer := awaited.answer) is None:
        problem = "was not delivered to its sender" if awaited.echo else "got no answer"
        raise SendUnanswered(session.failure_text(awaited, f"{problem} within {waited_s:g} s"), code=TIMEOUT)
    if answer.meaning is Meaning.REFUSAL:
        refusal = SendRefused(session.failure_text(awaited, "was refused"))
        raise _Suspicious(refusal, awaited.values, answer=answer.content)
    if answer.meaning is Meaning.FAILURE:
        failure = SendUnanswered(session.failure_text(awaited, "got another answer"))
        raise _Suspicious(failure, awaited.values, answer=answer.content)
    values = _with_taken(awaited.step, awaited.values, answer.content, httpx.Headers())
    return Accepted(awaited.at, *session.identity_of(awaited.connection, values)), values


def _with_taken(step: DescribedStep, values: Values, answer: Any, headers: httpx.Headers) -> dict[str, Any]:
    known = dict(values)
    for name, source in step.take.items():
        with suppress(NotTaken):  # the message is accepted all the same
            known |= taken({name: source}, answer, headers)
    return known


def require_taken(step: DescribedStep, values: Values) -> None:
    for name in step.take.keys() - values.keys() - {"node", "build"}:
        raise SendUnanswered(
            f"step `{step.name}` got an answer without `{step.take[name]}`, which `take.{name}` needs"
        )


def _error_of_copies(errors: Sequence[DriverError], is_partly_sent: bool) -> DriverError:
    """Return the error of a message of which these copies have failed.

    It is a refusal only if no copy may have been sent.
    """
    for error in errors:
        if not isinstance(error, SendRefused):
            return error
    # A login under which another copy was accepted has not expired.
    is_limit = isinstance(errors[0], SenderRefused) and not isinstance(errors[0], _RefusedAndRenewed)
    if is_partly_sent and not is_limit:
        return SendUnanswered(f"for some recipients, {errors[0]}")
    return errors[0]
