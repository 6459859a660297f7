"""Judges one function on one shard, with the ledger and the finder that also judge heartbeats.

The fleet reports a probe with the facts of a heartbeat (`Sent`, `Acked`, `Received` and so on), each wrapped
in a `ProbeFact`. For an edit, `Sent` and `Acked` are the call that edits, and `Received` is another user
seeing the new text. A `ProbeStep` reports each single call or wait. `FunctionWatch` joins these parts:

    Ledger         turns the facts into findings, as for heartbeats
    Results        collects the findings and steps of each probe into one `Probed`, for the outputs
    Excuses        removes the failures that a restart, failing heartbeats or a failing account explain
    FailureFinder  decides from the remaining findings whether the function fails, and calls `_report`
    Pace           requests extra probes after a failure
    FailureJoiner  joins the failures of all functions into incidents, and outlasts this judge

A probe that is *void* or *excused* counts neither for nor against the function. If no probe counts for a long
time, the finder's detector raises the alarm `unmeasured`. `restart_measurement` makes that time begin anew.
"""

import dataclasses
from collections.abc import Iterable, Sequence
from functools import partial
from math import inf

from msgspec.structs import replace

from canary.config import Config, Detection, Heartbeats
from canary.events import (
    UNACCEPTED,
    Acked,
    Alive,
    Aspect,
    Attached,
    CanaryName,
    Detached,
    Excuse,
    Excused,
    Fact,
    FailureRecord,
    Finding,
    HeartbeatId,
    Kind,
    Labels,
    Probed,
    ProbeFact,
    ProbesDue,
    ProbeStep,
    Received,
    Refused,
    Route,
    Sent,
    Skipped,
    Stalled,
    Trial,
    Unanswered,
)
from canary.judge.batches import Batch, flat
from canary.judge.finder import FailureFinder, earliest
from canary.judge.incident.diagnosis import Diagnosis
from canary.judge.incident.joiner import FailureJoiner
from canary.judge.ledger import Ledger
from canary.judge.probes.budget import PROBE_WEIGHTS, detection_of_function
from canary.judge.probes.causes import OtherCauses
from canary.judge.probes.excuses import Excuses
from canary.judge.probes.health import TextHealth
from canary.judge.probes.latest_results import ProbeState
from canary.judge.probes.pace import REFUSED_S, Pace
from canary.judge.probes.results import OpenProbe, Results, is_failed_call, probe_of, route_of
from canary.judge.probes.translation import FailureTranslation
from canary.judge.share.heartbeats import Measuring
from canary.probe_plan import ProbeGroup

EVALUATION_GAP_S = 1.0
"""The shortest time between two evaluations. The detector would ask for ten a second while a probe is under
way."""

AFTER_STALL_S = 5.0
"""A call that fails so soon after a fault of the agent may have been under way during it, and is not judged.

The ledger cannot detect that overlap. If a call that prepares a probe fails, the probe is reported as sent
only at that failure."""

KEPT = 300
"""The number of finished probes and of recent trials that are kept: about half an hour of nine routes."""

AWAITED_S = 1.0
"""If a receiver loses its session so long after a probe was due, and still has no result, the function may
have failed first. The lost session then excuses the route only as long as a node may drain."""

GATHER_S = 1.5
"""A new incident waits this long for further functions. A round's probes fail within about a second."""


