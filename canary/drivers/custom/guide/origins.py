"""Finds the header or field in which a chat names its node, and the one in which it names its build.

Behind one address, a node's name shows itself: it changes between the answers to one user, and returns. A
build is usually the same everywhere, so it is recognised by the name of its place, or by its form.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import groupby
from typing import Any

import httpx
import trio

from canary.capabilities import DraftKey
from canary.drivers import AttachError, LoginHeld
from canary.drivers.custom.framings.framing import from_json_or_text
from canary.drivers.custom.guide.testbed import PAUSE_S, SETTLE_S, Testbed, parts_of, transcript_of, with_keys
from canary.drivers.custom.session import CustomSession
from canary.drivers.node_names import last_node
from canary.drivers.tags import tagged_strings
from canary.events import UNKNOWN

SESSIONS = 12
"""So many sessions are opened one after the other. Chosen at random, one of three nodes is missed in 2 %."""
FIRST_FRAMES = 3
NAME_CHARS_MAX = 64

NODE_WORDS = re.compile("node|pod|instance|host|server|served|backend|upstream|worker|replica|machine|dyno")
BUILD_WORDS = ("build", "release", "commit", "revision", "sha", "deploy", "version", "rev", "ver", "tag")
"""What the place of a build may be called, the most likely first."""
LIKE_A_BUILD = re.compile(r"v?\d+\.\d+\.\d+([-+][\w.+-]+)?")
OF_OTHERS = re.compile(
    r"^header:(server|via|date|age|expires|etag|vary|connection|keep-alive|set-cookie|x-powered-by)$"
    r"|^header:(sec-|content-|cf-|x-amz-|x-cache|x-aspnet|access-control-)"
    r"|proto|api.?ver|schema|min.?ver|client|time|limit|count|online|load|user|room",
    re.IGNORECASE,
)
"""The places that describe a proxy, a protocol, a quantity or the client."""

NO_NAMES = (
    "no answer names its node, so an outage of one node would not be named; "
    "let the chat or its load balancer add a header such as X-Node"
)
ONE_NODE = (
    "all test sessions have reached one node, so an outage of another would not be named; "
    "let the load balancer spread them, or write `min_nodes = 1` if there is no other"
)

Answer = Mapping[str, str]
"""The short values in an answer, by their place in the form of `node_from`."""


async def find_origins(testbed: Testbed) -> None:
    """Add the keys that name nodes and builds, and the draft's `nodes` and `gaps`. Raises DriverError."""
    has_several = testbed.canary.is_balanced and testbed.shard.min_nodes != 1
    sessions = await _sample(testbed, SESSIONS if has_several else 2)
    of_sessions = [_first_answers(session) for session in sessions]
    responses = [sent.response for sent in testbed.sent if sent.response is not None]
    of_sends = [_places(one.headers, [from_json_or_text(one.content)]) for one in responses]
    nodes = {session.node for session in sessions} - {UNKNOWN}
    for what in ("node", "build") if has_several else ("build",):
        places = _node_places if what == "node" else _build_places
        lacks_session = any(getattr(session, what) == UNKNOWN for session in sessions)
        lacks_send = any(getattr(sent.accepted, what) == UNKNOWN for sent in testbed.sent)
        if not (lacks_session or (lacks_send and of_sends)):
            continue
        in_sessions, in_sends = places(of_sessions), places(of_sends)
        if not lacks_session:  # two kinds of name for one node would make it two
            known = {getattr(session, what) for session in sessions}
            in_sends = {place: names for place, names in in_sends.items() if names & known}
        keys = _keys(testbed, what, in_sessions if lacks_session else {}, in_sends)
        if keys and await _works(testbed, what, keys, expects_session=bool(in_sessions)):
            for key in keys:
                testbed.found(key.name, key.value, key.means)
            if what == "node" and lacks_session:
                nodes = in_sessions.get(keys[0].value, set())
        elif what == "build" and lacks_session:
            testbed.say("No answer names the build, so alerts and `canary gate` cannot tell builds apart.")
    if has_several:
        gaps = [] if len(nodes) > 1 else [ONE_NODE if nodes else NO_NAMES]
        testbed.use(replace(testbed.draft, nodes=frozenset(nodes), gaps=gaps))


async def _sample(testbed: Testbed, count: int) -> list[CustomSession]:
    """Return closed sessions of one user. There are fewer if the chat limits them."""
    sessions: list[CustomSession] = []
    async with testbed.driver(testbed.unconfirmed(testbed.draft)) as (driver, user, _):
        with suppress(AttachError, LoginHeld):
            while len(sessions) < count:
                async with driver.attach(user) as session:
                    await trio.sleep(SETTLE_S)
                    sessions.append(session)
                await trio.sleep(PAUSE_S if driver.overlap is False else 0)
    return sessions


