"""Looks heartbeats up with the step `history`."""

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
from canary.drivers.custom.templates import Values, matches, pick
from canary.drivers.tags import recognise_text
from canary.events import Canary

PAGE_MIN = 10
"""No chat limits a page to fewer messages. A longer page that is not full may have been cut by a limit of the chat's own."""

EDGE = 3
"""Heartbeats of several senders are not stored in the order in which they were due, so the oldest few of a page prove nothing."""


@dataclass(frozen=True, slots=True)
class Page:
    """The newest messages of a room."""

    heartbeats: Sequence[wire.Recognised]
    since_wall: float
    """A heartbeat that was due after this Unix time would be on the page if the chat had stored it."""


async def read_messages(
    accounts: Accounts, history: DescribedHistory, asker: Canary, room: Room
) -> list[Any]:
    """Read the newest messages of a room, after a new login if the old one is refused. Raises LookFailed."""
    call = history.step.name
    login = await _login(accounts, asker)
    answer = await _ask(accounts, history, asker, room, login)
    if isinstance(answer, LookFailed) and accounts.refused(asker, call, login):
        answer = await _ask(accounts, history, asker, room, await _login(accounts, asker))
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
    if not isinstance(messages, list):
        problem = f"got no list at `{history.list}`"
    elif step.expect is not None and not matches(step.expect, document, values):
        problem = "got another answer"
    else:
        return messages
    return LookFailed(accounts.failure_text(step, problem, response, values), violation=True)


async def read_page(
    accounts: Accounts, history: DescribedHistory, asker: Canary, room: Room, fleet: str
) -> Page:
    """Return the heartbeats among the newest messages of a room. Raises LookFailed."""
    messages = await read_messages(accounts, history, asker, room)
    heartbeats = recognise_text(messages, fleet, verbatim=False)
    if history.limit is not None and len(messages) < min(history.limit, PAGE_MIN):
        return Page(heartbeats, -inf)
    origins = [wire.read_origin(heartbeat) for heartbeat in heartbeats]
    oldest = sorted(origin.due_wall for origin in origins if origin is not None)[:EDGE]
    return Page(heartbeats, oldest[-1] if oldest else inf)
