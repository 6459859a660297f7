"""Counts each message in the loss tests of a gate, which compares a new build with the others.

The *candidate* is the new build, and the *baseline* is what it is compared with. A *stratum* is one of four
paths through the candidate: within one of its nodes, between two of them, to the baseline, and from it.

    the builds of a delivery's sender and receiver           its tests
    the candidate, with itself or the baseline               `on_candidate`, and one of `strata`
    the baseline only                                        `on_baseline`
    any other build, at either end                           none

A message is *open* while a receiver still awaits it. A *wrong* message has failed in another way than by
silence: it was refused, or arrived twice, altered or out of order. A *clean* one was not missed.
"""

from collections import defaultdict
from collections.abc import Callable

from msgspec.structs import replace

from canary.events import UNKNOWN, CanaryName, End, HeartbeatId, Labels, Outcome, Route
from canary.judge.detector.rounds import EXCUSED, EXPECTED, OVERDUE
from canary.judge.gate.builds import ComparedBuilds, builds_of
from canary.judge.gate.decision import Coverage, stratum_text
from canary.judge.gate.evidence import LossRange, LossTest, MessageResult, OpenMessage, OpenResults, Stratum

EXAMPLES_MAX = 5

NOT_ACCEPTED, SESSIONS_ENDED = "not accepted", "sessions ended"


class WrongCounts(dict[str, int]):
    """How often the candidate had each failure other than silence, for `Decision.wrong`."""

    def add(self, what: str, is_of_candidate: bool) -> None:
        self.setdefault(what, 0)  # the decision lists them in the order of first occurrence
        if is_of_candidate:
            self[what] += 1


