"""The `canary.drivers.probes.ProbeDriver` for Matrix."""

import secrets
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any

import trio

from canary.config import Shard
from canary.drivers import (
    AttachError,
    LookFailed,
    OwnFault,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    probes,
)
from canary.drivers.cleanup_pace import CleanupPace
from canary.drivers.matrix.actions import (
    REQUESTS,
    ActionContext,
    MatrixRequest,
    in_room,
    kick,
    presence_path,
    result_of,
)
from canary.drivers.matrix.admission import PROBES, Admission, RoomPlan, creation_content
from canary.drivers.matrix.cleanup import (
    has_admin,
    invited_to,
    old_files,
    old_rooms,
    remove_file,
    remove_room,
)
from canary.drivers.matrix.errors import REMEDIES, decode_success
from canary.drivers.matrix.functions import ADMIN_TOKEN, AS_TOKEN, HS_TOKEN
from canary.drivers.matrix.homeserver import RETENTION, Account, unique_ms
from canary.drivers.matrix.hooks import (
    PING_PATH,
    PUSH_PATH,
    TRANSACTIONS_PATH,
    read_push,
    read_transaction,
)
from canary.drivers.matrix.limits import EVENTS, INVITATIONS, PRESENCE, ActionTurns, Allowance, Use
from canary.drivers.matrix.login import CLIENT, MatrixTokens, has_password, login_at
from canary.drivers.matrix.requests import Answer, send
from canary.drivers.matrix.rooms import Rooms, at_once, creating, in_turn, joining
from canary.drivers.matrix.signals import FILTER, MatrixProbeSession
from canary.drivers.net.tracing import default_span
from canary.drivers.probes import Action, FunctionOff, HookAnswer, HookRequest, Performed
from canary.drivers.text import clean_name
from canary.events import UNKNOWN, Canary, CanaryName

WAIT_MAX_S = 60.0
"""The longest that an action waits for a rate limit."""

NO_PRESENCE = ("", "unknown")
PRESENCE_LAG_S = 1.0
"""The time in which Dendrite stores a change of presence."""

HIDDEN_HISTORY = {"type": "m.room.history_visibility", "content": {"history_visibility": "joined"}}
"""Keeps from a member who is added again the messages from its time outside. Only for Synapse: in such a room
Dendrite at times takes a user's earlier membership for the present one, and withholds a message.
"""

WITHOUT_ROOM = (
    probes.LogIn,
    probes.Appear,
    probes.Disappear,
    probes.CreateChannel,
    probes.DeleteChannel,
    probes.Upload,
    probes.Download,
    probes.DeleteFile,
    probes.EnablePush,
    probes.DisablePush,
)
"""The actions whose channel need not have a room."""

ACTIONS = frozenset(
    {*REQUESTS, probes.LogIn, probes.RemoveMember, probes.DeleteChannel, probes.DeleteFile, probes.Disappear}
)
"""The actions that `MatrixProbes.perform` implements."""


