"""Keeps canary's rooms private, and lets its own users in.

Synapse allows a user five invitations, and then one in 333 s. So only the first room of the heartbeats needs
one, and the members of that *key room* may join the others. A user is invited by another one of its agent. If
none of them is in the room, the *keeper* does that: a user to which each agent can log in.
"""

import hmac
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import trio
from msgspec.structs import replace

from canary.config import Shard
from canary.drivers import AttachError, DriverError, Unauthorized
from canary.drivers.authors import regions_of
from canary.drivers.calls import InvalidRequest
from canary.drivers.matrix.federation.keys import PAIRS
from canary.drivers.matrix.homeserver import RETENTION, Account, NotInvited, RoomState
from canary.drivers.matrix.limits import EVENTS, Allowance
from canary.drivers.matrix.login import has_password
from canary.drivers.net.tls import warn_once
from canary.events import Canary, CanaryName

HEARTBEATS, PROBES = "Heartbeats of test clients", "Probes of test clients"
"""The name of each room that canary creates begins with one of these."""
KEEPER = "canary-keeper-"
JOIN_RULES, POWER_LEVELS = "m.room.join_rules", "m.room.power_levels"
INVITE_ONLY = {"join_rule": "invite"}
RESTRICTED_VERSION = 8
"""The first room version in which the members of another room may join."""
INVITED_MAX = 10
"""The most invitations with which Synapse creates a room. They count against no limit."""
INVITERS_MAX = 3
"""So many members are asked for an invitation, because the node of one may be down."""
INVITED_S, INVITED_EVERY_S = 5.0, 0.5
"""How long and how often to join after an invitation, which other processes of the server get later."""


class RoomPlan(NamedTuple):
    """The room of a channel, and who creates it on the homeserver `home` if it does not exist."""

    channel: str
    creator: Account
    home: str
    members: Collection[str] = ()
    """The canaries that are invited to a new room, if they have logged in on `home`."""
    key_channel: str = ""
    """Of a room for heartbeats: the channel of its key room, which may be itself. Else empty."""
    settings: Mapping[str, Any] = {}
    """Fields of `/createRoom` that replace those of a room for heartbeats."""


