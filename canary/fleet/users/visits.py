"""Makes the visits that the judge requests in one shard.

A visit is a short session of one account at the address of a canary. It tests whether the account can connect
and receive, and whether it can send one heartbeat of that canary. A shard has one visit at a time.

The account is the *visitor*, and the canary is its *host*. The result is a `Visited`, whose `can_send` and
`can_receive` are each True, False, or None for "not tested". The *pause allowance* is the time after which a
heartbeat is overdue. A *spare user* is a further account, which can replace that of a canary.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf

import trio
from msgspec import structs

from canary.drivers import (
    Accepted,
    OwnFault,
    Receipt,
    Session,
)
from canary.drivers.driver import as_direct
from canary.events import (
    Canary,
    HeartbeatId,
    Operation,
    VisitDue,
    Visited,
)
from canary.fleet.answers import OWN_MATTERS
from canary.fleet.bugs import BugReporter
from canary.fleet.client import Client
from canary.fleet.send_connector import AHEAD_S
from canary.fleet.sender import GuestSend, ReportFact
from canary.fleet.users.spares import SpareUsers
from canary.plan import Plan
from canary.supervision import isolated

PART = "visits"
"""The name under which the supervisor counts the bugs in this module."""

VISIT_MAX_S = 60.0
"""A visit that takes this much longer than a period proves nothing. The timeouts of a driver are shorter,
unless it waits for a limit."""

INCONCLUSIVE_ERRORS = (OwnFault, *OWN_MATTERS)
"""The errors after which a visit proves nothing. A rate limit is not among them, because a visitor sends
rarely."""

CHECK_S = 0.1
"""The pause between two checks of whether a canary has received a heartbeat that the visitor lacks."""


class _Inbox:
    """The heartbeats that have arrived on the session of a visit."""

    def __init__(self) -> None:
        self.heartbeats: set[HeartbeatId] = set()
        self._arrived = trio.Event()

    def add(self, receipt: Receipt) -> None:
        self.heartbeats.add(receipt.heartbeat)
        self._arrived.set()

    async def wait(self, heartbeat: HeartbeatId | None = None) -> None:
        """Wait until this heartbeat has arrived, or any one."""
        while not self._has(heartbeat):
            self._arrived = trio.Event()
            await self._arrived.wait()

    def _has(self, heartbeat: HeartbeatId | None) -> bool:
        if heartbeat:
            return heartbeat in self.heartbeats
        return bool(self.heartbeats)


class Visits:
    """The visits of one shard. `tell` gets their results. The other arguments are as for `SpareUsers`."""

    def __init__(
        self,
        plan: Plan,
        clients: Sequence[Client],
        tell: ReportFact,
        bugs: BugReporter,
        say: Callable[[str], None],
        accepted: set[str] | None = None,
    ) -> None:
        self.is_prepared = trio.Event()
        """Set this when a canary of the shard has a session, which shows that the channels exist."""
        self._driver = clients[0].driver
        self._clients = {client.canary.name: client for client in clients}
        self._timing = plan.config.heartbeat.of(clients[0].canary.shard)
        self._tell, self._bugs = tell, bugs
        self._to_queue, self._queue = trio.open_memory_channel[VisitDue](1)
        self._spares = SpareUsers(plan, clients, bugs, say, accepted, tell)

    def request(self, visit: VisitDue) -> None:
        with suppress(trio.WouldBlock):  # the judge requests the next one later
            self._to_queue.send_nowait(visit)

    async def run(self) -> None:
        """Once `is_prepared` is set, add the spare users to the channels and make visits. Never return."""
        await self.is_prepared.wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._spares.add_all)
            async for visit in self._queue:
                with isolated(PART):
                    await self._tell(await self._visit(visit))

    async def _visit(self, due: VisitDue) -> Visited:
        host = self._clients[due.canary]
        account_owner = self._clients.get(due.user)  # None for a spare user
        is_member = account_owner is None or account_owner.canary.member
        user = structs.replace(host.canary, name=due.user, member=is_member, sends=due.sends)
        if due.sends:  # connect shortly before the host's next heartbeat, which the visitor sends
            await trio.sleep_until(min(host.sender.due_at - AHEAD_S, due.at + self._timing.period_s))
        visit = Visited(due.canary, due.user, trio.current_time(), inf)  # its end is set below
        attempt = host.attempts.begin(Operation.VISIT, user)
        try:
            with attempt, trio.move_on_after(VISIT_MAX_S + self._timing.period_s):
                if await self._spares.prepare(user):
                    visit = await self._test_account(host, user, visit)
        except* Exception as errors:  # noqa: BLE001 - a bug in one visit must not end the agent
            error = self._bugs.driver_error(errors, f"the visit of {due.user}")
            if not isinstance(error, INCONCLUSIVE_ERRORS):
                can_send = False if is_member else None
                visit = structs.replace(visit, can_send=can_send, can_receive=False, error=str(error))
        if visit.has_failed:
            symptom = "no message arrived" if visit.can_receive is False else "its message was not delivered"
            attempt.end(f"{user.name}: {visit.error or symptom}", host.name_of(user.node))
        await self._spares.close(user)
        return structs.replace(visit, at=trio.current_time())

    async def _test_account(self, host: Client, user: Canary, visit: Visited) -> Visited:
        """Open the visitor's session, and return `visit` with the results."""
        async with self._driver.attach(user) as session:
            if not user.member:
                return structs.replace(visit, can_receive=True)  # an outsider must only connect
            inbox = _Inbox()
            direct = as_direct(session)
            async with trio.open_nursery() as reading:
                reading.start_soon(direct.pass_receipts, inbox.add)
                send = await self._send_as_host(host, user, session) if user.sends else None
                if send is not None:
                    visit = await self._judge_send(send, inbox, visit)
                if visit.can_receive is None:
                    visit = structs.replace(visit, can_receive=await self._receives(inbox))
                reading.cancel_scope.cancel()
        return visit

    async def _send_as_host(self, host: Client, user: Canary, session: Session) -> GuestSend | None:
        """Let the visitor send the host's next heartbeat. Return None if the host does not send now."""
        with host.sender.lent_to(user, session.node, session.build) as send:
            with trio.move_on_after(self._timing.period_s + AHEAD_S):
                await send.begun.wait()
            if not send.begun.is_set():
                return None
        await send.answered.wait()
        return send

    async def _judge_send(self, send: GuestSend, inbox: _Inbox, visit: Visited) -> Visited:
        """Return the visit with what the visitor's own heartbeat shows."""
        result = send.result
        if result is None or isinstance(result, INCONCLUSIVE_ERRORS):
            return visit
        if not isinstance(result, Accepted):
            return structs.replace(visit, can_send=False, error=str(result))
        with trio.move_on_after(self._timing.pause_allowance_s):
            await inbox.wait(send.heartbeat)
        if send.heartbeat in inbox.heartbeats:
            return structs.replace(visit, can_send=True, can_receive=True)
        if inbox.heartbeats:  # only its own is missing
            return structs.replace(visit, can_send=False, can_receive=True)
        if self._last_receipt_at() > send.sent_at:  # the canaries receive, and the visitor gets nothing
            return structs.replace(visit, can_send=True, can_receive=False)
        return structs.replace(visit, can_send=False)  # the canaries have not received it either

    async def _receives(self, inbox: _Inbox) -> bool | None:
        """Return whether a heartbeat arrives at the visitor. None if none arrives at any canary either."""
        # Wait until a canary gets a heartbeat that the visitor must get too. One that arrives within the
        # pause allowance does not count: it may have been sent before the visitor's session was open.
        began_at = trio.current_time()
        allowance_s = self._timing.pause_allowance_s
        with trio.move_on_after(self._timing.period_s + 2 * allowance_s) as silence:
            while not inbox.heartbeats and self._last_receipt_at() < began_at + allowance_s:
                with trio.move_on_after(CHECK_S):
                    await inbox.wait()
        with trio.move_on_after(CHECK_S):  # the visitor may get it a moment after the canary
            await inbox.wait()
        if silence.cancelled_caught and not inbox.heartbeats:
            return None
        return bool(inbox.heartbeats)

    def _last_receipt_at(self) -> float:
        """Return when a heartbeat last arrived at any canary of the shard."""
        return max(client.heard_at for client in self._clients.values())
