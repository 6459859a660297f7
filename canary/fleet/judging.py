"""Passes the facts of a fleet to the judge, in order, and the judge's findings to the outputs.

A *fact* is one observation, such as a send or a receipt. The *judge* turns facts into *findings*, such as
alarms. A *lookup* is a search for a heartbeat in store or replay, which the shard's *auditor* makes.

All tasks of the fleet put their facts into one `FactQueue`. Begin at `JudgeTask.run`, which empties it. It
wakes in ticks, whose length `WakePace` chooses, and judges what has gathered since the last one. The judge
(`Watch`) has no clock, so each tick also passes the time to it.

Two states of the agent itself must not count against a shard, and are reported as `Stalled`:

* It was stopped for a moment. `SelfCheck` notices that a tick comes too late.
* More arrives than one CPU can judge. `OverloadCheck` notices that. Receipts that find a full queue are then
  discarded, and so are the requests for lookups. The agent keeps running, and reports this once a second.
"""

from collections.abc import Mapping, Sequence
from math import inf

import trio

from canary.events import (
    Alarm,
    Attached,
    Attempted,
    AuditDue,
    Discovered,
    EventHandlers,
    Fact,
    Received,
    SearchDue,
    Sent,
)
from canary.fleet.client import ALIVE_EVERY_S, Client
from canary.fleet.clocks import Clocks, MachineClock
from canary.fleet.dispatch import EventDispatch, Output
from canary.fleet.fact_queue import FactQueue
from canary.fleet.overload import OverloadCheck
from canary.fleet.timer import open_timer
from canary.judge.examples import AttemptExamples
from canary.judge.own_health.pace import WakePace
from canary.judge.own_health.selfcheck import SelfCheck
from canary.judge.trace_choice import TraceChoice
from canary.judge.watch import Watch

CALM_FACTS_MAX = 500
"""If more facts gather in one tick, the ticks become short, so that judging them does not delay a send.
The limit is above the number of facts that a round of probes causes."""

LOOKUPS_MAX = 1_000
"""While more facts than this wait, no lookup is requested."""

BATCH_S = 0.01
"""How long facts are judged before other tasks run, such as those that send heartbeats."""


