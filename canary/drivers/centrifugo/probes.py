"""Probes the functions that Centrifugo implements itself.

Its webhook is the publish proxy, which the server asks before it delivers a publication. So a publication
that arrives in `proxied_channel` proves that the application's proxy works, and the agent needs no listener.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec
import trio
from msgspec import structs

from canary.capabilities import Support
from canary.config import Shard
from canary.drivers import DriverError, SendUnanswered, SessionEnded, probes
from canary.drivers.calls import NOT_PERMITTED, Calls, decode_acknowledgement
from canary.drivers.centrifugo.logins import NAMESPACE, Logins, websocket_path
from canary.drivers.centrifugo.messages import (
    CHAT,
    DENIED,
    INTERNAL,
    NOT_AVAILABLE,
    UNKNOWN_CHANNEL,
    CommandError,
    ReplyError,
    not_accepted,
)
from canary.drivers.centrifugo.probe_session import CentrifugoProbeSession, presence_key
from canary.drivers.exchanges import sending
from canary.drivers.network import Network
from canary.drivers.probes import FIELD, Action, FunctionOff, HookAnswer, HookRequest, Performed
from canary.drivers.signals import OpenSessions
from canary.events import UNKNOWN, Canary

HISTORY = f"{NAMESPACE} in the test clients' namespace"
PRESENCE = (
    "`presence`, `join_leave`, `force_push_join_leave` and "
    "`allow_presence_for_subscriber` in the test clients' namespace"
)
LIMITED = "`allow_user_limited_channels` in the test clients' namespace"
PROXIED = (
    "a namespace with your publish proxy, "
    "in whose `proxied_channel` the test clients may subscribe and publish"
)
API = "the server API, with its key in `server_key_env` or `server_key_file`"

SUPPORT = {
    "connect": Support(),
    "history": Support(),
    "presence": Support(PRESENCE),
    "direct_message": Support(LIMITED),
    "member_added": Support(API, needs_key="server_key"),
    "member_removed": Support(API, needs_key="server_key"),
    "catch_up": Support(),
    "idle_session": Support(keeps_quiet=True),
    "webhook": Support(PROXIED, needs_key="proxied_channel"),
}
GAPS = {
    "login": "your application logs users in; the server only checks their tokens, which `connect` tests",
    "channel_list": "the server keeps no list of a user's channels",
    **dict.fromkeys(
        ("edit", "delete", "reaction", "thread", "read_marker", "typing"),
        "the server only relays it like any publication, which heartbeats test",
    ),
    "unread_count": "the server counts nothing",
    "new_channel": "a channel needs no creation",
    "attachment": "the server stores no files",
    "search": "the server has none",
    "push": "only the paid edition has push notifications, and sends them only to Apple, Google and Huawei",
}
REMOVAL_S = 3.0
"""How long a removal may take to reach the member's node. The server API answers before that."""


class _ApiAnswer(msgspec.Struct):
    error: ReplyError | None = None