class MatrixProbes:
    """The base class of `MatrixDriver`, which implements `ProbeDriver`.

    `logged_in` returns the account of a user, and logs it in if necessary. `log_in_apart` is for
    `Admission`.
    """

    def __init__(
        self,
        shard: Shard,
        logged_in: Callable[[Canary], Awaitable[Account]],
        log_in_apart: Callable[[Canary], Awaitable[Account]],
        allowance: Allowance,
        wall: Callable[[], float],
    ) -> None:
        self._shard = shard
        self._account_of = logged_in
        self._allowance = allowance
        self._wall = wall
        self._accounts: dict[CanaryName, Account] = {}
        self._admission = Admission(shard, self._accounts, log_in_apart, allowance)
        self._rooms = Rooms(allowance, self._admission)
        self._sessions = count(1)
        self._push_secret = secrets.token_hex(16)
        self._members: dict[str, Sequence[Canary]] = {}
        """Of each lasting channel, the owner first."""
        self._invited: dict[str, Sequence[Canary]] = {}
        """Of each channel, the users that probes have invited and not yet removed."""
        self._turns = ActionTurns()
        self._cleanup_pace = CleanupPace()

    # --- users and rooms ------------------------------------------------------------------------------------

    async def prepare_probes(self, users: Sequence[Canary], channels: Mapping[str, Sequence[Canary]]) -> None:
        self._members |= channels
        logged_in = await in_turn(users, self._account_of)
        await at_once(logged_in, self._in_its_rooms)

    async def _in_its_rooms(self, user: Canary) -> Account:
        """Return the user's account, after it has entered the lasting rooms of which it is a member."""
        account = await self._account_of(user)
        plans = [
            await self._lasting_room(channel)
            for channel, members in self._members.items()
            if channel not in account.rooms and any(member.name == user.name for member in members)
        ]
        if plans:
            await self._rooms.enter(account, plans)
        return account

    async def _lasting_room(self, channel: str) -> RoomPlan:
        # A user may create only ten rooms. So the member with the fewest creates it, and its invitation makes
        # the owner an equal.
        load = Counter(member.name for members in self._members.values() for member in members)
        members = self._members[channel]
        owner = await self._account_of(members[0])
        creator = await self._account_of(min(members, key=lambda member: load[member.name]))
        settings = {
            "name": f"{PROBES}: {channel}",
            "preset": "trusted_private_chat",
            "invite": [] if creator is owner else [owner.name],
            "initial_state": [RETENTION, HIDDEN_HISTORY] if creator.is_on_synapse else [RETENTION],
        }
        return RoomPlan(channel, creator, creator.server, [one.name for one in members], settings=settings)

    async def _direct_room(self, account: Account, to: Account) -> str:
        channel = f"direct:{account.canary.name}-{to.canary.name}"
        settings = {
            "name": PROBES,
            "preset": "private_chat",
            "is_direct": True,
            "invite": [to.name],
        }
        plan = RoomPlan(channel, account, account.server, settings=settings)
        for member in (account, to):
            if channel not in member.rooms:
                await self._rooms.enter(member, [plan])
        return account.rooms[channel]

    async def _context_of(self, user: Canary, action: Action) -> tuple[Account, ActionContext]:
        """Prepare all users and rooms that an action needs. Raises SendRefused or OwnFault."""
        try:
            account = await self._in_its_rooms(user)
            await account.renew_in_time()
            others = {other.name: await self._account_of(other) for other in _others(action)}
            if isinstance(action, probes.PostDirect):
                room = await self._direct_room(account, others[action.to.name])
            else:
                room = self._rooms.ids.get(action.channel, "")
        except AttachError as error:
            raise SendRefused(str(error)) from error
        if not room and not isinstance(action, WITHOUT_ROOM):
            raise SendRefused(f"there is no room for {action.channel}")
        return account, ActionContext(
            account.name,
            room,
            lambda other: others[other.name].name,
            self._push_secret,
            self._wall(),
            creation_content(self._shard),
        )

    @asynccontextmanager
    async def attach_probe(
        self, user: Canary, channels: Sequence[str], position: object = None
    ) -> AsyncIterator[MatrixProbeSession]:
        """Implement `ProbeDriver.attach_probe`.

        A session of Matrix has all rooms of its user, so `channels` is not needed.
        """
        account = await self._in_its_rooms(user)
        try:
            if position is None:
                first = await account.begin(is_brief=len(account.rooms) > 1)
            else:
                first = await account.news(str(position), unique_ms(), sync_filter=FILTER)
            session = MatrixProbeSession(account, first, f"{clean_name(account.name)}/{next(self._sessions)}")
        except (LookFailed, SessionEnded) as error:
            raise AttachError(str(error), violation=error.violation) from error
        yield session

    # --- rate limits ----------------------------------------------------------------------------------------

    async def wait_turn(self, user: Canary, action: Action) -> None:
        with suppress(SendRefused, OwnFault):  # `perform` reports it
            await self._context_of(user, action)
        uses = self._uses(user, action)
        await self._allowance.take(uses, WAIT_MAX_S)
        await self._turns.begin(action, stores=(EVENTS, user.name) in uses)
        self._allowance.postpone(uses)

    def _uses(self, user: Canary, action: Action) -> list[Use]:
        """Return the rate limits against which the action counts."""
        event = (EVENTS, user.name)
        invited = self._invited.get(action.channel, ())
        match action:
            case (
                probes.Post()
                | probes.PostDirect()
                | probes.Edit()
                | probes.Delete()
                | probes.React()
                | probes.Reply()
            ):
                return [event]
            case probes.LogIn() if has_password(self._shard):
                return [login_at(self._shard)]
            case probes.Appear():
                return [(PRESENCE, user.name)]
            case probes.CreateChannel():
                return creating(user)
            case probes.Join():
                return joining(user)
            case probes.AddMember():
                return [event, (INVITATIONS, action.member.name)]
            case probes.RemoveMember() if action.member in invited:
                return [event]
            case probes.DeleteChannel() if invited and ADMIN_TOKEN not in self._shard.secrets:
                return [event, *((EVENTS, member.name) for member in invited)]
        return []

    # --- actions --------------------------------------------------------------------------------------------

    async def perform(self, user: Canary, action: Action) -> Performed:
        if action not in self._turns:
            await self.wait_turn(user, action)
        try:
            return await self._perform(user, action)
        finally:
            self._turns.end(action)

    async def _perform(self, user: Canary, action: Action) -> Performed:
        account, context = await self._context_of(user, action)
        match action:
            case probes.LogIn():
                return await _log_in(account, action)
            case probes.RemoveMember():
                await self._remove_member(account, action, context)
            case probes.DeleteChannel():
                await self._delete_channel(account, action.channel)
            case probes.DeleteFile():
                await remove_file(account, action.file)
            case probes.Disappear():
                pass  # each `Appear` has a new status text, and Synapse allows one change in 10 s
            case _:
                return await self._call(account, action, context)
        return Performed(trio.current_time(), account.canary.node or UNKNOWN, key=action.id)

    async def _call(self, account: Account, action: Action, context: ActionContext) -> Performed:
        if isinstance(action, probes.Post) and action.hooked:
            await _wake_application_service(account)
        elif isinstance(action, probes.AddMember):
            await self._remove_member(account, action, context)  # one that a killed agent has left
            self._invited[action.channel] = (*self._invited.get(action.channel, ()), action.member)
        request = REQUESTS[type(action)](action, context)
        with default_span(action.traceparent):
            answer = await send(account, request)
        fields: dict[str, Any] = {"key": request.key or action.id}
        if isinstance(action, probes.Download):
            fields["data"] = answer.response.content
        else:
            fields |= result_of(action, context, answer)
        if isinstance(action, probes.CreateChannel):
            self._rooms.ids[action.channel] = fields["ref"]
            self._invited[action.channel] = action.members
        elif isinstance(action, probes.Appear):
            await _require_presence(account)
        return _performed(account, answer, **fields)

    async def _remove_member(
        self, owner: Account, action: probes.AddMember | probes.RemoveMember, context: ActionContext
    ) -> None:
        member_id = context.user_id(action.member)
        invited = self._invited.get(action.channel, ())
        self._invited[action.channel] = [user for user in invited if user != action.member]
        # `wait_turn` has reserved the kick only for the removal of a user whom this agent has invited.
        is_reserved = isinstance(action, probes.RemoveMember) and action.member in invited
        if not is_reserved:
            if not await _is_joined_or_invited(owner, context.room, member_id):
                return
            await self._allowance.take([(EVENTS, owner.canary.name)])
        await send(owner, kick(context.room, member_id))

    async def _delete_channel(self, owner: Account, channel: str) -> None:
        members = self._invited.pop(channel, ())
        room = self._rooms.ids.pop(channel, "")
        if not room:  # its creation got no answer, and `sweep` finds it
            return
        if not has_admin(owner):  # each member must leave by itself
            for member in members:
                await remove_room(await self._account_of(member), room)
        await remove_room(owner, room)

    def read_hook(self, request: HookRequest) -> HookAnswer | None:
        if request.path.endswith(PUSH_PATH):
            return read_push(request, self._push_secret)
        if TRANSACTIONS_PATH in request.path and HS_TOKEN in self._shard.secrets:
            return read_transaction(request, self._shard.secrets[HS_TOKEN].reveal())
        return None

    async def sweep(self, users: Sequence[Canary], channels: Sequence[str], before_wall: float) -> None:
        """Implement `ProbeDriver.sweep` for rooms and files. Messages are left to `remove_heartbeats`."""
        for user in users:
            account = await self._account_of(user)
            await self._cleanup_pace.wait()
            for room in await old_rooms(account, before_wall):
                for invited in await invited_to(account, room):
                    await self._allowance.take([(EVENTS, user.name)])
                    await send(account, kick(room, invited))
                await self._allowance.take([(EVENTS, user.name)])
                async with self._cleanup_pace.deleting():
                    await remove_room(account, room)
            for file in await old_files(account, before_wall):
                async with self._cleanup_pace.deleting():
                    await remove_file(account, file)


