"""The `canary.drivers.probes.ProbeDriver` for Stream Chat.

`actions` has the requests, and `signals` has the events.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import httpx
import msgspec
import trio

from canary.capabilities import Support
from canary.config import Shard
from canary.drivers import AttachError, SenderRefused, SendRefused, SendUnanswered, probes
from canary.drivers.net.tracing import default_span
from canary.drivers.network import Network
from canary.drivers.node_names import answered_by
from canary.drivers.probes import Action, FunctionOff, HookAnswer, HookRequest, Performed
from canary.drivers.stream.actions import REST_ACTIONS, Actor, StopWatching, decode, switched_off
from canary.drivers.stream.answers import ChannelState
from canary.drivers.stream.api import Api, ApiCall, Version, build_of, channel_path, node_of, problem_of
from canary.drivers.stream.cleanup import sweep
from canary.drivers.stream.client import Hello, StreamClient, team_of
from canary.drivers.stream.signals import ForeignMessages, SignalSession, event_in, read_webhook
from canary.drivers.websocket import DatedConnection
from canary.events import UNKNOWN, Canary


def _needs(switch: str) -> Support:
    return Support(f"the channel type has `{switch}` on")


SUPPORT = {
    "connect": Support(),
    "channel_list": Support(),
    "history": Support(),
    "edit": Support(),
    "delete": Support(),
    "reaction": _needs("reactions"),
    "thread": _needs("replies"),
    "read_marker": _needs("read_events"),
    "unread_count": _needs("read_events"),
    "typing": _needs("typing_events"),
    "presence": _needs("connect_events"),
    "new_channel": Support(),
    "direct_message": Support(),
    "member_added": Support(),
    "member_removed": Support(
        caveat="the removed user stops watching first, and Stream may go on sending to a client that does not"
    ),
    "attachment": _needs("uploads"),
    "search": _needs("search"),
    "catch_up": Support(),
    "idle_session": Support(keeps_quiet=True),
    "webhook": Support(
        "the shard has the secret, and a webhook of the application for `message.new` leads to the agent, "
        "directly or forwarded unchanged",
        needs_listener=True,
    ),
}
GAPS = {
    "login": "Stream has no login: the application signs the tokens, and `connect` presents one",
    "push": (
        "Stream sends push notifications only to Apple, Google, Huawei and Xiaomi, "
        "where the agent cannot receive them"
    ),
}
WAIT_MAX_S = 5.0
"""A call waits this long at most for its turn, because the deadline of a search is running meanwhile."""
ACTIONS = frozenset({*REST_ACTIONS, probes.Appear, probes.Disappear, probes.Download}) - {StopWatching}
"""The actions of the fleet that `StreamProbes.perform` implements."""


class _Replay(msgspec.Struct):
    events: list[msgspec.Raw]


class _Hook(msgspec.Struct):
    enabled: Any = None
    webhook_url: Any = None
    event_types: list[str] | None = None
    product: Any = None
    """`chat`, `all` or missing for a hook that gets the chat's events. Stream also has video and feeds."""


class _Application(msgspec.Struct):
    webhook_url: Any = None
    """The only webhook of an older application."""
    event_hooks: list[_Hook] | None = None

    @property
    def reports_new_messages(self) -> bool:
        # A hook without `event_types` gets all events.
        hooks = [hook for hook in self.event_hooks or () if hook.enabled and hook.webhook_url]
        of_chat = [hook for hook in hooks if not hook.product or hook.product in ("chat", "all")]
        has_hook = any(not hook.event_types or "message.new" in hook.event_types for hook in of_chat)
        return has_hook or bool(self.webhook_url)


class _Settings(msgspec.Struct):
    app: _Application