class FunctionWatch:
    """Judges the probes of one group. Pass its facts to `observe`, and call `advance` at `next_deadline`.

    A group is one function on one shard, and `groups` are all those of the agent. `is_brief` is True in a
    spot check and a gate. The caller keeps `health`, the state of the shard's heartbeats, up to date. The
    failures of this function that `joiner` has open are continued.
    """

    def __init__(
        self,
        config: Config,
        group: ProbeGroup,
        groups: Sequence[ProbeGroup],
        is_brief: bool,
        joiner: FailureJoiner,
        health: TextHealth,
    ) -> None:
        of_shard = dataclasses.replace(config.detection, session_down_s=config.session_down_s(group.shard))
        detection = detection_of_function(of_shard, group, len(groups))
        timing = _timing_of(config, group)
        self._group, self._joiner, self._health = group, joiner, health
        self._ledger = Ledger(
            group.canaries,
            group.routes,
            timing,
            detection.session_down_s,
            oracles={group.shard: ()},  # a probe is not looked up
            kept=KEPT,
        )
        self._results = Results(group, joiner.wall_offset_s)
        self._results.has_worked = group.function.name in joiner.memory.functions.get(group.shard, ())
        self._causes = OtherCauses(group, health, detection.session_down_s)
        self._excuses = Excuses(group, self._causes, detection.session_down_s, is_brief)
        self._pace = Pace(group, is_brief, self._results.open)
        self._interrupted: set[HeartbeatId] = set()
        """The open probes whose receiver has lost its session after waiting `AWAITED_S` for the result."""
        self._translation = FailureTranslation(group, joiner)
        groups_of_shard = [peer for peer in groups if peer.shard == group.shard]
        self._gather_s = GATHER_S if len(groups_of_shard) > 1 else 0.0
        self._finder = self._make_finder(config, timing, detection)
        self._advanced_at = -inf
        self._last_stall = Stalled(-inf, 0.0)  # none yet

    def _make_finder(self, config: Config, timing: Heartbeats, detection: Detection) -> FailureFinder:
        group = self._group
        finder = FailureFinder(
            timing,
            detection,
            group.canaries,
            {group.shard: group.routes},
            joiner=self._joiner,
            report=self._report,
            carried=self._translation.carried,
            weights=PROBE_WEIGHTS,
            make_diagnosis=partial(
                Diagnosis,
                kept=KEPT,
                has_extra_trials=self._pace.can_prove,
                min_nodes={group.shard: config.shard(group.shard).min_nodes},
                measuring=Measuring(is_of_probes=True),
                fleet_timeline=self._health.timeline,
            ),
        )
        # Extra probes are much closer together than the period, and each refused one must count.
        finder.detector.divide_sends(min(REFUSED_S, group.function.period_s))
        return finder

    def observe(self, fact: ProbeFact | Attached | Stalled) -> None:
        """Process a fact of this group's probes, a new session of the shard's canaries, or a stall.

        The next `advance` reports the consequences.
        """
        if isinstance(fact, ProbeFact):
            self._observe_probe(fact)
        elif isinstance(fact, Attached):
            # Take the node's build from this canary. The function's own users report it only with their next
            # probe, which may be many minutes away.
            for user in self._results.users_on(fact.node):
                self._finder.timeline.builds.note_build(replace(fact, canary=user))
        else:
            self._last_stall = fact
            self._pass_fact(fact)

    def advance(self, now: float) -> list[Probed | ProbesDue]:
        """Report the failures, and return the results and the extra probes that are due."""
        if not self._has_advanced:
            # Without this, a function whose users never try to connect would not become `unmeasured`.
            self._ledger.start_periods(now)
        self._advanced_at = now
        if self._is_excused_by_page(now):
            # The probes are excused, so nothing is measured. The incident of the heartbeats reports that
            # already.
            self._finder.detector.restart_measurement(self._group.shard)
        self._finder.follow([*self._excuses.release(now)])
        self._pass_findings(self._ledger.advance_all(now))
        results = self._report_results(now)
        self._finder.advance(now)
        has_incident = bool(self._finder.paging)
        return [*results, *self._pace.advance(now, has_incident, self._health.new_build_at)]

    def next_deadline(self) -> float:
        """Return when to call `advance` next. The first call is due at once."""
        if not self._has_advanced:
            return -inf
        deadline = earliest(self._ledger.next_deadline(), self._finder.next_deadline())
        evaluate_at = inf if deadline is None else max(deadline, self._advanced_at + EVALUATION_GAP_S)
        return min(evaluate_at, self._pace.due_at, self._excuses.due_at, self._results.due_at)

    @property
    def _has_advanced(self) -> bool:
        return self._advanced_at > -inf

    def _is_excused_by_page(self, now: float) -> bool:
        """Return True if the shard's heartbeats page, and a failure on one of the routes would be excused."""
        if not self._health.paging:
            return False
        return any(self._causes.is_explained(route, now) for route in self._group.routes)

    def _report_results(self, now: float) -> list[Probed]:
        results = self._results.report(now)
        for result in results:
            self._pace.note_result(result, self._state_of(result), now)
            self._interrupted.discard(result.id)
            self._translation.note_result(result)
        return self._excuses.settle(results, self._results.open.keys(), self._joiner.is_ending)

    def _state_of(self, result: Probed) -> ProbeState:
        """Return the result of a probe as `Pace` needs it.

        A failure during a restart counts here: further probes show whether it lasts.
        """
        unexplained = self._unexplained_failures(result)
        if not unexplained:
            return ProbeState.FAILED if result.id in self._interrupted else ProbeState.CLEAR
        has_main_call_failed = not unexplained.isdisjoint(UNACCEPTED)
        if has_main_call_failed or any(map(is_failed_call, result.steps)):
            return ProbeState.REFUSED
        return ProbeState.FAILED

    def _unexplained_failures(self, result: Probed) -> set[Kind]:
        unexplained = set()
        for observation in result.observations:
            route = route_of(result, observation)
            if observation.failed and not self._causes.is_explained(route, result.due_at):
                unexplained.add(observation.failed)
        return unexplained

    def _observe_probe(self, wrapped: ProbeFact) -> None:
        """Pass a fact to the ledger and to the record of its probe."""
        probe_id, fact = wrapped.probe, wrapped.fact
        match fact:
            case ProbeStep():
                self._observe_step(probe_id, fact)
            case Sent():
                self._observe_sent(wrapped, fact)
            case Skipped():
                if probe_id not in self._results.open:
                    self._results.begin(probe_id, fact.sender, fact.due_at, wrapped.receivers)
                self._void(probe_id, fact.at, fact.reason, fact.cause)
            case Excused():
                self._observe_excuse(probe_id, fact)
            case Refused() | Unanswered():
                self._observe_failed_call(probe_id, fact)
            case Detached():
                # The alarm `unmeasured` counts periods by the ledger's findings about sessions, and the
                # ledger makes none after a `bug`.
                self._pass_fact(replace(fact, bug=False))
            case Attached():
                self._results.note_session(fact)
                self._pass_fact(fact)
            case Acked() | Alive() | Received():
                self._pass_fact(fact)

    def _was_never_switched_on(self, probe_id: HeartbeatId) -> bool:
        """Return True if this probe has found the function switched off, and it has never worked."""
        return bool(self._results.remedy(probe_id))

    def _observe_sent(self, wrapped: ProbeFact, sent: Sent) -> None:
        sender = sent.heartbeat.sender
        probe = self._results.begin(wrapped.probe, sender, sent.heartbeat.due_at, wrapped.receivers)
        if wrapped.is_short:
            self._pace.short_form.begin(wrapped.probe)
        self._pass_fact(sent)
        self._pace.note_sent(sender, sent.at)
        # The ledger expects a heartbeat on all routes of its sender, but a probe may address only some of
        # them.
        unaddressed = {user.name for user in self._group.canaries} - probe.members.keys()
        self._pass_findings(self._ledger.excuse(wrapped.probe, unaddressed, sent.at, "not addressed"))

    def _observe_failed_call(self, probe_id: HeartbeatId, failure: Refused | Unanswered) -> None:
        """Count a failed call, or void its probe if the failure shows nothing about the function."""
        if isinstance(failure, Refused) and (failure.excused or self._was_never_switched_on(probe_id)):
            # With `excused`, the chat has refused the user and not the call.
            self._void(probe_id, failure.at, failure.reason, failure.cause)
        elif failure.at < self._last_stall.at + AFTER_STALL_S:
            self._void(probe_id, failure.at, self._last_stall.reason)
        elif isinstance(failure, Unanswered) and failure.bug:
            # A bug in a probe does not make the agent `blind`. It leaves the probe without a result, and if
            # it lasts, the function gets the alarm `unmeasured`.
            self._void(probe_id, failure.at, failure.reason)
        else:
            self._count_failed_call(probe_id, failure)

    def _count_failed_call(self, probe_id: HeartbeatId, failure: Refused | Unanswered) -> None:
        if probe := self._results.open.get(probe_id):
            probe.code = failure.code
            for step in filter(is_failed_call, probe.steps):
                self._excuses.note_failed_call(probe_id, step.canary)
        self._pass_fact(failure)

    def _observe_excuse(self, probe_id: HeartbeatId, excused: Excused) -> None:
        """Process the fleet's report that one user cannot see the result of a probe."""
        probe = self._results.open.get(probe_id)
        if probe is None:
            return
        may_have_failed_first = excused.at >= probe.due_at + AWAITED_S
        if excused.cause is Excuse.RESTART and may_have_failed_first:
            self._interrupted.add(probe_id)
            route = Route(CanaryName(probe.sender.canary), excused.receiver)
            if not self._excuses.try_excuse_lost_session(route, probe.due_at):
                return  # the result is missed at the deadline
        # A probe with an outsider tests that the outsider gets nothing. Without that user it proves nothing.
        users = list(probe.users) if excused.receiver in probe.outsiders else [excused.receiver]
        probe.excuse(users, excused.at, excused.reason, excused.cause)
        self._pass_findings(self._ledger.excuse(probe_id, users, excused.at, excused.reason))

    def _observe_step(self, probe_id: HeartbeatId, step: ProbeStep) -> None:
        if step.is_slow and step.began_at < self._last_stall.at:
            step = replace(step, is_slow=False)  # a stall of the agent may have made it slow
        self._results.add_step(probe_id, step)
        self._translation.note_step(step)
        if step.remedy:  # advice on how to switch the function on
            self._observe_switched_off(probe_id, step)

    def _observe_switched_off(self, probe_id: HeartbeatId, step: ProbeStep) -> None:
        """Process the chat's answer that the function is switched off.

        If the function has never worked, that is an error in the configuration, and no reason for the alarm
        `unmeasured`. If it has worked, it is a failure.
        """
        if step.is_stale_setting:
            self._results.has_worked = False  # it has worked with settings that no longer apply
        if not self._results.has_worked:
            self._finder.detector.restart_measurement(self._group.shard)
        probe = self._results.open.get(probe_id)
        if probe is None or not probe.is_accepted:
            return  # a `Refused` follows
        # The chat has accepted the message, and refuses a later call, such as the search for it. No `Refused`
        # follows.
        if self._results.has_worked:
            self._pass_findings([self._refusal(probe_id, probe, step)])
        self._void(probe_id, step.at, step.error)

    def _refusal(self, probe_id: HeartbeatId, probe: OpenProbe, step: ProbeStep) -> Trial:
        """Return a failed step as the finding that the ledger makes of a refused send."""
        sender = self._ledger.place_of_send(probe.sender)
        route = Route(CanaryName(sender.canary), CanaryName(sender.canary))
        labels = Labels(self._group.shard, sender, sender)
        return Trial(Aspect.SEND, Kind.REJECTED, route, probe.due_at, step.at, labels, probe_id, step.error)

    def _void(self, probe_id: HeartbeatId, at: float, reason: str, cause: Excuse | None = None) -> None:
        """Let the results that the probe still awaits count neither for nor against the function.

        The ledger gets an excused `Refused`, whatever has happened, because that makes its verdicts `void`.
        """
        if probe := self._results.open.get(probe_id):
            probe.excuse(probe.users, at, reason, cause)
        self._pass_fact(Refused(probe_id, at, reason, excused=True))

    def _pass_fact(self, fact: Fact) -> None:
        """Pass a fact to the ledger and to the finder."""
        self._pass_findings(self._ledger.observe_all((fact,)))
        self._finder.observe(fact)

    def _pass_findings(self, findings: Iterable[Finding | Batch]) -> None:
        """Pass findings of the ledger through `Results` and `Excuses` to the finder."""
        # `Results` comes first, because the outputs also show a failure that is excused and does not page.
        addressed = self._results.observe(flat(findings))
        # Short probes leave out a long wait, without which the failure may not show. So they count only once
        # one of them has failed.
        uncounted = self._pace.short_form.uncounted
        counted = (finding for finding in addressed if probe_of(finding) not in uncounted)
        # Only `FailureFinder.advance` changes incidents, so nothing that `follow` returns is needed.
        self._finder.follow(list(self._excuses.filter(counted)))

    def _report(self, failure: FailureRecord, news: str) -> None:
        opens_at = self._advanced_at + self._gather_s
        self._joiner.report(self._translation.for_joiner(failure), news, opens_at)


def _timing_of(config: Config, group: ProbeGroup) -> Heartbeats:
    """Return the settings of heartbeats, with the period and the deadline of the group's function."""
    function = group.function
    return dataclasses.replace(
        config.heartbeat,
        period_s=function.period_s,
        deadline_s=function.deadline_s,
        # The ledger reports a probe as overdue only at its deadline, because a function may take seconds
        # where a message takes milliseconds.
        pause_allowance_s=function.deadline_s,
        shard_timings=(),
    )