class JudgeTask:
    """Passes the queued facts to the judge, and both facts and findings to the outputs.

    No other task uses `Watch`. The higher `tolerated_latency_s` is, the less often this task wakes while
    nothing is wrong: see `WakePace`.

    A bug in an output costs that output one event. A bug in one of the `essential` outputs ends the run
    instead, because they compute its result.
    """

    def __init__(
        self,
        watch: Watch,
        outputs: Sequence[Output],
        facts: FactQueue,
        auditors: Mapping[str, trio.MemorySendChannel[AuditDue | SearchDue]],
        clients: Sequence[Client],
        clocks: Clocks,
        machine_clock: MachineClock | None = None,
        tolerated_latency_s: float = 0.0,
        essential: Sequence[Output] = (),
        trace_choice: TraceChoice | None = None,
    ) -> None:
        self._watch = watch
        examples = AttemptExamples()
        outputs = [trace_choice.handlers, *outputs] if trace_choice else outputs
        own_handlers = EventHandlers(
            {
                AuditDue: lambda event: self._request_lookup(event.heartbeat.shard, event),
                SearchDue: lambda event: self._request_lookup(event.shard, event),
                Alarm: lambda alarm: self._pace.hurry(alarm.at),
                Attempted: examples.observe,
            }
        )
        # These add example traces to an incident, and the data for links to them.
        completions = [examples.complete, trace_choice.complete] if trace_choice else [examples.complete]
        self._pass_on = EventDispatch([own_handlers, *outputs], essential, completions).pass_on
        self._facts = facts
        self._auditors = auditors
        self._clients = clients
        self._clocks = clocks
        self._machine_clock = machine_clock
        self.check = SelfCheck(clocks.read())
        self._pace: WakePace = WakePace(self.check.looked_at, tolerated_latency_s)
        self._overload = OverloadCheck(facts)
        self._asked_clients_at = 0.0
        """When the sessions were last asked for signs of life."""
        self._settled = trio.Event()
        self._ending = False
        self._deadline = inf
        """When the judge next has something to do, as of the last call of `advance_all`."""

    async def run(self) -> None:
        # Facts gather between two ticks, because waking this task costs more than judging a heartbeat.
        with self._clocks.timing_garbage(), open_timer() as timer:
            is_behind = False
            while True:
                if is_behind:
                    await trio.lowlevel.checkpoint()
                else:
                    await timer.sleep_until(self.check.looked_at + self._pace.tick_s)
                now = trio.current_time()
                # First, because a stopped process wakes with expired timeouts, which the stall must excuse.
                self._measure_delay(now)
                self._observe_signs_of_life(now)
                is_behind = self._observe_waiting_facts(now)
                self._advance(now)
                self._facts.make_room()
                if self._ending and not self._watch.unsettled and not self._facts.has_unsettled():
                    self._settled.set()

    async def wait_settled(self) -> None:
        """Begin the end of the run, and wait until each heartbeat under way has its verdict."""
        self._watch.close_remote()
        self._ending = True
        await self._settled.wait()

    def _observe_waiting_facts(self, began_at: float) -> bool:
        """Judge the facts that wait now. Return True if `BATCH_S` was too short for all of them.

        Facts that arrive meanwhile are left for the next tick. Otherwise an agent that is short of CPU time
        would never advance the judge's clock.
        """
        waiting = len(self._facts)
        while waiting > 0:
            now = trio.current_time()
            if now > began_at + BATCH_S:
                return True
            self._measure_delay(now)  # a stall must be observed before the facts that it caused
            facts = self._facts.take(deadline=self._deadline)
            if not facts:
                return False
            waiting -= len(facts)
            self._overload.note_late_receipts(facts, now)
            first = facts[0]
            # A receipt need not wait for the clock: the judge compares its arrival with the deadline itself.
            if self._deadline <= first.at and not isinstance(first, Received):
                self._advance(first.at)  # what was due before this fact is judged without it
            if isinstance(first, Attached):
                self._overload.note_session(first)
            self._observe(facts)
        return False

    def _observe_signs_of_life(self, now: float) -> None:
        # One task does this for all canaries, because a task that wakes costs more than the fact.
        if now >= self._asked_clients_at + ALIVE_EVERY_S:
            self._asked_clients_at = now
            for client in self._clients:
                alive = client.sign_of_life()
                if alive is not None:
                    self._observe([alive])

    def _measure_delay(self, now: float) -> None:
        """Check this agent's own health, once in a tick, and pass its delays and stalls to the judge."""
        if now < self.check.looked_at + self._pace.tick_s:
            return  # too soon for anything to be late
        stalls = self.check.look(self._clocks.read(), self._pace.tick_s)
        delays = self.check.take_delays()
        # Each of these needs short ticks. `hurry` selects them for the next seconds.
        if stalls or delays or self._ending or len(self._facts) > CALM_FACTS_MAX:
            self._pace.hurry(now)
        self._pace.begin_tick(now)
        for delayed in delays:
            self._observe([delayed])
        for stalled in stalls:
            # The facts from before the stall are judged first, so that it does not excuse them.
            while facts := self._facts.take(before=stalled.at - stalled.lasted_s):
                self._observe(facts)
            self._overload.note_stall(now)
            self._observe([stalled])
        overloaded = self._overload.take_report(now, self.check.lacks_cpu)
        if overloaded is not None:
            self._observe([overloaded])
        if self._machine_clock is not None:
            self._pass_on(self._machine_clock.check())

    def _advance(self, now: float) -> None:
        """Move the judge's clock to `now`, and pass on what has become due."""
        self._measure_delay(trio.current_time())
        self._pass_on(self._watch.advance_all(now))
        deadline = self._watch.next_deadline()
        self._deadline = inf if deadline is None else deadline

    def _observe(self, facts: Sequence[Fact]) -> None:
        """Pass facts to the judge, and them and its findings to the outputs.

        `facts` has one fact, or several of frequent types.
        """
        last = facts[-1]
        # `check` records when a shard last sent data, so it needs only the newest such fact.
        for fact in reversed(facts):
            if type(fact) is not Sent:  # a send does not show that anything arrives
                self.check.hear(fact)
                break
        if isinstance(last, Discovered) and self._machine_clock is not None:
            self._machine_clock.observe(last)
        # The outputs get this fact with the deploy that has brought its build. The judge may detect that
        # deploy from this very session, so it gets the fact before the outputs do.
        if type(last) is Attached:
            findings = self._watch.observe_all(facts)
            self._pass_on([self._watch.with_deploy(last), *findings])
            return
        altered = [fact for fact in facts if type(fact) is Received and not fact.intact]
        if not altered:
            self._pass_on(facts)
            self._pass_on(self._watch.observe_all(facts))
            return
        # The id of an altered heartbeat may be any text that a user wrote. So the outputs get such a receipt
        # only if the judge has a heartbeat with that id.
        self._pass_on([fact for fact in facts if type(fact) is not Received or fact.intact])
        findings = self._watch.observe_all(facts)
        self._pass_on(fact for fact in altered if self._watch.has_heartbeat(fact.heartbeat))
        self._pass_on(findings)

    def _request_lookup(self, shard: str, request: AuditDue | SearchDue) -> None:
        """Pass a request to the shard's auditor, or drop it during an overload. The judge repeats it."""
        if len(self._facts) > LOOKUPS_MAX or self._overload.is_behind:
            return
        try:
            self._auditors[shard].send_nowait(request)
        except trio.WouldBlock:
            return
