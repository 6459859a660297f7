"""Finds the request that lists the newest messages of a room, and their place in its answer."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

from canary.capabilities import Draft, DraftKey
from canary.drivers import DriverError, LookFailed
from canary.drivers.custom.description import DescribedHistory, DescribedStep
from canary.drivers.custom.framings.framing import from_json_or_text
from canary.drivers.custom.guide.answers import read_path
from canary.drivers.custom.guide.questions import HISTORY_GET, HISTORY_LIST
from canary.drivers.custom.guide.testbed import FLEET, Testbed, parts_of, with_keys
from canary.drivers.custom.history import list_in, with_json_lines
from canary.drivers.custom.templates import placeholders
from canary.drivers.tags import recognise_text

FEW = 2
"""A page of this size lacks the newest heartbeat if the chat lists the oldest messages first."""


async def find_history(testbed: Testbed) -> None:
    """Add the table `history`, or correct its `list`. Call it after several heartbeats were sent."""
    history = testbed.description.history
    if not testbed.sent or (history is not None and not history.step.method):
        return
    if history is not None:
        found = await _list_of_newest(testbed, testbed.draft)
        if found and found[0].strip(".") != history.list.strip("."):
            testbed.found("history.list", found[0], f"The history has the messages in `{found[0]}`.")
        return
    for path in _paths(testbed):
        if await _try_path(testbed, path):
            return
    testbed.say("No history is described, so canary cannot judge whether a message is stored.")


def _paths(testbed: Testbed) -> Iterator[str]:
    """Yield the address to which messages are posted, and then the operator's answer."""
    send = testbed.description.send
    if send.method == "POST" and {*placeholders(send.url)} <= {"room"}:
        body = send.body if isinstance(send.body, dict) else {}
        rooms = [] if "{room}" in send.url else [key for key, value in body.items() if value == "{room}"]
        yield _with_query(send.url, f"{rooms[0]}={{room}}") if rooms else send.url
    if answer := testbed.ask("Path that lists the newest messages of {room}"):
        yield read_path(answer.removeprefix("GET "))


async def _try_path(testbed: Testbed, path: str) -> bool:
    description = testbed.description
    headers = dict(description.send.headers) if description.send.method else {}
    keys = [DraftKey("history.list", ".", HISTORY_LIST)]
    keys += [DraftKey("history.headers", headers, "Passes the token.")] if headers else []
    if not headers:  # those that the questions have prepared
        keys += [replace(key, is_used=True) for key in testbed.draft.keys if key.name == "history.headers"]

    def with_path(path: str) -> Draft:
        return with_keys(testbed.draft, DraftKey("history.get", path, HISTORY_GET), *keys)

    limited = path if "limit" in path else _with_query(path, "limit={limit}")
    found = await _list_of_newest(testbed, with_keys(with_path(limited), DraftKey("history.limit", FEW, "")))
    if found is None:
        return False
    place, messages = found
    testbed.use(with_path(limited if len(messages) <= FEW else path))
    testbed.set("history.list", place, HISTORY_LIST)
    testbed.say(f"{path} lists the newest messages.")
    return True


async def _list_of_newest(testbed: Testbed, draft: Draft) -> tuple[str, list[Any]] | None:
    """Read a history, and return the path and the content of the list that has the latest heartbeat."""
    heartbeat = testbed.sent[-1].heartbeat
    with suppress(DriverError):
        async with testbed.driver(draft) as (driver, user, _):
            with suppress(LookFailed):  # the answer may have the list in another place
                await driver.stored(user, [heartbeat])
            response = testbed.responses[-1]
            document = with_json_lines(from_json_or_text(response.content), response)
            for path, _part in parts_of(document):
                messages = list_in(document, DescribedHistory(DescribedStep("history"), path, None)) or []
                if any(seen.id == heartbeat.id for seen in recognise_text(messages, FLEET, verbatim=False)):
                    return path, messages
    return None


def _with_query(path: str, pair: str) -> str:
    return f"{path}{'&' if '?' in path else '?'}{pair}"
