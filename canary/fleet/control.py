"""Decides whether this agent's own network is down, by connecting to control targets.

A control target is a server that accepts TCP connections and has nothing to do with the shards. If one
accepts a connection, this agent's network works, and a silence on all sessions is the fault of the chat. If
none does, the silence is the agent's own fault and proves nothing about the chat. That holds only for a
target that has answered before: a firewall may always block it.
"""

from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_address
from itertools import product
from math import inf
from urllib.parse import urlsplit

import trio

from canary.drivers import OwnFault, Part
from canary.drivers.net.resolver import without_previous_answers
from canary.drivers.net.reuse import Dial
from canary.drivers.network import address_of
from canary.events import Stalled
from canary.judge.own_health.selfcheck import SelfCheck

CONTROL_TIMEOUT_S = 1.0
"""Timeout of a connection to a control target. It is so short that the result is there before silence
counts against a shard."""

RECHECK_S = 5.0
"""After a control target has answered, the pause before it is asked again about the same silence.

A chat may be down for hours, and its canaries must not be a load for other servers."""

PROOF_MAX_S = 600.0
"""A target that has never answered is tried again after pauses that double, up to this one."""

REPORT_EVERY_S = 1.0
"""A fault that lasts is reported at this interval. Each report excuses the heartbeats that are under
way at that moment."""

RESULT_VALID_S = REPORT_EVERY_S
"""The result of a check of the targets is reused for this long, so each report of a fault has a new one."""

SAME_FAULT_S = REPORT_EVERY_S
"""Failures of one `Part` that are at most so far apart count as one lasting fault."""

ReportStall = Callable[[Stalled], Awaitable[None]]