class MessageTests:
    """The messages of a gate, and their tests. `on_closed` gets each message once it is no longer open."""

    def __init__(
        self,
        builds: ComparedBuilds,
        hypotheses: LossRange,
        wrong: WrongCounts,
        on_closed: Callable[[OpenMessage], None],
    ) -> None:
        self._builds, self._wrong, self._on_closed = builds, wrong, on_closed
        # The tests
        self.on_candidate = LossTest(hypotheses)
        self.on_baseline = LossTest(hypotheses)
        self.unplaced = LossTest(hypotheses)
        """The sends that the candidate has accepted, and those that have failed on an unknown build."""
        self.strata = defaultdict[Stratum, LossTest](lambda: LossTest(hypotheses))
        self._tests_by_path: dict[tuple[str, str, bool], tuple[LossTest, ...]] = {}
        """By the builds of sender and receiver, and whether both are on one node."""
        self._counted: dict[tuple[HeartbeatId, LossTest], bool] = {}
        """Whether each message that was added to a test counts as missed there."""
        # What the events have shown so far
        self._open: dict[HeartbeatId, OpenMessage] = {}
        """In the order of sending."""
        self.routes: dict[Route, Labels] = {}
        """The latest labels of each route."""
        self.baseline_builds: set[str] = set()
        self.examples: list[HeartbeatId] = []
        """Messages that have failed on the candidate."""
        self.excused = 0
        """The deliveries through the candidate that could not be judged."""

    # --- events

    def observe_outcome(self, event: Outcome) -> None:
        if event.live is EXPECTED:
            self._expect(event)
        elif message := self._open.get(event.heartbeat):
            message.update(event)
            if event.live is EXCUSED:
                if self._builds.touches_candidate(event.labels):
                    self.excused += 1
            else:
                self.routes[event.route] = event.labels
            if event.live is OVERDUE:
                self._remember_example(event.heartbeat, event.labels)
            self._close_settled()

    def _expect(self, event: Outcome) -> None:
        # The accepting node is known only after the send. Until then, the labels of the route's last
        # heartbeat stay valid.
        last = self.routes.get(event.route)
        if last is None or UNKNOWN in builds_of(last):
            self.routes[event.route] = event.labels
        if event.heartbeat not in self._open:
            self._open[event.heartbeat] = OpenMessage(event.heartbeat, event.due_at)
        self._open[event.heartbeat].update(event)

    def observe_failed_send(self, heartbeat: HeartbeatId, sender: End) -> None:
        """Count a send that was refused or not answered at `sender`, on all routes of its open message."""
        if message := self._open.get(heartbeat):
            if sender.build == UNKNOWN:
                self.unplaced.add(1, missed=True)
            for route, (_, labels) in message.routes.items():
                self.observe_unsent(heartbeat, route, replace(labels, sender=sender))

    def observe_unsent(self, heartbeat: HeartbeatId, route: Route, labels: Labels) -> None:
        # The build that should have accepted the message is at fault. So a send that the baseline has refused
        # does not count on a route to the candidate.
        is_sent_through_candidate = labels.sender.build == self._builds.candidate
        if is_sent_through_candidate or not self._builds.touches_candidate(labels):
            self.observe_wrong(heartbeat, route, labels, NOT_ACCEPTED)

    def observe_wrong(self, heartbeat: HeartbeatId, route: Route, labels: Labels, what: str) -> None:
        """Count a failure other than silence as a missed message. `what` names it in the decision.

        A message counts once in each test, whether this comes before or after it has closed.
        """
        for test in self._tests(labels):
            was_missed = self._counted.get((heartbeat, test))
            if was_missed:
                continue
            if was_missed is None:
                test.add(self._receivers_in_test(route, test), missed=True)
            else:
                test.turn_to_missed(self._receivers_in_test(route, test))
            self._counted[heartbeat, test] = True
            self._wrong.add(what, is_of_candidate=test is self.on_candidate)
        if message := self._open.get(heartbeat):
            message.results = None
        self._remember_example(heartbeat, labels)

    def withdraw(self, canary: CanaryName) -> None:
        for route in list(self.routes):
            if canary in (route.sender, route.receiver):
                del self.routes[route]

    def _receivers_in_test(self, failed: Route, test: LossTest) -> int:
        """Return how many receivers of this sender are in the test.

        Each could have reported the failure. So the more there are, the less evidence one failure is.
        """
        receivers = 0
        for route, labels in self.routes.items():
            if route.sender == failed.sender and test in self._tests(labels):
                receivers += 1
        return max(receivers, 1)

    def _remember_example(self, heartbeat: HeartbeatId, labels: Labels) -> None:
        # The first ones are kept, because their results are known soonest.
        may_add = len(self.examples) < EXAMPLES_MAX and heartbeat not in self.examples
        if may_add and self._builds.touches_candidate(labels):
            self.examples.append(heartbeat)

    def _close_settled(self) -> None:
        # Messages count in the order of sending. Arrivals are known seconds before misses, so in the order of
        # settling they would make the build look better than it is.
        while self._open:
            message = next(iter(self._open.values()))
            if not message.is_settled:
                return
            del self._open[message.id]
            self._on_closed(message)
            live, labels = next(iter(message.routes.values()))
            if live is not EXCUSED and labels.sender.build == self._builds.candidate:
                self.unplaced.add(1, missed=False)
            for test, result in self._results(message).items():
                test.add(result.receivers, result.missing)
                self._counted[message.id, test] = result.missing

    # --- which test a delivery belongs to

    def is_on_baseline(self, labels: Labels) -> bool:
        return self.on_baseline in self._tests(labels)

    def _tests(self, labels: Labels) -> tuple[LossTest, ...]:
        """Return the tests in which a delivery with these labels counts."""
        path = labels.sender.build, labels.receiver.build, labels.same_node
        if path not in self._tests_by_path:
            self._tests_by_path[path] = self._begin_tests(labels)
        return self._tests_by_path[path]

    def _begin_tests(self, labels: Labels) -> tuple[LossTest, ...]:
        if stratum := self._builds.stratum(labels):
            return self.on_candidate, self.strata[stratum]
        if self._builds.touches_candidate(labels) or not all(map(self._builds.is_judged, builds_of(labels))):
            return ()
        self.baseline_builds.update(builds_of(labels))
        return (self.on_baseline,)

    def _results(self, message: OpenMessage) -> dict[LossTest, MessageResult]:
        if message.results is None:
            message.results = defaultdict(MessageResult)
            for live, labels in message.routes.values():
                if live is not EXCUSED:
                    for test in self._tests(labels):
                        if (message.id, test) not in self._counted:
                            message.results[test].count(live)
        return message.results

    # --- results

    def main_failure(self, open_results: OpenResults) -> str:
        """Return the candidate's most frequent failure, as a key of `WrongCounts`. Empty for silence."""
        wrong_messages = sum(count for what, count in self._wrong.items() if what != SESSIONS_ENDED)
        counts = {"": self.on_candidate.rate(open_results).missed - wrong_messages, **self._wrong}
        return max(counts, key=counts.__getitem__)

    def open_results(self) -> OpenResults:
        return [self._results(message) for message in self._open.values()]

    def last_missing_due_at(self, default: float) -> float:
        """Return the due time of the newest open message that a receiver has missed."""
        return max((message.due_at for message in self._open.values() if message.is_missing), default=default)

    def shards_of_candidate(self) -> set[str]:
        return {labels.shard for labels in self.routes.values() if self._builds.touches_candidate(labels)}

    @property
    def has_enough_clean(self) -> bool:
        """True if there are strata with messages, and none of them needs more."""
        needed = [test.clean_needed() for test in self.strata.values() if test.messages]
        return bool(needed) and not any(needed)

    def coverage(self) -> tuple[Coverage, ...]:
        """Return the counts of each stratum. The one that needs the most further messages is first."""
        open_results = self.open_results()
        # The strata of routes without a healthy session are included: the fleet has them, although no message
        # could count there.
        expected = {self._builds.stratum(labels) for labels in self.routes.values()}
        found = []
        for stratum in filter(None, {*expected, *self.strata}):
            test = self.strata[stratum]
            if test.messages or stratum in expected:
                known = test.rate(open_results)
                clean = known.total - known.missed
                found.append(Coverage(stratum, clean, known.missed, test.clean_needed()))
        return tuple(sorted(found, key=lambda path: (-path.clean_needed, stratum_text(path.stratum))))


def deliveries_in(test: LossTest, open_results: OpenResults) -> int:
    """Return the number of deliveries in a test.

    Those of open messages are included, because one missing message keeps all later ones open.
    """
    return test.receivers + sum(results[test].receivers for results in open_results if test in results)