def _first_answers(session: CustomSession) -> Answer:
    transcript = transcript_of(session)
    frames = [*transcript.answers[:FIRST_FRAMES], *transcript.events[:FIRST_FRAMES]]
    return _places(transcript.headers, [frame for frame in frames if not any(tagged_strings(frame))])


def _places(headers: httpx.Headers, documents: Sequence[Any]) -> Answer:
    values = {f"header:{name.title()}": value for name, value in headers.items()}
    for document in documents:
        for path, value in parts_of(document):
            if path != "." and type(value) in (str, int):
                values.setdefault(f"field:{path}", str(value))
    return {
        place: last_node(value)
        for place, value in values.items()
        if 0 < len(value) <= NAME_CHARS_MAX and not OF_OTHERS.search(place)
    }


def _in_all(answers: Sequence[Answer]) -> dict[str, list[str]]:
    """Return the values of each place that all answers have. Headers come first: an error has them too."""
    places = [place for place in answers[0] if all(place in one for one in answers)] if answers else []
    return {place: [answer[place] for answer in answers] for place in places}


def _node_places(answers: Sequence[Answer]) -> dict[str, set[str]]:
    """Return the places that name nodes, with their names, the best first."""
    found = {}
    for place, values in _in_all(answers).items():
        is_called_node, names = NODE_WORDS.search(place.lower()) is not None, set(values)
        returns = len(list(groupby(values))) > len(names)
        if _build_rank(place, values) is not None or any(name.startswith("cache-") for name in names):
            continue
        # A number that returns may be any quantity, and a single name may be that of a proxy.
        if (returns and not all(map(_is_number, names))) or (is_called_node and _may_be_nodes(place, values)):
            found[place] = (not is_called_node, -len(names)), names
    return {place: names for place, (_, names) in sorted(found.items(), key=lambda item: item[1][0])}


def _may_be_nodes(place: str, values: Sequence[str]) -> bool:
    count = len(set(values))
    if count == 1:
        return re.search("node|pod|instance", place.lower()) is not None
    return count < len(values) or len(values) < SESSIONS // 2


def _is_number(text: str) -> bool:
    return re.fullmatch(r"[\d.]+ ?m?s?", text) is not None and text.count(".") < 2


def _build_places(answers: Sequence[Answer]) -> dict[str, set[str]]:
    """Return the places that name builds, with their names, the best first."""
    in_all = _in_all(answers)
    ranks = {
        place: rank
        for place, values in in_all.items()
        if len(set(values)) <= (len(values) + 1) // 2 and (rank := _build_rank(place, values)) is not None
    }
    return {place: set(in_all[place]) for place in sorted(ranks, key=ranks.__getitem__)}


def _build_rank(place: str, values: Iterable[str]) -> int | None:
    words = re.findall("[a-z]+", re.sub("(?<=[a-z])(?=[A-Z])", " ", place).lower())
    is_bare_number = all(len(value) < 3 and value.isdecimal() for value in values)  # as a protocol's version
    for rank, word in enumerate(BUILD_WORDS):
        if word in words and (word == "build" or not is_bare_number):
            return rank
    return len(BUILD_WORDS) if all(map(LIKE_A_BUILD.fullmatch, values)) else None


def _keys(
    testbed: Testbed, what: str, in_sessions: Mapping[str, set[str]], in_sends: Mapping[str, set[str]]
) -> list[DraftKey]:
    """Return `node_from` or `build_from`, and `send.take` if the answers to sends have another place."""

    def key(name: str, place: str, value: Any, names: set[str], where: str = "") -> DraftKey:
        kind, _, called = place.partition(":")
        return DraftKey(name, value, f"The {kind} `{called}`{where} names the {what}, such as {min(names)}.")

    shared = next((place for place in in_sessions if in_sessions[place] & in_sends.get(place, set())), "")
    if place := shared or next(iter(in_sessions), ""):
        keys = [key(f"{what}_from", place, place, in_sessions[place])]
        other = next((one for one, names in in_sends.items() if names & in_sessions[place]), "")
    elif getattr(testbed.shard, f"{what}_from") is None and (place := next(iter(in_sends), "")):
        return [key(f"{what}_from", place, place, in_sends[place])]
    else:
        keys, other = [], next(iter(in_sends), "")
    if other and not shared:
        take = {**testbed.description.send.take, what: other.removeprefix("field:")}
        keys.append(key("send.take", other, take, in_sends[other], " of the answer to a send"))
    return keys


async def _works(testbed: Testbed, what: str, keys: Sequence[DraftKey], expects_session: bool) -> bool:
    """Return True if, with these keys, the driver gets a name for a new session or for a send."""
    await trio.sleep(PAUSE_S)
    async with testbed.pair(with_keys(testbed.draft, *keys)) as pair:
        if expects_session and keys[-1].name != "send.take":
            return bool(getattr(pair.receiver, what) != UNKNOWN)
        error, _ = await testbed.send(pair, ())
        return error is None and getattr(testbed.sent[-1].accepted, what) != UNKNOWN