class ControlTargets:
    """Tests this machine's own network by connecting to control targets.

    Run `prove` and `keep_asking` beside the fleet. Call `admit` for every fault that may be this machine's.

    `targets` are URLs such as `https://example.com` or `tcp://10.0.0.1:53`. A target answers if `dial` or one
    of `other_ways`, such as a forward proxy, can connect to it. While this machine prevents connections,
    `tell` gets a fact at most once a second for each cause. The end of a fault is not reported.

    A target is proven once it has answered. `proven` has those of earlier runs, and is updated in place.
    """

    def __init__(
        self,
        targets: Sequence[str],
        dial: Dial,
        tell: ReportStall,
        other_ways: Sequence[Dial] = (),
        proven: set[str] | None = None,
    ) -> None:
        self._targets = targets
        self._proven = set() if proven is None else proven
        self._proven.intersection_update(targets)
        self._ways = (dial, *other_ways)
        self._tell = tell
        self._check: SelfCheck | None = None
        """Its `heard_at` is when a shard last sent data, and its `silent_from` is when the silence since
        then becomes abnormal. None before `keep_asking` runs."""
        self._lock = trio.Lock()
        self._answered: set[str] = set()
        """The targets that accepted a connection at the last check."""
        self._valid_until = -inf
        """The result of the last check is used until then."""
        self._failed_at = dict.fromkeys(Part, -inf)
        """When `admit` was last called for a fault in each part of the way to the chat, such as the proxy."""
        self._reported_at: dict[str, float] = {}
        """The time of the last report, by reason. The reasons are few: one for each error of a socket."""

    async def prove(self, warn: Callable[[str], None]) -> None:
        """Try each target, and warn of those that do not answer. Return when each has answered once."""
        answered = await self._ask(self._targets)
        for target in self._targets:
            if target not in answered:
                warn(_warning(target, target in self._proven))
        pause_s = RECHECK_S
        while unproven := [target for target in self._targets if target not in self._proven]:
            await trio.sleep(pause_s)
            await self._ask(unproven)
            pause_s = min(2 * pause_s, PROOF_MAX_S)

    async def keep_asking(self, check: SelfCheck) -> None:
        """Ask the targets whenever all shards are silent past `check.silent_from`.

        While no target answers although one has before, this machine's network is down, and `Stalled` is
        reported once a second. Without targets, this returns at once.
        """
        self._check = check
        if not self._targets:
            return
        reported_at = -inf
        cleared_at = -inf  # when a check last showed no fault of this machine
        while True:
            now = trio.current_time()
            ask_at = check.silent_from
            if cleared_at > check.heard_at:  # that check was in this silence, so the next one can wait
                ask_at = cleared_at + RECHECK_S
            if now < ask_at:
                await trio.sleep_until(min(ask_at, now + REPORT_EVERY_S))
            elif not await self._have_stopped():
                cleared_at = trio.current_time()
            else:
                # The first report covers the whole silence, and each further one the time since the last.
                since_at = max(check.heard_at, reported_at)
                reported_at = trio.current_time()
                reason = f"own network is down: no answer from control target {', '.join(self._targets)}"
                await self._tell(Stalled(reported_at, reported_at - since_at, reason))
                await trio.sleep_until(self._valid_until)

    async def admit(self, fault: OwnFault) -> bool:
        """Return True if this machine or its network, and not the chat, caused `fault`.

        If the error does not show the cause, the network is tested, for example with the control targets. A
        fault of the machine is also reported as a fact, so that the chat is not blamed for it.
        """
        is_new_fault = trio.current_time() > self._failed_at[fault.part] + SAME_FAULT_S
        if is_new_fault:
            self._valid_until = -inf  # ask again, because the last answer is from before the fault
        self._failed_at[fault.part] = trio.current_time()
        if not await self._is_own(fault.part):
            return False
        await self._report_stall(str(fault))
        return True

    async def _report_stall(self, reason: str) -> None:
        # Each reason is reported at most once per second. Concurrent callers share one report.
        called_at = trio.current_time()
        reported_at = self._reported_at.get(reason, -inf)
        if reported_at + REPORT_EVERY_S > called_at:
            await trio.sleep_until(reported_at + REPORT_EVERY_S)
        if self._reported_at.get(reason, -inf) < called_at:
            self._reported_at[reason] = trio.current_time()
            await self._tell(Stalled(trio.current_time(), 0.0, reason))

    async def _is_own(self, part: Part) -> bool:
        """Return whether a failure in this part of the way to the chat is a fault of this agent.

        A missing route or a failing resolver is usually the agent's fault, so it counts as that unless a
        target answers. A failure of the last hop is usually the chat's, so it counts as that unless proven
        targets have stopped answering.
        """
        match part:
            case Part.MACHINE:
                return True
            case Part.PROXY:
                return await self._stays_silent()
            case Part.ROUTE:
                return not await self.answers()
            case Part.RESOLVER:
                return not await self.answers(by_name=True)
            case Part.HOST:
                return await self._have_stopped()

    async def _have_stopped(self) -> bool:
        """Return True if no target answers, although one has before."""
        return bool(self._proven) and not await self.answers()

    async def _stays_silent(self) -> bool:
        """After a failure of the proxy, wait for data from any shard. Return True if none comes.

        The wait ends when the silence becomes abnormal. A failing proxy is not the chat's fault, but
        `Stalled` would excuse the heartbeats of all shards. So it is not reported while open sessions still
        receive data, and their heartbeats can be judged.
        """
        failed_at = trio.current_time()
        while self._check is not None and trio.current_time() < self._check.silent_from:
            if self._check.heard_at > failed_at:
                return False
            await trio.sleep_until(self._check.silent_from)
        return True

    async def answers(self, by_name: bool = False) -> bool:
        """Return True if at least one target accepts a connection.

        With `by_name`, only targets that are given by a host name count, so that name lookups are tested too.
        Concurrent calls, and calls within `RESULT_VALID_S` of the last check, share one result.
        """
        async with self._lock:
            if trio.current_time() >= self._valid_until:
                self._valid_until = trio.current_time() + RESULT_VALID_S
                self._answered = await self._ask(self._targets)
            if by_name:
                return any(_is_given_by_name(target) for target in self._answered)
            return bool(self._answered)

    async def _ask(self, targets: Sequence[str]) -> set[str]:
        """Return the targets that answer. They are proven from now on."""
        answered: set[str] = set()

        async def connect(target: str, dial: Dial) -> None:
            try:
                stream = await dial(*address_of(target))
                answered.add(target)
                await trio.aclose_forcefully(stream)
            except Exception:  # noqa: BLE001 - not only OSError
                # Also a name that cannot be encoded, or no thread for the lookup.
                return

        with trio.move_on_after(CONTROL_TIMEOUT_S), without_previous_answers():
            async with trio.open_nursery() as nursery:
                for target, dial in product(targets, self._ways):
                    nursery.start_soon(connect, target, dial)
        self._proven |= answered
        return answered


def _warning(target: str, is_proven: bool) -> str:
    if is_proven:
        effect = "It has before, so canary may blame an outage of the chat on its own network"
    else:
        effect = "Until it does, canary does not use it to test its own network"
    remedy = "Allow connections to it, or name another server in `[agent] control`"
    return f"canary: the control target {target} does not answer. {effect}. {remedy}."


def _is_given_by_name(target: str) -> bool:
    try:
        ip_address(urlsplit(target).hostname or "")
    except ValueError:
        return True
    return False
