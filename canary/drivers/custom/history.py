"""Looks heartbeats up with the step `history`."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any

import httpx
import trio

from canary import wire
from canary.drivers import (
    AttachError,
    LookFailed,
    LookForbidden,
    LookImpossible,
    OwnFault,
    SessionEnded,
)
from canary.drivers.calls import Redirected, refused_lookup
from canary.drivers.codes import REFUSED_BY_CHAT, TIMEOUT, http_code
from canary.drivers.custom.accounts import Accounts, with_uuid
from canary.drivers.custom.awaited import Awaited
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import DescribedHistory, DescribedStep
from canary.drivers.custom.framings.framing import OBJECTS, Meaning
from canary.drivers.custom.quoting import has_form_of_error
from canary.drivers.custom.session import CustomSession
from canary.drivers.custom.steps.complaints import is_complaint
from canary.drivers.custom.steps.sending import Submission, prepared
from canary.drivers.custom.templates import Values, matches, placeholders
from canary.drivers.lenient_json import pick, read_with
from canary.drivers.node_names import named_build, named_node
from canary.drivers.tags import recognise_text, tagged_strings
from canary.drivers.text import clean_name
from canary.events import UNKNOWN, Canary, HeartbeatId

PAGE_MIN = 10
"""No chat limits a page to fewer messages.

