"""Keys of alerts that follow from the configuration, so that scheduled runs need no journal to share them.

A run cannot know whether its journal will be kept. So each run pages under the same key, and a service such
as PagerDuty wakes a person only for the first. A run that finds all well resolves that key. It does so
each time, because its journal may be older than the alert. The service ignores the event if no alert is open.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from canary.config import Alerts, Destination
from canary.events import Alarm, Availability, EventHandlers, Measured, NodesReached, Probed, Tier
from canary.functions import TEXT
from canary.outputs.alerts.fleet.absence import absence_subject
from canary.outputs.alerts.installation import chat_identity
from canary.outputs.alerts.notifications import Notification, NotificationOrigin
from canary.outputs.alerts.peers import alert_key
from canary.outputs.availability import FAILED_MAX, RunningAvailability, WatchedShards
from canary.outputs.status.coordination import PeerStatus
from canary.plan import Plan
from canary.schedule import ScheduledRun

NO_EARLIER_RUN = (
    "This scheduled run has no record of earlier ones. Unless its journal file is kept, each run reports "
    "the failure again, and none reports its end."
)

KEYS_PER_TEST = 3
"""A failure that gets worse needs a second key to wake a person again, and one beside it a third."""

COVERAGE = "coverage"
"""Stands for the function in the test of whether `min_nodes` are reached."""


class _Test(NamedTuple):
    shard: str
    function: str
    is_ticket: bool


def key_of_agent(origin: NotificationOrigin, subject: str) -> str:
    """Return the key for a fault of an agent."""
    return _standing_key(origin, f"{subject}/{sorted(origin.chats.items())}")


def _standing_key(origin: NotificationOrigin, name: str) -> str:
    return alert_key(f"standing/{origin.fleet}/{origin.agent}/{name}")


class StandingKeys:
    """The keys of one scheduled run, and which of them it may resolve. Pass the events to `handlers`."""

    def __init__(
        self, plan: Plan, origin: NotificationOrigin, run: ScheduledRun, serves_status: bool
    ) -> None:
        self.expects_peers = serves_status
        """False if silent peers cause no alert. They may be runs like this one, which answers no peer."""
        self.is_first_run = run.gap_s is None
        """True if the journal has no earlier run. An alert with any other key might then never end."""
        self._origin, self._ends_at = origin, run.ends_at
        self._keys: dict[_Test, str] = {}
        for test, group in _grouped_tests(plan, run.for_s):
            chat = chat_identity(plan.config.shard(test.shard))
            self._keys[test] = _standing_key(origin, f"{test.shard}/{group}/{test.is_ticket}/{chat}")
        self._availability, self._watched = RunningAvailability(), WatchedShards()
        self._untested: dict[str, tuple[str, ...]] = {}
        self._tiers: dict[str, Tier] = {}
        self._is_clean: dict[tuple[str, str], bool] = {}
        """By shard and function, whether no probe has failed. A function without a result is missing."""
        self.handlers = EventHandlers(
            {
                Measured: self._observe_counts,
                Alarm: self._observe_alarm,
                Probed: self._observe_probe,
                NodesReached: self._observe_nodes,
            }
        )

    def keys_for(self, notice: Notification) -> list[str]:
        """Return the keys for a page, the usual one first. Empty if no test of the plan could end it."""
        if notice.incident is None:
            return [key_of_agent(self._origin, notice.subject)]
        if notice.incident.people:
            return []
        function = COVERAGE if notice.incident.coverage else notice.function
        tests = (_Test(shard, function, notice.is_ticket) for shard in sorted(notice.shards))
        return next((_with_spares([self._keys[test]]) for test in tests if test in self._keys), [])

    def passed(self, now: float, peers: Iterable[PeerStatus], destination: Destination) -> list[str]:
        """Return the keys whose tests have all passed. A run that was stopped early has none."""
        deliveries = self._availability.whole_run()
        if now < self._ends_at or not any(counts.arrived for counts in deliveries.values()):
            return []
        doubtful = {
            key
            for test, key in self._keys.items()
            if not self._has_passed(test, deliveries.get(test.shard, Availability()))
        }
        answering = [absence_subject(peer.url) for peer in peers if peer.silent_since_wall is None]
        subjects = ("blind", "clock", *(answering if self.expects_peers else ()))
        of_agents = [key_of_agent(self._origin, subject) for subject in subjects]
        own = dict.fromkeys(key for test, key in self._keys.items() if destination.gets_shard(test.shard))
        return of_agents + _with_spares([key for key in own if key not in doubtful])

    def end_notification(self, wall: float) -> Notification:
        """Return the notification that resolves a key of `passed`."""
        return Notification(
            about="incident",
            subject="earlier-run",
            kind="",
            summary="a scheduled run has not found the failure any more",
            description="It has repeated the tests of the earlier runs, and they have passed.",
            since_wall=wall,
            opened_wall=wall,
            at_wall=wall,
            resolved_wall=wall,
            origin=self._origin,
        )

    def _has_passed(self, test: _Test, deliveries: Availability) -> bool:
        return (
            (deliveries.share or 0.0) >= 1 - FAILED_MAX
            and test.shard in self._watched
            and not self._untested.get(test.shard)
            and self._tiers.get(test.shard, Tier.OK) is Tier.OK
            and (test.function == TEXT or self._is_clean.get((test.shard, test.function), False))
        )

    def _observe_counts(self, event: Measured) -> None:
        self._availability.observe(event)
        self._watched.add(event.final)

    def _observe_alarm(self, alarm: Alarm) -> None:
        self._tiers[alarm.shard] = alarm.tier

    def _observe_nodes(self, event: NodesReached) -> None:
        self._is_clean[event.shard, COVERAGE] = len(event.nodes) >= event.min_nodes
        self._untested[event.shard] = event.untested

    def _observe_probe(self, event: Probed) -> None:
        name = event.shard, event.function
        if event.has_failed:
            self._is_clean[name] = False
        # A function that is switched off never pages here, and must not keep the alert of others open.
        elif event.remedy or any(seen.is_judged for seen in event.observations):
            self._is_clean.setdefault(name, True)


def _with_spares(keys: list[str]) -> list[str]:
    return keys + [alert_key(f"{key}/{number}") for number in range(1, KEYS_PER_TEST) for key in keys]


def first_run_warnings(alerts: Alerts, run: ScheduledRun) -> Iterator[str]:
    """Yield a line for each destination that runs without a kept journal could never alert."""
    for destination in alerts.destinations:
        if run.gap_s is None and destination.after_s >= run.for_s:
            yield (
                f"alerts.{destination.name}.after is not shorter than this run, which has no record of "
                "earlier ones. Keep the journal between runs, or this destination gets no alert"
            )


def with_first_run_note(notice: Notification) -> Notification:
    """Return the page of a first run for a destination without keys, such as a chat."""
    return notice.with_remark(NO_EARLIER_RUN)


def _grouped_tests(plan: Plan, for_s: float) -> Iterator[tuple[_Test, str]]:
    """Yield each test with the name of the group whose key it has."""
    for load in plan.loads:
        yield _Test(load.shard, TEXT, is_ticket=False), TEXT
        # The tickets of text are for a pod that keeps crashing, and for a slowdown.
        if plan.config.shard(load.shard).address_per_node or not plan.config.detection.slow_pages:
            yield _Test(load.shard, TEXT, is_ticket=True), TEXT
        if plan.config.shard(load.shard).min_nodes > 1:
            yield _Test(load.shard, COVERAGE, is_ticket=True), COVERAGE
    for probes in plan.probes:
        # If functions fail together, chance decides which is first. So those that each run tests share a key.
        function = probes.function
        group = "functions" if 2 * function.period_s <= for_s else function.name
        yield _Test(probes.shard, function.name, not function.pages), group