class CentrifugoProbes:
    """The base class of `CentrifugoDriver`, which implements `ProbeDriver`."""

    def __init__(self, shard: Shard, network: Network, logins: Logins) -> None:
        self._shard = shard
        self._logins = logins
        self._calls = Calls(network, CHAT)
        self._probe_sessions = OpenSessions[CentrifugoProbeSession]()

    async def aclose(self) -> None:
        await self._calls.aclose()

    async def prepare_probes(self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]]) -> None:
        """Do nothing: users and channels need no creation."""

    @asynccontextmanager
    async def attach_probe(
        self, user: Canary, channels: Sequence[str], position: object = None
    ) -> AsyncIterator[CentrifugoProbeSession]:
        async with self._logins.connected(user, partial(CentrifugoProbeSession, user=user)) as session:
            session.needs = frozenset(channels)
            with self._logins.attaching(user.url):
                await session.enter(channels, position)
            with self._probe_sessions.holding(user, session):
                yield session

    async def perform(self, user: Canary, action: Action) -> Performed:
        handler = HANDLERS[type(action)]
        try:
            result = await handler.make(self, user, action) or {}
        except CommandError as error:
            raise _failure(error, handler.needs) from error
        session = self._probe_sessions.of(user)
        node, build = (user.node or UNKNOWN, UNKNOWN) if session is None else (session.node, session.build)
        fields = {"key": action.id, **result}
        return Performed(trio.current_time(), node, build, **fields)

    def read_hook(self, request: HookRequest) -> HookAnswer | None:
        """Return None: the server sends nothing to the agent's listener."""
        return None

    async def sweep(self, users: Sequence[Canary], channels: Sequence[str], before_wall: float) -> None:
        """Do nothing. Publications expire with the history, and subscriptions end with their connection."""

    @asynccontextmanager
    async def _acting(self, user: Canary, *channels: str) -> AsyncIterator[CentrifugoProbeSession]:
        # Only a subscriber may publish, and read history and presence.
        if (session := self._probe_sessions.of(user)) is None:
            await self._logins.fetch_token(user)
        connection = nullcontext(session) if session else self.attach_probe(user, ())
        with sending():
            async with connection as acting:
                await acting.enter(channels)
                yield acting

    async def _call_api(self, user: Canary, method: str, body: Mapping[str, Any]) -> None:
        if (key := self._shard.secrets.get("server_key")) is None:
            raise FunctionOff("the shard has no key of the server API", f"it needs {API}")
        node_url = user.url.removesuffix(websocket_path(self._shard))
        api_url = self._shard.options.get("api_url", "").rstrip("/") or node_url
        at_api = structs.replace(user, url=api_url)
        request = self._calls.request(
            at_api, "POST", f"/api/{method}", None, {"X-API-Key": key.reveal()}, body
        )
        response, _ = await self._calls.send(at_api, request)
        problem = f"the server API at {api_url} answers HTTP {response.status_code}"
        if response.status_code in NOT_PERMITTED:
            raise FunctionOff(
                problem, "check that `server_key` is the server's `http_api.key`, and check `api_url`"
            )
        if error := decode_acknowledgement(response, _ApiAnswer, CHAT, lambda _: problem).error:
            raise CommandError(error)

    # --- one request for each action ------------------------------------------------------------------------

    async def _read_history(self, user: Canary, action: probes.ReadHistory) -> dict[str, Any]:
        async with self._acting(user, action.channel) as session:
            return {"found": await session.newest(action.channel)}

    async def _post(self, user: Canary, action: probes.Post) -> dict[str, Any]:
        if action.hooked:
            return await self._post_proxied(user, action)
        async with self._acting(user, action.channel) as session:
            await session.publish(action.channel, {FIELD: action.id, "text": action.text})
        return {"ref": action.id}

    async def _post_proxied(self, user: Canary, action: probes.Post) -> dict[str, Any]:
        if not (channel := self._shard.options.get("proxied_channel")):
            raise FunctionOff("the shard has no `proxied_channel`", f"it needs {PROXIED}")
        try:
            async with self._acting(user, channel) as session:
                await session.publish(channel, {FIELD: action.id, "proxied": action.id, "text": action.text})
        except CommandError as error:
            if error.code == INTERNAL:
                raise SendUnanswered(
                    f"{error}; the server answers so if the publish proxy of {channel} fails"
                ) from error
            raise _failure(error, PROXIED) from error
        return {"ref": action.id}

    async def _post_direct(self, user: Canary, action: probes.PostDirect) -> dict[str, Any]:
        stem = f"{action.channel.partition(':')[0]}:direct#"
        channel = stem + ",".join(sorted((user.name, action.to.name)))
        async with self._acting(user) as session:
            if channel not in session.channels:
                await _require_limited(session, stem + action.to.name)
            await session.enter([channel])
            if (addressee := self._probe_sessions.of(action.to)) is not None:
                with suppress(SessionEnded):  # the fleet reports that itself
                    await addressee.enter([channel])
            await session.publish(channel, {FIELD: action.id, "text": action.text})
        return {"ref": action.id}

    async def _appear(self, user: Canary, action: probes.Appear) -> dict[str, Any]:
        async with self._acting(user, action.channel) as session:
            await session.ask("presence", channel=action.channel)  # only this fails if presence is off
        return {"key": presence_key(action.channel, user.name)}

    async def _add_member(self, user: Canary, action: probes.AddMember) -> None:
        body = {"user": action.member.name, "channel": action.channel, "data": {FIELD: action.id}}
        await self._call_api(user, "subscribe", body)

    async def _remove_member(self, user: Canary, action: probes.RemoveMember) -> None:
        await self._call_api(user, "unsubscribe", {"user": action.member.name, "channel": action.channel})
        if (session := self._probe_sessions.of(action.member)) is not None:
            with trio.move_on_after(REMOVAL_S), suppress(SessionEnded):
                await session.wait_removed(action.channel)

    async def _nothing(self, user: Canary, action: Action) -> None:
        pass


@dataclass(frozen=True, slots=True)
class _Handler:
    make: Callable[[CentrifugoProbes, Canary, Any], Awaitable[Mapping[str, Any] | None]]
    """Returns the fields of `Performed` that the action sets."""
    needs: str = ""
    """What the server needs if it denies the request."""


HANDLERS: dict[type[Action], _Handler] = {
    probes.ReadHistory: _Handler(CentrifugoProbes._read_history, HISTORY),
    probes.Post: _Handler(CentrifugoProbes._post),
    probes.PostDirect: _Handler(CentrifugoProbes._post_direct, LIMITED),
    probes.Appear: _Handler(CentrifugoProbes._appear, PRESENCE),
    probes.Disappear: _Handler(CentrifugoProbes._nothing),  # the session of `Appear` has ended
    probes.AddMember: _Handler(CentrifugoProbes._add_member),
    probes.RemoveMember: _Handler(CentrifugoProbes._remove_member),
    probes.Join: _Handler(CentrifugoProbes._nothing),  # `AddMember` has subscribed the session
}


async def _require_limited(session: CentrifugoProbeSession, foreign: str) -> None:
    # Without the setting `#` has no meaning, and the conversation would be a channel that anyone can read.
    try:
        await session.ask("subscribe", channel=foreign)
    except CommandError as error:
        if error.code == DENIED:
            return
        raise
    await session.ask("unsubscribe", channel=foreign)
    raise FunctionOff(f"any user may subscribe to {foreign}", f"the server needs {LIMITED}")


def _failure(error: CommandError, needs: str) -> DriverError:
    if needs and error.code in (UNKNOWN_CHANNEL, DENIED, NOT_AVAILABLE):
        return FunctionOff(str(error), f"the server needs {needs}")
    return not_accepted(error)