class StreamProbes:
    """The base class of `StreamDriver`, which implements `ProbeDriver` and `RatedProbes`."""

    def __init__(self, shard: Shard, network: Network) -> None:
        self._shard = shard
        self._network = network
        self._api = Api(shard, network)
        self._client = StreamClient(shard, network, self._api)
        self._sessions: dict[str, list[SignalSession]] = {}
        """The open sessions of each user, the newest last."""
        self._appeared: dict[str, AsyncExitStack] = {}
        """Closes the connection of each user's `Appear`."""
        self._switched_on: set[tuple[str, str]] = set()
        """Channel type and switch. A switch that was once on is not read again."""
        self._has_webhook = False
        self._foreign = ForeignMessages()
        self._with_turn: set[str] = set()
        """The ids of the actions between `wait_turn` and `perform`."""

    async def aclose(self) -> None:
        """Close all connections that the driver has opened for itself."""
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._api.aclose)
            while self._appeared:
                _, connection = self._appeared.popitem()
                stack.push_async_exit(connection)

    async def prepare_probes(self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]]) -> None:
        self._foreign.own_users.update(user.name for user in users)
        await self._client.prepare(users, channels)

    @asynccontextmanager
    async def attach_probe(
        self, user: Canary, channels: Sequence[str], position: object = None
    ) -> AsyncIterator[SignalSession]:
        def make_session(websocket: DatedConnection, hello: Hello) -> SignalSession:
            return SignalSession(websocket, user, hello, self._network.wall(), self._foreign)

        async with self._client.connect(user, channels, make_session, presence=True) as session:
            if isinstance(position, float) and channels:
                await self._catch_up(user, session, channels, position)
            sessions = self._sessions.setdefault(user.name, [])
            sessions.append(session)
            try:
                yield session
            finally:
                sessions.remove(session)

    async def _catch_up(
        self, user: Canary, session: SignalSession, channels: Sequence[str], since_wall: float
    ) -> None:
        def body(version: Version) -> dict[str, Any]:
            return {"channel_cids": list(channels), "last_sync_at": version.time(since_wall)}

        call = ApiCall("POST", "/sync", {"connection_id": session.connection_id}, body, user.name)
        replay = await self._api.attach_reading(user, call, _Replay)
        session.put_first([event_in(event) for event in replay.events], trio.current_time())

    async def wait_turn(self, user: Canary, action: Action) -> None:
        rest = REST_ACTIONS.get(type(action))
        if rest is not None and rest.endpoint is not None:
            await self._api.pacer.wait_turn(rest.endpoint, WAIT_MAX_S)
            self._with_turn.add(action.id)

    async def perform(self, user: Canary, action: Action) -> Performed:
        if action.id not in self._with_turn:
            await self.wait_turn(user, action)
        self._with_turn.discard(action.id)
        match action:
            # These deletions would take the other user's message too. The sweep reads what is there before it
            # deletes.
            case probes.Delete() if self._foreign.are_in(action.target):
                raise probes.Withheld("another user has replied to the message, so canary does not delete it")
            case probes.DeleteChannel() if self._foreign.are_in(action.channel):
                raise probes.Withheld("another user has written in the channel, so canary does not delete it")
            case probes.Appear():
                return await self._appear(user, action)
            case probes.Disappear():
                await self._disappear(user)
                return Performed(trio.current_time(), user.node or UNKNOWN)
            case probes.Download():
                return await self._download(user, action.file)
            case probes.PostDirect():
                conversation = (await self._call(user, action)).ref
                action = probes.Post(action.id, conversation, action.traceparent, action.text)
            case probes.Post(hooked=True):
                await self._require_webhook(user)
            case probes.RemoveMember() if self._sessions.get(action.member.name):
                # Stream does not promise to end the watch of a removed member, and advises clients to end it
                # themselves.
                await self._call(action.member, StopWatching(action.id, action.channel, action.traceparent))
        return await self._call(user, action)

    async def _call(self, user: Canary, action: Action) -> Performed:
        rest = REST_ACTIONS[type(action)]
        await self._require_switch(user, action.channel, rest.switch)
        sessions = self._sessions.get(user.name)
        watch = {"connection_id": sessions[-1].connection_id} if sessions else {}
        request = rest.request(action, Actor(user.name, team_of(self._shard), watch))
        headers = {"Content-Type": request.content_type}
        caller = "" if rest.by_server else user.name
        call = ApiCall(request.method, request.path, request.query or {}, request.body, caller, headers)
        with default_span(action.traceparent):
            response, at = await self._send(user, call)
        node, build = node_of(self._shard, user, response), build_of(self._shard, response)
        with answered_by(node, build):
            if not response.is_success and (off := rest.refusal(action, response)):
                raise off
            decode(response, dict)  # raises for any other refusal
            fields = request.read(response) if request.read else {}
        return Performed(at, node, build, request.key, **fields)

    async def _send(self, user: Canary, call: ApiCall) -> tuple[httpx.Response, float]:
        response, at = await self._api.send(user, call)
        if response.status_code == 429:  # the fleet decides whether it lasts
            raise SenderRefused(problem_of(response).text, self._api.wait_s(response))
        return response, at

    async def _require_switch(self, user: Canary, channel: str, switch: str) -> None:
        # Some calls succeed although their function is switched off, and cause no event. Stream's clients
        # read the switches too.
        kind = channel.partition(":")[0]
        if not switch or (kind, switch) in self._switched_on:
            return
        query = ApiCall(
            "POST",
            f"{channel_path(channel)}/query",
            {},
            lambda _: {"state": False, "watch": False},
            user.name,
        )
        response, _ = await self._send(user, query)
        switches = decode(response, ChannelState).channel.config or {}
        if switches.get(switch) is False:
            raise switched_off(switch, channel, f"the channel type `{kind}` has `{switch}` off")
        self._switched_on.add((kind, switch))  # also if the answer does not list it
        self._switched_on.update((kind, name) for name, is_on in switches.items() if is_on is not False)

    async def _require_webhook(self, user: Canary) -> None:
        if not self._api.is_server:
            remedy = "give the shard the application's secret instead of `token_command`"
            raise FunctionOff("the signature of a webhook cannot be verified without the secret", remedy)
        if self._has_webhook:
            return
        response, _ = await self._send(user, ApiCall("GET", "/app", {}, None))
        if not decode(response, _Settings).app.reports_new_messages:
            remedy = (
                "add one that leads to `url` of [probes]; canary never changes the hooks of an application"
            )
            raise FunctionOff("the application has no webhook for `message.new`", remedy)
        self._has_webhook = True

    async def _appear(self, user: Canary, action: Action) -> Performed:
        await self._require_switch(user, action.channel, "connect_events")
        await self._disappear(user)
        stack = self._appeared[user.name] = AsyncExitStack()
        try:
            session = await stack.enter_async_context(self.attach_probe(user, ()))
        except AttachError as error:
            raise SendRefused(str(error)) from error
        return Performed(trio.current_time(), session.node, session.build, user.name)

    async def _disappear(self, user: Canary) -> None:
        if stack := self._appeared.pop(user.name, None):
            await stack.aclose()

    async def _download(self, user: Canary, url: str) -> Performed:
        response, at = await self._api.download(user, url)
        node, build = node_of(self._shard, user, response), build_of(self._shard, response)
        if not response.is_success:
            failure = SendUnanswered if response.is_server_error else SendRefused
            with answered_by(node, build):
                raise failure(f"the download failed: {problem_of(response).text}")
        return Performed(at, node, build, data=response.content)

    def read_hook(self, request: HookRequest) -> HookAnswer | None:
        return read_webhook(request, self._shard) if self._api.is_server else None

    async def sweep(self, users: Sequence[Canary], channels: Sequence[str], before_wall: float) -> None:
        await sweep(self._api, users, channels, before_wall)