def _others(action: Action) -> Sequence[Canary]:
    match action:
        case probes.PostDirect():
            return [action.to]
        case probes.AddMember() | probes.RemoveMember():
            return [action.member]
        case probes.CreateChannel():
            return action.members
    return []


async def _is_joined_or_invited(asker: Account, room: str, user_id: str) -> bool:
    request = MatrixRequest("GET", in_room(room, "state", "m.room.member", user_id))
    state = await send(asker, request, allowed=[404])
    return state.response.is_success and state.decoded(dict).get("membership") in ("join", "invite")


def _performed(account: Account, answer: Answer, **fields: Any) -> Performed:
    return Performed(answer.at, account.node_of(answer.response), account.build_of(answer.response), **fields)


async def _log_in(account: Account, action: Action) -> Performed:
    if not has_password(account.shard):
        await account.reissue()
        answer = await send(account, MatrixRequest("GET", f"{CLIENT}/account/whoami"))
        return _performed(account, answer, key=action.id)
    remedy = "set `password_config.enabled: true` in Synapse"
    request = MatrixRequest("POST", f"{CLIENT}/login", account.probing_login(), off_remedy=remedy)
    try:
        async with account.policy.password(account.canary.name, account.canary.url):
            answer = await send(account, request, allowed=(403, 429))
            if not answer.response.is_success:
                decode_success(answer.response, MatrixTokens, account.shard, REMEDIES)  # raises
    except Unauthorized as error:
        raise FunctionOff(str(error), "permit this call to the users of the probes") from None
    except AttachError as error:
        raise SendRefused(str(error)) from None
    token = answer.decoded(MatrixTokens).access_token
    with suppress(SendRefused, SendUnanswered, OwnFault):  # the next logout ends all logins of the device
        await send(account, MatrixRequest("POST", f"{CLIENT}/logout", {}, is_routed=True, token=token))
    return _performed(account, answer, key=action.id)


