"""Finds out whether a probe has failed because of its user's account, and not because of its function.

An *entry* is one address of a shard, usually that of a node. Up to three entries form a *team*. Each user of
the probes has one `Role` at one entry. So a chat that fails for a share of its accounts would look as if some
functions failed on some nodes. Therefore a user whose call or wait in a probe has failed gets an
*account test*: it must connect, send a plain message and receive one.

The judge gets the result as a `Visited` (see `canary.judge.probes.accounts`). Its `can_send` and
`can_receive` are each True, False, or None for "not tested". A failed test counts only if other users, the
*controls*, pass the same test. One user of each required kind must pass:

    kind           who                                    shows that              required
    counterparts   same task, usually at other entries    the chat works          if there are any
    neighbours     the senders at the user's own entry    its node accepts sends  see `_controls_for`
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from typing import NamedTuple

import trio
from msgspec.structs import replace

from canary.drivers import DriverError
from canary.drivers.probes import Delete, FunctionOff, Notice, Performed, Post
from canary.events import Canary, Visited
from canary.fleet.probes.batch import TeamEntry, action_fields
from canary.fleet.probes.chat import NotJudged
from canary.fleet.probes.steps.parts import TARGET_S, await_signal, probe_text
from canary.fleet.probes.users import ProbeUser
from canary.functions import Role

COOLDOWN_S = 120.0
"""The time until a user that has passed may be tested again."""

RECHECK_S = 20.0
"""The time between two tests of a user that has failed."""

SESSION_S = 3.0
"""The time that a user gets to replace its session."""

SENDERS = (Role.PROBER, Role.PEER)
"""The users that must send in their test. Both roles are members of the team's common channel."""
RECEIVERS = (*SENDERS, Role.READER, Role.IDLE, Role.LONG_IDLE)
"""The users whose probes need events on their session. The others only have to connect."""


class _TestMessage(NamedTuple):
    """A test message that the chat has accepted."""

    sender: ProbeUser
    action_id: str
    channel: str
    posted: Performed


class _Controls(NamedTuple):
    counterparts: list[ProbeUser]
    neighbours: list[ProbeUser]


