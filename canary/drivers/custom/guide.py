"""Helps an operator to a first description: recognises the framing of a server, and asks for the application's names."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from urllib.parse import urlencode, urlsplit

import trio
from websockets.exceptions import ConnectionClosed

from canary.capabilities import Ask, Draft, DraftKey, Guide
from canary.drivers import AttachError, Unreachable
from canary.drivers.calls import JUNK
from canary.drivers.custom.accounts import CHAT
from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.framings.framing import Framing, Meaning
from canary.drivers.custom.framings.names import Name, with_names
from canary.drivers.network import Network
from canary.drivers.websocket import open_websocket

GREETING_S = 2.0
"""How long an open websocket may take to greet."""

NONE = "none"
"""The answer for a step that the chat does not have."""


async def recognise(url: str, network: Network) -> dict[str, str]:
    """Return `preset` if the server greets like one of the framings at its usual path. Raises Unreachable and OwnFault."""
    for framing in PRESETS.values():
        if framing.path is not None and not framing.needs and await _greets(framing({}), url, network):
            return {"preset": framing.name}
    return {}


async def _greets(framing: Framing, url: str, network: Network) -> bool:
    # An accepted subprotocol proves nothing, because some servers accept any.
    path = f"{framing.path}?{urlencode(framing.query)}".removesuffix("?")
    address = urlsplit(url)
    offered = [framing.subprotocol] if framing.subprotocol else []
    origin = {"Origin": f"{address.scheme}://{address.netloc}"}
    greeting = framing.greeting(None)
    first_frame = greeting[0].frame if greeting else framing.ping()
    try:
        async with open_websocket(
            network, url, path, CHAT, lambda status, _: AttachError(f"HTTP {status}"), offered, origin
        ) as websocket:
            if first_frame is not None:
                websocket.post(first_frame)
            with trio.move_on_after(GREETING_S), suppress(ConnectionClosed, *JUNK):
                message, _ = await websocket.receive()
                return any(
                    part.meaning in (Meaning.ANSWER, Meaning.REFUSAL) for part in framing.read(message)
                )
    except Unreachable:
        raise
    except AttachError:
        pass
    return False


def describe(settings: Mapping[str, str], ask: Ask) -> Draft:
    """Ask for the application's names, and return the description. A step that the chat lacks is there as unused keys."""
    preset = settings.get("preset") or ask("Realtime library of the chat", Framing.name, tuple(PRESETS))
    keys = [DraftKey("preset", preset, f"The realtime library: {', '.join(PRESETS)}.")]
    if preset not in PRESETS:
        return Draft(keys, needs_secret=False)  # reading it gives the error
    framing = PRESETS[preset]
    keys += [
        DraftKey("user", "monitor", "One account for all canaries. Default: each has its own name.", False),
        DraftKey(
            "rooms", ["canary"], "Existing rooms without real users. Default: names of canary's own.", False
        ),
    ]
    for name, meaning in framing.needs.items():
        question = meaning.capitalize()
        keys.append(DraftKey(f"values.{name}", ask(question, name.upper(), ()), f"{question}."))
    path = ask("Path of the websocket", framing.path or "/ws", ())
    keys.append(DraftKey("connect.path", path, "The path of the websocket at each address."))
    login = list(_login(framing, ask))
    has_login = login[0].is_used
    has_token = any(key.name == "login.take" for key in login)
    keys += [
        *login,
        *_steps(framing, ask, is_room_in_path="{room}" in path),
        *_history(ask, has_token, has_login),
    ]
    return Draft(keys, needs_secret=framing.uses_secret or has_login)


def _login(framing: type[Framing], ask: Ask) -> Iterator[DraftKey]:
    if framing.usual_auth:
        is_used = _agrees(ask, "Does the broker need a user and a password?", False)
        yield DraftKey("connect.auth", dict(framing.usual_auth), "The login.", is_used)
        return
    path = ask(f"Path to which a client posts its password, or {NONE}", NONE, ())
    is_used = path != NONE

    def name(question: str, usual: str) -> str:
        return ask(question, usual, ()) if is_used else usual

    body = {
        name("Field that has the user", "user"): "{user}",
        name("Field that has the password", "password"): "{secret}",
    }
    yield DraftKey(
        "login.post", path if is_used else "/api/login", "The login. Its cookies are kept.", is_used
    )
    yield DraftKey("login.json", body, "{secret} is the value of `secret_env` or `secret_file`.", is_used)
    token = name(f"Field of the answer that has the token, or {NONE} for a cookie", "token")
    if token != NONE:
        yield DraftKey("login.take", {"token": token}, "The dotted path of {token} in the answer.", is_used)
        passed = {name("Name under which the websocket gets the token", "token"): "{token}"}
        key = "connect.auth" if framing.has_auth else "connect.query"
        yield DraftKey(key, passed, "Passes the token.", is_used)


def _steps(framing: type[Framing], ask: Ask, is_room_in_path: bool) -> Iterator[DraftKey]:
    @cache  # a name in both frames is asked for once
    def choose(name: Name) -> str:
        return ask(name.question, name.usual, ())

    if framing.needs_subscription or not is_room_in_path:
        subscribe = with_names(framing.usual_frames["subscribe"], choose)
        yield DraftKey("subscribe.frame", subscribe, "What a client sends to join a room.")
        if framing.confirms and not framing.needs_subscription:
            is_used = not _agrees(ask, "Does the chat answer that?", True)
            yield DraftKey("subscribe.confirm", "probe", "If the chat does not answer it.", is_used)
    send = with_names(framing.usual_frames["send"], choose)
    yield DraftKey("send.frame", send, "What a client sends to post a message.")
    if framing.acknowledges:
        is_used = not _agrees(ask, "Does the chat acknowledge a message?", True)
        yield DraftKey("send.ack", "echo", "If the chat does not acknowledge a message.", is_used)
    if framing.echoes:
        is_used = not _agrees(ask, "Does the sender receive its own message?", True)
        yield DraftKey("send.echo", False, "If the sender does not receive its own message.", is_used)


def _history(ask: Ask, has_token: bool, has_login: bool) -> Iterator[DraftKey]:
    path = ask(f"Path that lists the newest messages of {{room}}, or {NONE}", NONE, ())
    is_used = path != NONE
    if is_used:
        field = ask("Field of the answer that has the messages, or . for all of it", "messages", ())
    else:
        path, field = "/api/rooms/{room}/messages?limit={limit}", "messages"
    meaning = (
        "Lists the newest messages of a room. Without it, canary cannot judge whether a message is stored."
    )
    yield DraftKey("history.get", path, meaning, is_used)
    yield DraftKey("history.list", field, "The dotted path of the messages in the answer.", is_used)
    if has_token:
        yield DraftKey(
            "history.headers", {"Authorization": "Bearer {token}"}, "Passes the token.", is_used and has_login
        )


def _agrees(ask: Ask, question: str, usual: bool) -> bool:
    return ask(question, "yes" if usual else "no", ("yes", "no")) == "yes"


GUIDE = Guide(
    recognise=recognise,
    describe=describe,
    if_repeated=(
        "Every message arrived more than once. If previews or notifications repeat the text, "
        "add `receive.match` with a pattern that only the message itself contains; `canary check --frames` shows both."
    ),
    if_not_echoed="Only senders miss their own messages. If the chat is meant to skip them, write `echo = false` in the table `send`.",
)
