"""Decides which failed probes are no evidence against their function.

So one fault pages only once, and a good deploy does not page. A failure is *excused* by

    cause                                       for how long
    a failure of heartbeats that explains it    while it lasts, because it has an alarm of its own
    a failed account of one of its users        the same
    the restart of a node                       until the route has failed for longer than a restart takes

`OtherCauses` looks these up. A cause may show only some seconds after the probe has failed. A missing result
is known only at its deadline, which leaves time for that. A refused call is known at once, so it waits in
`HeldCalls` before it counts, and the result of its probe is held too.

A probe takes two ways through `Excuses`:

* `filter` and `release` pass the ledger's findings to the detector, which decides on the page. A `Trial` of
  `Aspect.SEND` is the probe's call, and an `Outcome` (`Aspect.LIVE`) shows whether a user saw its result.
* `settle` passes the finished `Probed` to the outputs, with its excused failures marked as not judged.
"""

from collections.abc import Iterable, Iterator, Set

from msgspec.structs import replace

from canary.events import (
    Aspect,
    CanaryName,
    Excuse,
    Finding,
    HeartbeatId,
    Kind,
    Live,
    Observation,
    Outcome,
    Probed,
    Route,
    Trial,
)
from canary.judge.ledger.calls import CALL_RULES
from canary.judge.probes.causes import OtherCauses
from canary.judge.probes.held_calls import HeldCalls
from canary.judge.probes.results import route_of
from canary.probe_plan import ProbeGroup

TEXT_FAILS = "text messages fail too"
RESTARTS = "a node restarted"
USER_FAILS = "one of its test clients cannot send or receive at all"
"""The reasons why a failure is not judged."""