class AccountTests:
    """The account tests of one team. Start `follow` for each user whose step has failed.

    Args:
        epoch: the id of this run, with which the ids of all calls begin.
        can_post: False if no function of the shard sends a message. The driver may then be unable to, and
            the test only connects.
        tell: passes a result to the judge.
    """

    def __init__(
        self, entries: Sequence[TeamEntry], epoch: str, can_post: bool, tell: Callable[[Visited], None]
    ) -> None:
        self._entries = entries
        self._epoch = epoch
        self._can_post = can_post
        self._tell = tell
        self._chat = entries[0].chat
        self._entry_of: dict[ProbeUser, TeamEntry] = {}
        self._role_of: dict[ProbeUser, Role] = {}
        for entry in entries:
            for role, user in entry.users.items():
                self._entry_of[user] = entry
                self._role_of[user] = role
        self._not_due: set[ProbeUser] = set()
        """The users that are being tested, or have passed within `COOLDOWN_S`."""
        self._numbers = count()

    def is_due(self, user: ProbeUser) -> bool:
        """Return True if the user is one of this team, and was not tested lately."""
        return user in self._entry_of and user not in self._not_due

    async def follow(self, user: ProbeUser) -> None:
        """Test a user. After a confirmed failure, go on until it passes. Then wait for `COOLDOWN_S`."""
        if not self.is_due(user):
            return
        self._not_due.add(user)
        try:
            result = await self._test_with_controls(user)
            if result.has_failed:
                await self._repeat_until_passed(user, result)
            await trio.sleep(COOLDOWN_S)
        finally:
            self._not_due.remove(user)

    async def _repeat_until_passed(self, user: ProbeUser, result: Visited) -> None:
        """Report a failed test, and all further ones up to the first that the user passes."""
        while not _has_passed(result):
            self._tell(result)
            if result.has_failed and user.canary.is_balanced:
                user.replace_session()  # it may then reach another node
            await trio.sleep(RECHECK_S)
            result = await self._test_with_controls(user)
        self._tell(result)

    async def _test_with_controls(self, user: ProbeUser) -> Visited:
        """Test a user. A failure is returned as not judged unless the controls confirm it."""
        result = await self._test(user)
        if not result.has_failed:
            return result
        if _only_fails_to_receive(result):
            # If the controls receive nothing either, this test is not judged. The judge must then find the
            # cause with other accounts, so it gets the failure now.
            self._tell(replace(result, is_unconfirmed=True))
        if await self._do_controls_confirm(user, result):
            return result
        return _unjudged(user, result.began_at)

    async def _do_controls_confirm(self, user: ProbeUser, failure: Visited) -> bool:
        """Return True if other users show that the account is the cause, and not the chat or the node."""
        counterparts, neighbours = self._controls_for(user, failure)
        if not counterparts and not neighbours:
            return False
        if counterparts and not await self._any_passes(counterparts):
            return False
        if neighbours and not await self._any_passes(neighbours):
            return False
        cannot_connect = not failure.can_send and not failure.can_receive and not user.has_session
        if cannot_connect and counterparts:
            # Its node may refuse all new sessions, while the canaries there keep their old ones.
            return await _is_refused_alone(user, counterparts)
        return True

    def _controls_for(self, user: ProbeUser, failure: Visited) -> _Controls:
        counterparts = self._counterparts_of(user, failure)
        if counterparts and not failure.can_receive:
            return _Controls(counterparts, neighbours=[])  # the canaries show whether its node delivers
        # It has no counterparts, or it only fails to send. Its node may refuse messages in some channels.
        return _Controls(counterparts, neighbours=_other_senders(self._entry_of[user], user))

    def _counterparts_of(self, user: ProbeUser, failure: Visited) -> list[ProbeUser]:
        """Return the controls with the user's task: usually those with its role at the other entries."""
        role = self._role_of[user]
        if _only_fails_to_receive(failure) and role in SENDERS:
            # It receives nothing in the common channel. All users of one role may fail by chance, so both
            # roles are controls. Those that have received most recently come first.
            counterparts = []
            for entry in self._entries:
                counterparts += _other_senders(entry, user)
            return sorted(counterparts, key=lambda control: control.inbox.last_at, reverse=True)
        return [entry.users[role] for entry in self._entries if entry is not self._entry_of[user]]

    async def _any_passes(self, users: Sequence[ProbeUser]) -> bool:
        for user in users:
            result = await self._test(user)
            if _has_passed(result):
                return True
        return False

    async def _test(self, user: ProbeUser) -> Visited:
        """Make one account test. A user that gets no session can neither send nor receive."""
        began_at = trio.current_time()
        if self._chat.is_limiting:
            return _unjudged(user, began_at)
        try:
            if user.keeps_session:
                await user.wait_for_session(began_at + SESSION_S)
                return await self._send_and_receive(user, began_at)
            async with user.lock, user.session():
                return await self._send_and_receive(user, began_at)
        except NotJudged, FunctionOff:
            return _unjudged(user, began_at)
        except DriverError as error:
            return _result(user, began_at, can_send=False, can_receive=False, error=str(error))

    async def _send_and_receive(self, user: ProbeUser, began_at: float) -> Visited:
        """Test a user that has a session. What its role does not need counts as working."""
        role = self._role_of[user]
        can_send = True
        can_receive = True
        error = ""
        if self._can_post and role in SENDERS:
            try:
                message = await self._post(user, addressee=None)
                await self._delete(message)
            except FunctionOff:
                raise  # it is a `DriverError`, but no failure of the account
            except DriverError as refusal:
                can_send = False
                error = str(refusal)
        if self._can_post and role in RECEIVERS:
            can_receive = await self._test_receiving(user)
        return _result(user, began_at, can_send, can_receive, error)

    async def _test_receiving(self, user: ProbeUser) -> bool:
        """Return whether the user gets a message from the first other user that can send one."""
        for sender in self._senders_to(user):
            if sender is user or not sender.has_session:
                continue
            # While the user is marked as waiting, a probe that fails does not replace its silent session.
            # That would void the test.
            with suppress(DriverError), user.awaiting():
                return await self._test_delivery(sender, user)
        raise NotJudged("no other user can send")

    def _senders_to(self, user: ProbeUser) -> list[ProbeUser]:
        """Return the senders that share a channel with the user.

        Those of its own entry come first, so that a fault between the nodes does not matter.
        """
        own_entry = self._entry_of[user]
        other_entries = [entry for entry in self._entries if entry is not own_entry]
        # A user outside the common channel gets the message in its own channel, from a `Role.PEER`.
        roles = SENDERS if self._role_of[user] in SENDERS else (Role.PEER,)
        senders = []
        for entry in (own_entry, *other_entries):
            senders += [entry.users[role] for role in roles if role in entry.users]
        return senders

    async def _test_delivery(self, sender: ProbeUser, receiver: ProbeUser) -> bool:
        """Send a message, wait for it at `receiver`, and delete it. Return whether it has arrived."""
        is_in_common_channel = self._role_of[receiver] in SENDERS
        since = trio.current_time()
        message = await self._post(sender, addressee=None if is_in_common_channel else receiver.canary)
        until = trio.current_time() + TARGET_S
        signal = await await_signal(receiver, Notice.MESSAGE, message.posted.key, since, until)
        receiver.idle_since = trio.current_time()
        await self._delete(message)
        if signal is None:
            receiver.require_session(since)  # raises `NotJudged` if its session has ended or was replaced
        return signal is not None

    async def _post(self, sender: ProbeUser, addressee: Canary | None) -> _TestMessage:
        """Send a message in the addressee's own channel or, without one, in the common channel."""
        team = self._entry_of[sender].team
        channel = team.common if addressee is None else team.own_channel(addressee)
        action_id = f"{self._epoch}.{sender.name}.test.{next(self._numbers)}"
        post = Post(*action_fields(action_id, channel), probe_text(action_id), to=addressee)
        await self._chat.wait_turn(sender.canary, post)
        return _TestMessage(sender, action_id, channel, await self._chat.perform(sender.canary, post))

    async def _delete(self, message: _TestMessage) -> None:
        sender = message.sender
        if not self._entry_of[sender].deletes:
            return
        deletion = Delete(*action_fields(f"{message.action_id}.1", message.channel), message.posted.ref)
        with suppress(DriverError, NotJudged):  # the regular sweep deletes it later
            await self._chat.wait_turn(sender.canary, deletion)
            await self._chat.perform(sender.canary, deletion)