A longer page that is not full may have been cut by a limit of the chat's own.
"""

LIKE_AN_ID = re.compile(r"\d|.{16}")
"""A key with a digit, or a long one."""

LINES_TYPE = re.compile(r"ndjson|jsonl|json-?lines")
"""The content types of JSON Lines."""

FRAMES_MAX = 2000
"""The most frames of a history that has one for each message: twice the highest `limit`."""

REST_CHECK_S = 0.02
"""The pause between two counts of the frames that follow their answer."""

REMEDY = "correct the table `history` or remove it"

EDGE = 3
"""Heartbeats of several senders are not stored in the order in which they were due, so the oldest few of a
page prove nothing.
"""


@dataclass(frozen=True, slots=True)
class Page:
    """The newest messages of a room."""

    heartbeats: Sequence[wire.Recognised]
    since_wall: float
    """A heartbeat that was due after this Unix time would be on the page if the chat had stored it."""
    node: str = UNKNOWN
    """The node that has answered."""


@dataclass(frozen=True, slots=True)
class HistoryAnswer:
    """The messages that a read has returned, and the names of the node that has answered it."""

    messages: list[Any]
    node: str
    build: str


async def read_messages(
    accounts: Accounts, history: DescribedHistory, asker: Canary, room: Room, known: Values | None = None
) -> HistoryAnswer:
    """Read the newest messages of a room, after a new login if the old one is refused. Raises LookFailed.

    `known` are the placeholders that the steps after the login have taken.
    """
    call, known = history.step.name, known or {}
    login = {**known, **await _login(accounts, asker)}
    ask = partial(_ask, accounts, history, asker, room)

    async def repeat() -> bool:
        return not isinstance(await ask(login), LookFailed)

    answer = await ask(login)
    if isinstance(answer, LookFailed):
        if await accounts.is_login_valid(asker, call, login, repeat):
            raise answer
        if accounts.refused(asker, call, login):
            answer = await ask({**known, **await _login(accounts, asker)})
    if isinstance(answer, LookFailed):
        raise answer
    accounts.accepted(asker, call)
    return answer


async def read_list(
    accounts: Accounts, listing: DescribedHistory, asker: Canary, values: Values
) -> list[Any] | None:
    """Return the list in the answer to a request, or None if the chat does not offer it.

    Raises AttachError if the chat fails, and OwnFault.
    """
    step, values = listing.step, with_uuid(values) | {"limit": listing.limit}
    response = await accounts.calls.attach(*accounts.request(asker, step, values), returns_redirects=True)
    document = accounts.read(asker, response, values)
    if response.is_server_error or response.status_code in (408, 429):
        text = accounts.failure_text(step, "failed", response, values)
        raise AttachError(text, code=http_code(response.status_code))
    return list_in(document, listing) if response.is_success else None


def request_values(history: DescribedHistory, room: Room, login: Values) -> Values:
    values = {"room": room, **with_uuid(login), "limit": history.limit}
    _require_values(history.step, values)
    return values


async def _login(accounts: Accounts, asker: Canary) -> Values:
    try:
        return await accounts.values(asker)
    except OwnFault as error:
        raise LookImpossible(str(error)) from error
    except AttachError as error:
        raise LookFailed(str(error)) from error


async def _ask(
    accounts: Accounts, history: DescribedHistory, asker: Canary, room: Room, login: Values
) -> HistoryAnswer | LookFailed:
    """Return the messages, or the error if an expired login can explain it. Raises any other LookFailed."""
    step, values = history.step, request_values(history, room, login)
    try:
        response = await accounts.calls.look(*accounts.request(asker, step, values))
    except Redirected as redirect:
        return redirect
    document = accounts.read(asker, response, values)
    node = named_node(accounts.node_from, response.headers, document) or clean_name(asker.node) or UNKNOWN
    build = named_build(accounts.build_from, response.headers, document) or UNKNOWN
    if not response.is_success:
        text = accounts.failure_text(step, "failed", response, values)
        error = refused_lookup(response.status_code, text, step.remedy or REMEDY)
        error.node, error.build = node, build
        if response.is_server_error or response.status_code in (408, 429):
            raise error
        return error
    messages = list_in(with_json_lines(document, response) if history.list == "." else document, history)
    if messages is None:
        problem = f"got no list at `{history.list}`"
    elif step.expect is not None and not matches(step.expect, document, values):
        problem = "got another answer"
    else:
        return HistoryAnswer(messages, node, build)
    error = LookFailed(accounts.failure_text(step, problem, response, values), violation=True)
    error.node, error.build = node, build
    return error


async def read_by_frame(
    session: CustomSession, history: DescribedHistory, room: Room, known: Values
) -> list[Any]:
    """Read the newest messages of a room over a session, just within the caller's time limit.

    Raises LookFailed and SessionEnded.
    """
    step, connection = history.step, session.connection_to(room)
    assert connection is not None
    given = {**known, **with_uuid(connection.values_in(room)), "limit": history.limit}
    _require_values(step, {**given, "ref": ""})
    _, request, values = prepared(session, Submission(step, room, given, "reply"))
    frames: list[Any] = []
    announced = 0

    def keep(event: Any, _: float) -> None:
        if matches(history.each, event, values):
            frames.append(event)
            if len(frames) > FRAMES_MAX:
                raise SessionEnded(f"step `history` got more than {FRAMES_MAX} messages; ask for `{{limit}}`")

    if history.each is not None:
        session.on_event = keep
    with session.awaiting(Awaited(connection, step, values, request.key)) as awaited:
        session.post(connection, request)
        with trio.move_on_at(trio.current_effective_deadline() - 0.1):
            answer = await session.answer(awaited)
            if history.count and isinstance(count := pick(answer.content, history.count), int):
                announced = count
                await _wait_for_rest(session, frames, announced)
    awaited.stop_waiting()
    if awaited.answer is None:
        raise LookFailed(session.failure_text(awaited, "got no answer in time"), code=TIMEOUT)
    if awaited.answer.meaning is Meaning.REFUSAL:
        raise LookForbidden(session.failure_text(awaited, "was refused"), step.remedy or REMEDY)
    if awaited.answer.meaning is Meaning.FAILURE:
        raise LookFailed(session.failure_text(awaited, "failed"), code=REFUSED_BY_CHAT)
    if len(frames) < announced:
        raise LookFailed(f"step `{step.name}` got fewer messages than the chat announced", code=TIMEOUT)
    if history.each is not None:
        # `expect` may fit an error too, which must not be taken for an empty room.
        if not frames and is_complaint(session.reply_to(awaited)):
            raise LookFailed(session.failure_text(awaited, "failed"), code=REFUSED_BY_CHAT)
        return frames
    if (messages := list_in(awaited.answer.content, history)) is None:
        raise LookFailed(session.failure_text(awaited, f"got no list at `{history.list}`"), violation=True)
    return messages


async def _wait_for_rest(session: CustomSession, frames: list[Any], announced: int) -> None:
    # A new message looks like a stored one, and is counted too. So the frames must also have paused.
    counted = 0
    while session.is_open and counted < max(announced, len(frames)):
        counted = len(frames)
        await trio.sleep(REST_CHECK_S)


def _require_values(step: DescribedStep, values: Values) -> None:
    if missing := {*step.placeholders, *placeholders(step.expect)} - {*values, "traceparent"}:
        raise LookImpossible(f"step `{step.name}` needs `{{{min(missing)}}}`, which no step has taken yet")


def with_json_lines(document: Any, response: httpx.Response) -> Any:
    """Return the list of an answer that has a JSON object in each line. For any other, return `document`."""
    if _is_one_message(document):
        return [document]
    is_declared = LINES_TYPE.search(response.headers.get("content-type", "")) is not None
    if is_declared or (isinstance(document, str) and document.startswith("{")):
        with suppress(ValueError, RecursionError):
            lines = read_with(OBJECTS.decode_lines, response.content)
            if not any(map(has_form_of_error, lines)):
                return lines
    return document


def _is_one_message(document: Any) -> bool:
    # One line of JSON Lines looks like any object. A heartbeat in its fields shows that it is a message.
    if not isinstance(document, dict) or any(isinstance(part, dict | list) for part in document.values()):
        return False
    return any(tagged_strings(document))


def list_in(document: Any, history: DescribedHistory) -> list[Any] | None:
    messages = pick(document, history.list)
    if _is_keyed_by_id(messages, history):
        return list(messages.values())
    return messages if isinstance(messages, list) else None


def _is_keyed_by_id(messages: Any, history: DescribedHistory) -> bool:
    # Any other object, such as an error, must not be taken for a page without the heartbeats.
    if not isinstance(messages, dict) or (not messages and history.list == "."):
        return False
    return all(isinstance(message, dict) and LIKE_AN_ID.search(key) for key, message in messages.items())


def page_of(
    messages: list[Any], history: DescribedHistory, fleet: str, delays_s: Mapping[HeartbeatId, float] = {}
) -> Page:
    """Return the heartbeats among the newest messages of a room.

    `delays_s` says how long after its due time a heartbeat may have been stored. A node that has hung stores
    its old ones at once, and they push newer ones off the page.
    """
    heartbeats = recognise_text(messages, fleet, verbatim=False)
    if history.limit is not None and len(messages) < min(history.limit, PAGE_MIN):
        return Page(heartbeats, -inf)
    origins = [(wire.read_origin(one), delays_s.get(one.id, 0.0)) for one in heartbeats]
    oldest = sorted(origin.due_wall + delay_s for origin, delay_s in origins if origin is not None)[:EDGE]
    return Page(heartbeats, oldest[-1] if oldest else inf)