class Excuses:
    """Filters the findings of one function for its detector, and its results for the outputs.

    Call `release` at `due_at`. `down_s` is the setting `session_down`. In a spot check and a gate, `is_brief`
    is set: a result is never held, and shows a failure also during a restart.
    """

    def __init__(self, group: ProbeGroup, causes: OtherCauses, down_s: float, is_brief: bool) -> None:
        self._users = [user.name for user in group.canaries]
        self._causes = causes
        self._is_brief = is_brief
        self._drain_s = CALL_RULES[Aspect.CONNECT].outlast * down_s
        """How long a node may *drain*: refuse calls before it ends its sessions. 30 s by default."""
        self._held_calls = HeldCalls(self._drain_s, group.function.period_s)
        self._held_results: list[Probed] = []
        self._failing_since: dict[tuple[Aspect, Route], float] = {}
        """When the first failure since the last success was due. The key has `SEND` for the calls of a
        user, and `LIVE` for the results on a route."""
        self._excused_by_restart: dict[HeartbeatId, set[CanaryName]] = {}
        """The receivers at which a restart has excused each probe whose result is not reported yet."""
        self._callers: dict[HeartbeatId, set[CanaryName]] = {}
        """The users whose calls have failed in each such probe."""

    @property
    def due_at(self) -> float:
        """When the first wait ends. Infinite if no call waits."""
        return self._held_calls.due_at

    def note_failed_call(self, probe_id: HeartbeatId, user: CanaryName) -> None:
        """Record who has made the call that fails an open probe. It need not be the sender."""
        self._callers.setdefault(probe_id, set()).add(user)

    def filter(self, findings: Iterable[Finding]) -> Iterator[Finding]:
        """Yield the findings as they count now. Failed calls may come later, from `release`."""
        findings = list(findings)
        # A wrong result has two findings in any order: its arrival and its fault. So the faults go first.
        excused_wrong_results = self._excuse_wrong_results(findings)
        for finding in findings:
            match finding:
                case Trial(aspect=Aspect.SESSION):
                    # The canaries report lost sessions. Here the trial only counts a period, for the alarm
                    # `unmeasured`.
                    yield replace(finding, failed=None)
                case Trial(aspect=Aspect.SEND):
                    self._held_calls.add(finding)
                    yield from self.release(finding.at)
                case Trial(failed=Kind()) if self._try_excuse(finding.aspect, finding):
                    pass  # the detector does not get it
                case Outcome(live=Live.MISSED) if self._try_excuse(Aspect.LIVE, finding):
                    # It cannot be left out: the detector waits for an outcome of each expected probe.
                    yield replace(finding, live=Live.EXCUSED)
                case Outcome(live=Live.ARRIVED):
                    self._failing_since.pop((Aspect.LIVE, finding.route), None)
                    # A wrong result that is excused must not count as a right one.
                    if (finding.heartbeat, finding.route) in excused_wrong_results:
                        yield replace(finding, live=Live.EXCUSED)
                    else:
                        yield finding
                case _:
                    yield finding

    def release(self, now: float) -> Iterator[Trial]:
        """Yield the calls whose wait is over, except the failures that were excused meanwhile."""
        for call in self._held_calls.take_due(now):
            if call.failed is None:
                self._failing_since.pop((Aspect.SEND, call.route), None)
                yield call
            elif not self._try_excuse(Aspect.SEND, call):
                self._held_calls.note_counted_failure(call)
                yield call

    def try_excuse_lost_session(self, route: Route, due_at: float) -> bool:
        """Record that a receiver lost its session while a result was overdue. Return True if that is excused.

        It is excused only until the route has failed for as long as a node may drain.
        """
        failing_since = self._failing_since.setdefault((Aspect.LIVE, route), due_at)
        return due_at < failing_since + self._drain_s

    def settle(self, results: Iterable[Probed], open_ids: Set[HeartbeatId], is_ending: bool) -> list[Probed]:
        """Take new results, and return those that are not held, with their excused failures not judged.

        `open_ids` are the probes whose results are still to come. While the run `is_ending`, no result waits
        for a restart, because no heartbeats are sent until the next run.
        """
        may_wait = not (self._is_brief or is_ending)
        held_ids = self._held_calls.failed_probes() if may_wait else set()
        results = [*self._held_results, *results]
        self._held_results = [result for result in results if result.id in held_ids]
        settled = [self._without_excused(result) for result in results if result.id not in held_ids]
        # Forget the probes that are reported.
        for by_probe in (self._excused_by_restart, self._callers):
            for probe_id in list(by_probe):
                if probe_id not in held_ids and probe_id not in open_ids:
                    del by_probe[probe_id]
        return settled

    def _excuse_wrong_results(self, findings: Iterable[Finding]) -> set[tuple[HeartbeatId | None, Route]]:
        """Return the probe and the route of each wrong result that is excused."""
        excused = set()
        for finding in findings:
            match finding:
                case Trial(failed=Kind.CORRUPTED) if self._try_excuse(finding.aspect, finding):
                    excused.add((finding.heartbeat, finding.route))
        return excused

    def _try_excuse(self, aspect: Aspect, failure: Outcome | Trial) -> bool:
        """Return True if the failure does not count. If a restart excuses it, record that for `settle`."""
        route = failure.route
        probe_id = failure.heartbeat or HeartbeatId("")
        if self._causes.is_explained(route, failure.due_at, self._callers.get(probe_id, ())):
            return True
        if aspect is Aspect.SEND and self._causes.has_missed_any_node(route.sender, failure.due_at):
            return True
        is_call_or_missing_result = aspect in (Aspect.SEND, Aspect.LIVE)
        if not is_call_or_missing_result:
            # A restart keeps a wrong result or a leak from paging, but the outputs still show it.
            return self._causes.has_own_node_restarted(route, failure.due_at)
        failing_since = self._failing_since.setdefault((aspect, route), failure.due_at)
        if not self._causes.is_explained_by_restart(route, failure.due_at, failing_since):
            return False
        if not self._is_brief:
            # A failed call fails the probe at all its receivers.
            receivers = self._users if aspect is Aspect.SEND else [route.receiver]
            self._excused_by_restart.setdefault(probe_id, set()).update(receivers)
        return True

    def _without_excused(self, result: Probed) -> Probed:
        observations = []
        for observation in result.observations:
            observations.append(self._judged(result, observation) if observation.failed else observation)
        return replace(result, observations=tuple(observations))

    def _judged(self, result: Probed, failure: Observation) -> Observation:
        """Return the failure, or an observation that is not judged and has the excuse as its reason."""
        route = route_of(result, failure)
        if self._causes.has_text_failed(route, result.due_at):
            return Observation(failure.receiver, reason=TEXT_FAILS, is_judged=False, cause=Excuse.TEXT_FAILS)
        if route.receiver in self._excused_by_restart.get(result.id, ()):
            return Observation(failure.receiver, reason=RESTARTS, is_judged=False, cause=Excuse.RESTART)
        if self._causes.has_failing_user(route, self._callers.get(result.id, ())):
            return Observation(failure.receiver, reason=USER_FAILS, is_judged=False)
        return failure
