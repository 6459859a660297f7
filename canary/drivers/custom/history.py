"""Looks heartbeats up with the step `history`."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from canary import wire
from canary.drivers import AttachError, LookFailed, LookImpossible, OwnFault
from canary.drivers.calls import Redirected, refused_lookup
from canary.drivers.custom.accounts import Accounts, with_uuid
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import DescribedHistory
from canary.drivers.custom.templates import Values, matches, pick, placeholders
from canary.drivers.tags import recognise_text
from canary.events import Canary

PAGE_MIN = 10
"""No chat limits a page to fewer messages. A longer page that is not full may have been cut by a limit of the chat's own."""

LIKE_AN_ID = re.compile(r"\d|.{16}")
"""A key with a digit, or a long one."""

EDGE = 3
"""Heartbeats of several senders are not stored in the order in which they were due, so the oldest few of a page prove nothing."""


@dataclass(frozen=True, slots=True)
class Page:
    """The newest messages of a room."""

    heartbeats: Sequence[wire.Recognised]
    since_wall: float
    """A heartbeat that was due after this Unix time would be on the page if the chat had stored it."""


async def read_messages(
    accounts: Accounts, history: DescribedHistory, asker: Canary, room: Room, known: Values | None = None
) -> list[Any]:
    """Read the newest messages of a room, after a new login if the old one is refused. Raises LookFailed.

    `known` are the placeholders that the steps after the login have taken.
    """
    call, known = history.step.name, known or {}
    login = {**known, **await _login(accounts, asker)}
    answer = await _ask(accounts, history, asker, room, login)
    if isinstance(answer, LookFailed) and accounts.refused(asker, call, login):
        answer = await _ask(accounts, history, asker, room, {**known, **await _login(accounts, asker)})
    if isinstance(answer, LookFailed):
        raise answer
    accounts.accepted(asker, call)
    return answer


async def _login(accounts: Accounts, asker: Canary) -> Values:
    try:
        return await accounts.values(asker)
    except OwnFault as error:
        raise LookImpossible(str(error)) from error
    except AttachError as error:
        raise LookFailed(str(error)) from error


async def _ask(
    accounts: Accounts, history: DescribedHistory, asker: Canary, room: Room, login: Values
) -> list[Any] | LookFailed:
    """Return the messages, or the error if an expired login can explain it. Raises any other LookFailed."""
    step = history.step
    values = {**with_uuid(login), "room": room, "limit": history.limit}
    if missing := {*step.placeholders, *placeholders(step.expect)} - values.keys():
        raise LookImpossible(f"step `history` needs `{{{min(missing)}}}`, which no step has taken yet")
    try:
        response = await accounts.calls.look(*accounts.request(asker, step, values))
    except Redirected as redirect:
        return redirect
    document = accounts.read(asker, response, values)
    if not response.is_success:
        text = accounts.failure_text(step, "failed", response, values)
        error = refused_lookup(response.status_code, text, "correct the table `history` or remove it")
        if response.is_server_error or response.status_code in (408, 429):
            raise error
        return error
    messages = pick(document, history.list)
    if _is_keyed_by_id(messages, history):
        messages = list(messages.values())
    if not isinstance(messages, list):
        problem = f"got no list at `{history.list}`"
    elif step.expect is not None and not matches(step.expect, document, values):
        problem = "got another answer"
    else:
        return messages
    return LookFailed(accounts.failure_text(step, problem, response, values), violation=True)


def _is_keyed_by_id(messages: Any, history: DescribedHistory) -> bool:
    # Any other object, such as an error, must not be taken for a page without the heartbeats.
    if not isinstance(messages, dict) or (not messages and history.list == "."):
        return False
    return all(isinstance(message, dict) and LIKE_AN_ID.search(key) for key, message in messages.items())


async def read_page(
    accounts: Accounts,
    history: DescribedHistory,
    asker: Canary,
    room: Room,
    fleet: str,
    known: Values | None = None,
) -> Page:
    """Return the heartbeats among the newest messages of a room. Raises LookFailed."""
    messages = await read_messages(accounts, history, asker, room, known)
    heartbeats = recognise_text(messages, fleet, verbatim=False)
    if history.limit is not None and len(messages) < min(history.limit, PAGE_MIN):
        return Page(heartbeats, -inf)
    origins = [wire.read_origin(heartbeat) for heartbeat in heartbeats]
    oldest = sorted(origin.due_wall for origin in origins if origin is not None)[:EDGE]
    return Page(heartbeats, oldest[-1] if oldest else inf)