class Admission:
    """Creates and joins the rooms of one driver.

    `accounts` are those of the driver. `log_in_apart` returns a new account that is not among them.
    """

    def __init__(
        self,
        shard: Shard,
        accounts: Mapping[CanaryName, Account],
        log_in_apart: Callable[[Canary], Awaitable[Account]],
        allowance: Allowance,
    ) -> None:
        self._shard = shard
        self._accounts = accounts
        self._log_in_apart = log_in_apart
        self._apart: dict[CanaryName, Account] = {}
        self._allowance = allowance
        self._examined: set[str] = set()
        """The channels for which `make_private` has been called."""
        self._private: dict[str, str] = {}
        """Channel -> id of its room, if that is known not to be public."""
        self._inviting, self._examining = trio.Lock(), trio.Lock()

    async def join(self, account: Account, plan: RoomPlan) -> None:
        """Make the account a member of a room, which it creates if necessary.

        Raises AttachError, LoginHeld and OwnFault.
        """
        try:
            if await account.join(plan.channel, plan.home, lambda: self._new_room(account, plan)):
                self._examined.add(plan.channel)
                self._private[plan.channel] = account.rooms[plan.channel]
        except NotInvited as refusal:
            async with self._inviting:  # a user who has joined can invite the next one
                await self._invite(account, plan, refusal)
                await _join_invited(account, plan)

    async def _new_room(self, creator: Account, plan: RoomPlan) -> dict[str, Any]:
        invited = [
            account.name
            for name, account in self._accounts.items()
            if name in plan.members and account is not creator and account.server == creator.server
        ]
        state: list[Mapping[str, Any]] = [RETENTION]
        if (rule := self._join_rule(plan)) != INVITE_ONLY:
            state.append({"type": JOIN_RULES, "content": rule})
            invited = []
        elif plan.key_channel:
            invited = [*await self._keeper_ids(creator), *invited]
        return {
            "name": f"{HEARTBEATS}: {plan.channel}",
            "preset": "private_chat",
            "initial_state": state,
            "creation_content": creation_content(self._shard),
            **plan.settings,
            "invite": list(dict.fromkeys([*plan.settings.get("invite", ()), *invited]))[:INVITED_MAX],
        }

    def _join_rule(self, plan: RoomPlan) -> Mapping[str, Any]:
        if plan.key_channel == plan.channel or plan.key_channel not in self._private:
            return INVITE_ONLY
        allowed = {"type": "m.room_membership", "room_id": self._private[plan.key_channel]}
        return {"join_rule": "restricted", "allow": [allowed]}

    # --- invitations ----------------------------------------------------------------------------------------

    async def _invite(self, guest: Account, plan: RoomPlan, refusal: NotInvited) -> None:
        room = await guest.find_room(plan.channel, plan.home)
        failure: DriverError = refusal
        for member in await self._members_of(room, guest):
            try:
                return await self._invite_by(member, room, guest.name)
            except AttachError as error:
                failure = error
        keeper = self._keeper(guest, plan.home)
        if failure is refusal and plan.key_channel and keeper.name != guest.canary.name:
            try:
                account = await self._logged_in(keeper)
                await account.join(plan.channel, plan.home)
                return await self._invite_by(account, room, guest.name)
            except NotInvited:
                pass
            except (Unauthorized, InvalidRequest) as error:
                failure = error
        raise AttachError(
            f"{guest.name} is not invited to the room of {plan.channel}, and no test client can invite it; "
            f"invite it as a member of that room, or give the shard another `channel` ({failure})",
            code=refusal.code,
        )

    async def _members_of(self, room: str, guest: Account) -> list[Account]:
        """Return some of the driver's accounts that are in a room.

        The newest come first, because an invitation takes one message from the inviter's rate limit.
        """
        others = [one for one in [*self._accounts.values()][::-1] if one.token and one is not guest]
        members = [one for one in others if room in one.rooms.values()]
        for account in others:
            with suppress(AttachError):
                if not members and room in await account.joined_rooms():
                    members.append(account)
        return members[:INVITERS_MAX]

    async def _invite_by(self, member: Account, room: str, user_id: str) -> None:
        await self._allowance.take([(EVENTS, member.canary.name)])
        await member.invite(room, user_id)

    def _keeper(self, account: Account, home: str) -> Canary:
        """Return the keeper. Without the registration secret, it is the first canary of the shard."""
        shard, canary = self._shard, account.canary
        if has_password(shard):
            at_home = (one.canary for one in self._accounts.values() if one.server == home)
            door = canary if account.server == home else next(at_home, canary)
            return replace(door, name=keeper_name(shard), member=False, sends=False)
        entries = [entry for entry in shard.entries if is_federated(shard) and entry.node == canary.node]
        return replace(canary, name=CanaryName(f"{shard.region}-at-{(entries or shard.entries)[0].name}"))

    async def _keeper_ids(self, creator: Account) -> list[str]:
        """Return the user id of the keeper, or nothing if it needs no invitation or has no token here."""
        keeper = self._keeper(creator, creator.server)
        if has_password(self._shard) and creator.is_on_synapse:
            return [f"@{keeper.name}:{creator.server}"]  # it is registered when an agent first needs it
        try:
            user_id = (await self._logged_in(keeper)).name
        except Unauthorized, InvalidRequest:
            return []
        return [] if user_id == creator.name else [user_id]

    # --- rooms that are public ------------------------------------------------------------------------------

    async def make_private(self, member: Account, plan: RoomPlan) -> None:
        """Close the room of a channel if canary has created it as a public one. Only the first call acts.

        A failure is logged, because the room still works.
        """
        async with self._examining:  # no room is planned before the key room is known to be private
            if plan.channel in self._examined:
                return
            self._examined.add(plan.channel)
            room = member.rooms[plan.channel]
            try:
                if not await member.is_public(room) or await self._close(member, room, plan):
                    self._private[plan.channel] = room
            except DriverError as error:
                warn_once(f"The room of {plan.channel} may be open to all until the next start: {error}")

    async def _close(self, member: Account, room: str, plan: RoomPlan) -> bool:
        """Return False, and change nothing, if this agent has no user who has created the room."""
        state = await member.state(room)
        creation = _event_of(state, "m.room.create")
        name = _event_of(state, "m.room.name").content.get("name")
        creator = await self._account_of(creation.sender, member) if is_canary_title(name) else None
        if creator is None:
            return False

        async def put(kind: str, content: Mapping[str, Any]) -> None:
            await self._allowance.take([(EVENTS, creator.canary.name)])
            await creator.put_state(room, kind, content)

        version = str(creation.content.get("room_version", 1))
        is_recent = version.isdecimal() and int(version) >= RESTRICTED_VERSION
        rule = self._join_rule(plan) if is_recent else INVITE_ONLY
        if rule == INVITE_ONLY and plan.key_channel:
            if (levels := _event_of(state, POWER_LEVELS).content).get("invite"):
                await put(POWER_LEVELS, {**levels, "invite": 0})
            known = {one.state_key for one in state if one.content.get("membership") in ("join", "invite")}
            for keeper in set(await self._keeper_ids(creator)) - known:
                await self._invite_by(creator, room, keeper)
        await put(JOIN_RULES, rule)
        return True

    async def _account_of(self, user_id: str, member: Account) -> Account | None:
        """Return the account of a canary, if this agent can log in to it."""
        for account in self._accounts.values():
            if account.name == user_id:
                return account
        name, _, server = user_id.removeprefix("@").partition(":")
        if has_password(self._shard) and server == member.server and regions_of(name):
            return await self._logged_in(replace(member.canary, name=CanaryName(name), member=False))
        return None

    async def _logged_in(self, user: Canary) -> Account:
        account = self._accounts.get(user.name)
        if account is None or not account.token:
            account = self._apart.get(user.name) or await self._log_in_apart(user)
            self._apart[user.name] = account
        return account


async def _join_invited(account: Account, plan: RoomPlan) -> None:
    give_up_at = trio.current_time() + INVITED_S
    while trio.current_time() < give_up_at:
        with suppress(NotInvited):
            await account.join(plan.channel, plan.home)
            return
        await trio.sleep(INVITED_EVERY_S)
    await account.join(plan.channel, plan.home)


def _event_of(state: Sequence[RoomState], kind: str) -> RoomState:
    return next((one for one in state if one.type == kind and not one.state_key), RoomState(kind))


def is_canary_title(name: object) -> bool:
    """Return whether a room has a name that canary gives to the rooms that it creates."""
    return isinstance(name, str) and name.startswith((HEARTBEATS, PROBES))


def keeper_name(shard: Shard) -> CanaryName:
    """Return the keeper's name with the registration secret. A stranger cannot guess and register it."""
    return CanaryName(KEEPER + hmac.digest(shard.secret.reveal().encode(), b"keeper", "sha256").hex()[:10])


def is_federated(shard: Shard) -> bool:
    return shard.options["rooms"] == PAIRS or bool(shard.options["home"])


def creation_content(shard: Shard) -> dict[str, Any]:
    return {"m.federate": is_federated(shard)}
