"""Passes the events of a gate to its tests, and decides. `__init__.py` explains the tests and terms.

`observe` passes each event to its test. `advance` then reads the tests in this order (`_conclude`):

    the candidate                        the gate
    1. loses messages or sessions        rolls back, or holds if the baseline does so too
    2. is slower                         rolls back
    3. fails calls, such as reads        rolls back, or holds if the baseline does so too
    4. breaks a function                 rolls back, or holds if the baseline does so too
    5. has enough clean messages         promotes, unless `_doubt` finds something untested

If none applies, the gate goes on. At its time limit the caller calls `give_up`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf

from canary.config import Detection, Heartbeats
from canary.events import (
    KIND_TEXTS,
    UNKNOWN,
    Aspect,
    Attached,
    CanaryName,
    Detached,
    Event,
    NodesReached,
    Outcome,
    Probed,
    Settled,
    Stalled,
    Trial,
    Tried,
    Verdict,
    Withdrawn,
)
from canary.judge.gate.builds import ComparedBuilds, builds_of
from canary.judge.gate.call_comparison import CallComparison
from canary.judge.gate.calls import CallKind
from canary.judge.gate.crossing import DeclaredNodes, Untested, untested_crossing
from canary.judge.gate.decision import ANSWERS, Conclusion, Coverage, Decision, Reason, stratum_text
from canary.judge.gate.evidence import BOUND, LossRange, OpenMessage, Stratum
from canary.judge.gate.functions import ComparedFunction, Comparison, FunctionComparison, comparison_text
from canary.judge.gate.latency import TOLERANCE_S, LatencyComparison, TimedDelivery
from canary.judge.gate.loss_comparison import LossComparison
from canary.judge.gate.messages import EXAMPLES_MAX, MessageTests, WrongCounts, deliveries_in
from canary.judge.gate.sessions import GateSessions, SessionEndTests
from canary.probe_plan import ProbeGroup

POLL_S = 0.1
"""The evidence is evaluated this often at most. Events arrive by the hundred per second, and a decision needs
at least a second of them."""

STRATA_MAX = 4
"""The number of *strata*, the paths through the candidate: within one of its nodes, between two of them, to
the baseline and from it."""

FUNCTION_REASONS = {
    Comparison.BROKEN: Reason.CANDIDATE_BREAKS_FUNCTION,
    Comparison.OFF: Reason.FUNCTION_OFF,
    Comparison.BROKEN_EVERYWHERE: Reason.FUNCTION_FAILS_EVERYWHERE,
}
"""The results of a function that end a gate. The first that occurs is the reason."""


class Gate:
    """Compares a new build with the other builds, to decide whether it works as well.

    Pass every event to `observe`, and call `advance` after each. It returns None until there is a decision.
    The first decision is final.
    """

    def __init__(
        self,
        candidate: str,
        baseline: str | None,
        excluded_loss: float,
        heartbeats: Heartbeats,
        detection: Detection,
        latency_tolerance_s: float = TOLERANCE_S,
        nodes: Mapping[CanaryName, str] = {},
        probes: Sequence[ProbeGroup] = (),
        balanced: Mapping[str, DeclaredNodes] = {},
    ) -> None:
        """Start to compare the build `candidate` with other builds.

        Args:
            baseline: the build to compare it with, or None for all others. With a baseline, messages of any
                third build are ignored.
            excluded_loss: the candidate passes only if it certainly loses less than this share of its
                messages, 0 to 1.
            latency_tolerance_s: a delivery is slow if it takes this much longer than one between baseline
                nodes.
            nodes: the configured node of each canary that has one, to attribute its failed attempts to
                connect.
            probes: those of the plan. Each function that a gate has the time to probe must work.
            balanced: the shards behind a load balancer.
        """
        assert detection.tolerated_loss < excluded_loss < 1
        self.candidate = candidate
        self.baseline = baseline
        self.excluded_loss = excluded_loss
        self._builds = builds = ComparedBuilds(candidate, baseline)
        self._balanced = balanced
        # The tests
        hypotheses = LossRange(detection.tolerated_loss, excluded_loss)
        self._wrong = WrongCounts()
        self._messages = MessageTests(builds, hypotheses, self._wrong, on_closed=self._observe_closed)
        self._session_ends = SessionEndTests(builds, excluded_loss, heartbeats.period_s, self._wrong)
        self._losses = LossComparison(candidate, heartbeats, self._messages, self._session_ends)
        self._latency_tolerance_ms = round(1000 * latency_tolerance_s, 3)
        self._latencies = LatencyComparison(latency_tolerance_s, heartbeats.period_s)
        self._calls = CallComparison(builds)
        self._functions = FunctionComparison(candidate, builds.is_judged, probes)
        self._has_probes = bool(probes)
        # What else the events have shown
        self._sessions = GateSessions(nodes)
        self._reached: dict[str, NodesReached] = {}  # by shard
        self._stalled_at = -inf
        self._evaluated_at = -inf
        self._decision: Decision | None = None

    def observe(self, event: Event) -> None:
        match event:
            case Outcome():
                self._messages.observe_outcome(event)
            case Trial(aspect=Aspect.SEND) if event.failed and event.heartbeat:
                self._messages.observe_failed_send(event.heartbeat, event.labels.sender)
            case Settled(verdict=Verdict.REJECTED | Verdict.UNACKED):
                self._messages.observe_unsent(event.heartbeat, event.route, event.labels)
            case Settled() if event.flags:  # it arrived twice, altered or out of order
                flag = max(event.flags, key=str)  # of several, the last by name, so that the text is stable
                self._messages.observe_wrong(event.heartbeat, event.route, event.labels, flag.value)
            case Attached():
                self._sessions.attach(event)
                self._calls.add(CallKind.CONNECT, (event.build,), event.at)
            case Detached():
                self._observe_detached(event)
            case Tried(excused=False) if session := self._sessions.open.get(event.canary):
                self._observe_tried(
                    event, self._sessions.builds_of(event) if event.build else [session.build]
                )
            case Trial(aspect=Aspect.LOOK):
                error = KIND_TEXTS[event.failed] if event.failed else ""
                self._calls.add(CallKind.LOOK, builds_of(event.labels), event.at, error)
            case NodesReached():
                self._reached[event.shard] = event
            case Withdrawn(canary):
                self._sessions.withdraw(canary)
                self._messages.withdraw(canary)
            case Probed():
                self._functions.add(event)
            case Stalled():
                self._stalled_at = event.at

    def advance(self, now: float) -> Decision | None:
        """Return the decision, or None if more messages are needed. `now` is in monotonic seconds.

        The decision is to promote the candidate, to roll it back, or to hold the rollout because other builds
        fail too.
        """
        if self._decision is None and now >= self._evaluated_at + POLL_S:
            self._evaluated_at = now
            if conclusion := self._conclude(now):
                self._decision = self._decide(*conclusion, now)
        return self._decision

    def give_up(self, now: float) -> Decision:
        """End the comparison early, and return the decision.

        If the evidence suffices neither to promote nor to roll back, it is INCONCLUSIVE, and its reason names
        what is missing.
        """
        self._evaluated_at = -inf
        if decision := self.advance(now):
            return decision
        reason, text = self._conclude_early()
        if reason is not Reason.NO_CANDIDATE and (unreached := self.unreached_text()):
            text += f"; {unreached}"
        return self._decide(reason, text, now)

    def unreached_text(self) -> str:
        """Return a clause that names the nodes without a session and one error, or an empty string."""
        return self._sessions.unreached_text()

    def coverage(self) -> tuple[Coverage, ...]:
        """Return the coverage of each path from an accepting build to a delivering build.

        Each has the number of messages that must still arrive before the candidate passes. The path that
        needs the most comes first.
        """
        return self._messages.coverage()

    # --- events ---------------------------------------------------------------------------------------------

    def _observe_detached(self, event: Detached) -> None:
        ended = self._sessions.detach(event)
        if event.bug:
            return  # the agent itself was at fault
        if ended is not None:
            self._session_ends.observe_end(ended, event.at)
        # A failed attempt to connect counts only if another session shows the build of the node. A node
        # without any may be restarting.
        elif builds := self._sessions.builds_at_node_of(event):
            self._calls.add(CallKind.CONNECT, builds, event.at, event.reason)

    def _observe_tried(self, event: Tried, builds: Sequence[str]) -> None:
        call = CallKind.READ if event.aspect is Aspect.READ else CallKind.CONNECT
        if call is CallKind.CONNECT and not event.error:
            return  # its `Attached` has counted it
        if event.began_at > self._stalled_at:  # a call that overlaps a stall of the agent proves nothing
            for build in sorted(set(builds)):
                self._calls.add(call, (build,), event.at, event.error, event.remedy)

    def _observe_closed(self, message: OpenMessage) -> None:
        self._session_ends.observe_active_slot(message)
        if message.latencies:
            self._observe_latencies(message)

    def _observe_latencies(self, message: OpenMessage) -> None:
        paths: dict[Stratum, list[TimedDelivery]] = {}
        baseline: list[TimedDelivery] = []
        for route, latency_s in message.latencies.items():
            _, labels = message.routes[route]
            if stratum := self._builds.stratum(labels):
                paths.setdefault(stratum, []).append(TimedDelivery(labels, latency_s))
            elif self._messages.is_on_baseline(labels):
                baseline.append(TimedDelivery(labels, latency_s))
        self._latencies.add(message.due_at, paths, baseline)

    # --- the decision ---------------------------------------------------------------------------------------

    def _conclude(self, now: float) -> Conclusion | None:
        open_results = self._messages.open_results()
        if self._losses.against_candidate(open_results) >= BOUND:
            return self._losses.conclude(open_results, now)
        self._losses.withdraw_proof()
        if self._evidence_slower() >= BOUND:
            return Reason.CANDIDATE_SLOWER, self._slower_text()
        if (call := self._calls.proven_failing()) is not None:
            return self._calls.conclude(call)
        if self._has_probes and (conclusion := self._conclude_from_functions()):
            return conclusion
        # `_doubt` walks through all routes, so it runs only once each path with messages has enough of them.
        if not self._messages.has_enough_clean or self._doubt():
            return None
        text = (
            f"{self.candidate} loses less than {100 * self.excluded_loss:g} % of the messages on every path"
        )
        if untested := self._untested_crossing():
            text += f" that was tested; {untested.text}"
        return Reason.LOSS_EXCLUDED, text

    def _conclude_from_functions(self) -> Conclusion | None:
        results = {function.result for function in self._compared_functions()}
        if Comparison.BROKEN not in results and Comparison.IN_DOUBT in results:
            return None  # the candidate may break another function than the one that fails everywhere
        for result, reason in FUNCTION_REASONS.items():
            if result in results:
                return reason, self._functions_text(result)
        return None

    def _conclude_early(self) -> Conclusion:
        """Return the reason for a gate that must end although no test has decided."""
        open_results = self._messages.open_results()
        if conclusion := self._losses.conclude_early(open_results):
            return conclusion
        deliveries = deliveries_in(self._messages.on_candidate, open_results)
        if self._stalled_at > -inf and self._messages.excused > deliveries:
            text = "this agent stalled and could not observe enough: run the gate on a machine with less load"
            return Reason.VOID, text
        if deliveries:
            return Reason.NOT_COVERED, self._doubt()
        problem = f"no heartbeat passed a node that runs {self.candidate}"
        if unreached := self.unreached_text():
            return Reason.NO_CANDIDATE, f"{problem}: {unreached}"
        remedy = "check the name of the build, and that a node runs it"
        if self._balanced:
            remedy += " and gets test clients from the load balancer"
        return Reason.NO_CANDIDATE, f"{problem}: {remedy}"

    def _doubt(self) -> str:
        """Return what keeps the candidate from being promoted, or an empty string."""
        coverage = self.coverage()
        if coverage and coverage[0].clean_needed:
            slowest = coverage[0]
            return (
                f"the time was too short to exclude a loss of {100 * self.excluded_loss:g} %; "
                f"{slowest.clean_needed} more clean messages are needed on {stratum_text(slowest.stratum)}"
            )
        unknown = self._places_with_unknown_build()
        if unknown:
            return (
                f"the build at {', '.join(sorted(unknown)[:EXAMPLES_MAX])} is unknown and may be "
                f"{self.candidate}: check that clients can attach there, and that each answer names "
                "its build (`build_from`)"
            )
        if (unplaced := self._messages.unplaced).missed and unplaced.clean_needed():
            return f"{unplaced.missed} sends have failed at an unknown node, which may run {self.candidate}"
        if failed_calls := self._calls.doubt():
            return failed_calls
        for stratum, test in self._latencies.tests.items():
            if not test.is_within_tolerance:
                path = stratum_text(stratum)
                return f"the time was too short to exclude that {self.candidate} is slower on {path}"
        if not any(stratum.received == self.candidate for stratum in self._messages.strata):
            return f"no client has a session on {self.candidate}: check that its nodes accept new sessions"
        if (untested := self._untested_crossing()) and untested.holds:
            return untested.text
        return self._functions_text()

    def _places_with_unknown_build(self) -> set[str]:
        """Return the nodes whose build is unknown. A node without a name has that of its canary."""
        places = set()
        for labels in self._messages.routes.values():
            for end in (labels.sender, labels.receiver):
                if end.build == UNKNOWN:
                    places.add(end.canary if end.node == UNKNOWN else end.node)
        return places

    def _untested_crossing(self) -> Untested | None:
        routes = self._messages.routes.values()
        return untested_crossing(self.candidate, routes, self._balanced, self._reached)

    def _decide(self, reason: Reason, text: str, now: float) -> Decision:
        open_results = self._messages.open_results()
        coverage = []
        for path in self.coverage():
            latency_test = self._latencies.tests.get(path.stratum)
            coverage.append(replace(path, latency=latency_test.result()) if latency_test else path)
        return Decision(
            answer=ANSWERS[reason],
            reason=reason,
            text=text,
            candidate=self.candidate,
            others=tuple(sorted(self._messages.baseline_builds)),
            excluded_loss=self.excluded_loss,
            evidence=self._losses.against_candidate(open_results),
            evidence_beside=self._losses.against_baseline(open_results),
            messages=self._messages.on_candidate.rate(open_results),
            messages_beside=self._messages.on_baseline.rate(open_results),
            wrong={what: count for what, count in self._wrong.items() if count},
            strata=tuple(coverage),
            examples=tuple(self._messages.examples),
            at=now,
            latency_tolerance_ms=self._latency_tolerance_ms,
            evidence_slower=self._evidence_slower(),
            calls=self._calls.results(),
            functions=tuple(self._compared_functions()),
        )

    # --- the evidence ---------------------------------------------------------------------------------------

    def _compared_functions(self) -> list[ComparedFunction]:
        shards = self._messages.shards_of_candidate()
        return self._functions.results(shards, has_baseline=bool(self._messages.baseline_builds))

    def _evidence_slower(self) -> float:
        """Return the evidence that the candidate is slower. Each stratum has an equal part of the weight."""
        return sum(test.evidence_against for test in self._latencies.tests.values()) / STRATA_MAX

    # --- sentences ------------------------------------------------------------------------------------------

    def _slower_text(self) -> str:
        stratum, test = max(self._latencies.tests.items(), key=lambda item: item[1].evidence_against)
        found = test.result()
        return (
            f"{self.candidate} is more than {self._latency_tolerance_ms:g} ms slower than the baseline "
            f"builds in {100 * found.slow_share:.0f} % of the deliveries on {stratum_text(stratum)}; "
            f"the medians are {found.median_ms:g} ms and {found.baseline_median_ms:g} ms"
        )

    def _functions_text(self, result: Comparison | None = None) -> str:
        """Describe the first function with this result, and name the others. Empty if there is none.

        Without `result`, all functions count that prevent a promotion.
        """
        texts = {}
        for compared in self._compared_functions():
            if result is not None and compared.result is not result:
                continue
            if text := comparison_text(compared, self.candidate):
                texts[compared.function] = text
        if not texts:
            return ""
        first, *further = texts
        if further:
            return f"{texts[first]}; also {', '.join(further)}"
        return texts[first]