def _other_senders(entry: TeamEntry, user: ProbeUser) -> list[ProbeUser]:
    senders = [entry.users[role] for role in SENDERS if role in entry.users]
    return [sender for sender in senders if sender is not user]


async def _is_refused_alone(user: ProbeUser, counterparts: Sequence[ProbeUser]) -> bool:
    """Return True if the refusal follows the account, and not the node.

    The users swap addresses: `user` must be refused at another entry too, and a counterpart must be admitted
    at the entry of `user`.
    """
    if await user.can_connect_at_entry_of(counterparts[0]):
        return False
    for counterpart in counterparts:
        if await counterpart.can_connect_at_entry_of(user):
            return True
    return False


def _only_fails_to_receive(result: Visited) -> bool:
    return result.can_send is True and result.can_receive is False


def _has_passed(result: Visited) -> bool:
    return result.is_judged and not result.has_failed


def _result(user: ProbeUser, began_at: float, can_send: bool, can_receive: bool, error: str) -> Visited:
    """Return the result of a test that ends now. The user is also the `canary` whose address was used."""
    return Visited(user.name, user.name, began_at, trio.current_time(), can_send, can_receive, error)


def _unjudged(user: ProbeUser, began_at: float) -> Visited:
    return Visited(user.name, user.name, began_at, trio.current_time())