async def _require_presence(account: Account) -> None:
    # With presence switched off, Synapse confirms a change and drops it.
    problem = "the homeserver ignores changes of presence"
    presence = await _read_presence(account)
    if presence == {"presence": "offline"}:
        raise FunctionOff(problem, "set `presence.enabled: true` in Synapse")
    # So does Dendrite, where the user then has none. It also has none for a moment after the first change.
    if presence.get("presence") in NO_PRESENCE:
        await trio.sleep(PRESENCE_LAG_S)
        if (await _read_presence(account)).get("presence") in NO_PRESENCE:
            raise FunctionOff(problem, "set `presence.enable_inbound` and `enable_outbound` in Dendrite")


async def _read_presence(account: Account) -> dict[str, Any]:
    answer = await send(account, MatrixRequest("GET", presence_path(account.name), is_routed=True))
    return answer.decoded(dict[str, Any])


async def _wake_application_service(account: Account) -> None:
    # After the agent was away, Synapse holds webhooks back for up to 512 s. A ping that succeeds ends that
    # wait.
    given = account.shard.secrets
    if HS_TOKEN not in given:
        remedy = f"give `{HS_TOKEN}_env` or `{HS_TOKEN}_file` in shard `{account.shard.name}`"
        raise FunctionOff("no application service is configured", remedy)
    if AS_TOKEN not in given:
        return
    try:
        answer = await send(
            account,
            MatrixRequest("POST", PING_PATH, {}, is_routed=True, token=given[AS_TOKEN].reveal()),
            allowed=[401],
        )
    except SendRefused, SendUnanswered:
        return  # the webhook decides
    if answer.response.status_code == 401:
        raise FunctionOff(
            "the homeserver knows no application service with this `as_token`",
            "add its registration to `app_service_config_files`, and restart Synapse",
        )
