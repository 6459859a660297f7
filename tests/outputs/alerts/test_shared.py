"""Several agents see one failure: Alertmanager sends one notification of its start, and one of its end.

The agents are the real queue and the real messages, in virtual time. Alertmanager is a model, which is
compared with the real program in `tests/e2e/test_alerts.py`.
"""

import json
from dataclasses import dataclass, field
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from canary.backoff import backoff_s
from canary.config.records import ALERT_EXPIRES_S
from canary.events import Change, IncidentChanged, IncidentId
from canary.outputs.alerts.notifications import Notification, NotificationOrigin, notification_of
from canary.outputs.alerts.queue import NotificationQueue
from canary.outputs.alerts.receivers.alertmanager import RESOLVED_FOR_S
from canary.outputs.alerts.receivers.alertmanager_alerts import alerts_of, ends_shared_alert
from canary.outputs.alerts.retries import RETRY_FIRST_S, RETRY_MAX_S
from canary.outputs.alerts.shared import MISSING_S, SharedAlerts, read_open_alerts
from canary.outputs.alerts.times import REFRESH_S
from tests.outputs.alerts.alertmanager_model import AlertmanagerModel
from tests.outputs.records import WALL_OFFSET_S, incident

FOR_EVER = 10_000
LABELS = {"alertname": "CanaryIncident", "shard": "us-east"}


@dataclass
class OneAgent:
    """An agent that sees the failure from `began` to `ended`, in seconds of the simulation."""

    name: str
    began: int
    ended: int
    dead: range = range(0)
    """When its process does not run."""
    cut: range = range(0)
    """When it cannot reach Alertmanager."""
    queue: NotificationQueue = field(init=False)
    shared: SharedAlerts = field(init=False)
    retry_at: float = 0.0
    failures: int = 0
    recorded: list[Notification] = field(default_factory=list)
    """What its journal has."""

    def __post_init__(self) -> None:
        self.start()

    @property
    def last_seen(self) -> int:
        """When it sees the end, or dies."""
        if self.ended not in self.dead:
            return self.ended
        return self.dead.start if self.dead.stop == FOR_EVER else self.dead.stop

    def start(self) -> None:
        self.queue = NotificationQueue(len(self.recorded), self.recorded[-1:], REFRESH_S, RESOLVED_FOR_S)
        self.shared = SharedAlerts()

    def notice(self, ended: int | None) -> Notification:
        opened = WALL_OFFSET_S + self.began
        over = None if ended is None else WALL_OFFSET_S + ended
        seen = replace(
            incident(), id=IncidentId(self.name), onset_wall=opened, opened_wall=opened, resolved_wall=over
        )
        change = Change.OPENED if ended is None else Change.RESOLVED
        return notification_of(
            IncidentChanged(seen, change, "", over or opened),
            NotificationOrigin("demo", self.name, is_alone=False),
        )

    def live(self, now: int, server: AlertmanagerModel) -> None:
        if now in self.dead:
            return
        if now and now - 1 in self.dead:
            self.start()
        if (not self.recorded and now >= self.began) or (len(self.recorded) == 1 and now >= self.ended):
            self.recorded.append(self.notice(now if self.recorded else None))
            self.queue.add(len(self.recorded), self.recorded[-1])
        while now >= self.retry_at and (due := self.queue.next_due(float(now))):
            if now in self.cut:
                self.failures += 1
                self.retry_at = now + backoff_s(self.failures, RETRY_FIRST_S, RETRY_MAX_S, Random(now))
                return
            self.failures = 0
            wall = WALL_OFFSET_S + now
            may_end = {}
            if ends_shared_alert(due):
                self.shared.note(server.open_alerts(wall), now)
                may_end = {"may_end": self.shared.may_end}
            alerts = alerts_of(due.notice, due.before, wall, ALERT_EXPIRES_S, None, due.beside, **may_end)
            server.post(json.dumps(alerts).encode(), wall)
            self.queue.settle(due, float(now))


def notifications(
    agents: list[OneAgent], group_interval: int = 120, restarted: int | None = None
) -> list[tuple[str, float]]:
    """Let the agents live until all has ended, and return the notifications with their times in the
    simulation.
    """
    server = AlertmanagerModel(5, group_interval)
    for now in range(max(agent.ended for agent in agents) + 1200):
        if now == restarted:
            server.restart()
        for agent in agents:
            agent.live(now, server)
        server.flush(WALL_OFFSET_S + now)
    return [(status, wall - WALL_OFFSET_S) for status, wall in server.notified]


@st.composite
def fleets(draw: st.DrawFn) -> list[OneAgent]:
    """Return two or three agents that see one failure.

    One of them can die, restart, or lose its way to Alertmanager for two minutes.
    """
    count = draw(st.integers(2, 3))
    agents = [
        OneAgent(f"agent-{number}", draw(st.integers(0, 200)), draw(st.integers(260, 900)))
        for number in range(count)
    ]
    trouble_at = draw(st.integers(201, 900))
    away = range(trouble_at, trouble_at + draw(st.integers(1, 120)))
    match draw(st.sampled_from(["none", "dead", "restart", "cut"])):
        case "dead":
            agents[0].dead = range(trouble_at, FOR_EVER)
        case "restart":
            agents[0].dead = away
        case "cut":
            agents[0].cut = away
    return agents


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(fleets(), st.sampled_from([10, 120, 300]))
def test_one_failure_is_one_notification_and_one_end_after_the_last_agent_has_seen_it(
    agents: list[OneAgent], group_interval: int
):
    found = notifications(agents, group_interval)
    assert [status for status, _ in found] == ["firing", "resolved"]
    last = max(agent.last_seen for agent in agents)
    assert last < found[1][1] <= last + REFRESH_S + ALERT_EXPIRES_S + group_interval


@settings(max_examples=2 * settings().max_examples)
@given(
    st.lists(st.tuples(st.integers(0, 200), st.integers(260, 900)), min_size=2, max_size=3),
    st.integers(201, 2100),
)
def test_a_restart_of_alertmanager_repeats_nothing_and_loses_no_end(
    times: list[tuple[int, int]], restarted: int
):
    agents = [OneAgent(f"agent-{number}", *seen) for number, seen in enumerate(times)]
    found = notifications(agents, restarted=restarted)
    assert [status for status, _ in found] == ["firing", "resolved"]
    assert found[1][1] > max(ended for _, ended in times)


def test_the_end_is_posted_only_if_the_alert_has_been_missing_for_longer_than_agents_repeat_it():
    assert MISSING_S > REFRESH_S
    shared, other = SharedAlerts(), LABELS | {"shard": "eu"}
    for now, found, expected in (
        (0.0, [LABELS], False),
        (60.0, [], False),
        (120.0, [other], False),
        (180.0, [], True),
        (240.0, [other, LABELS], False),
        (300.0, [], False),
        (1000.0, [], False),  # too long after the answer before
        (1080.0, [], True),
        (1140.0, None, False),
    ):
        shared.note(found, now)
        assert shared.may_end(LABELS | {"team": ""}) is expected


def test_an_answer_that_does_not_list_alerts_is_unknown():
    (alert,) = read_open_alerts(json.dumps([{"labels": LABELS, "status": {}}]).encode())
    assert alert.labels == LABELS
    for answer in (b"", b"<html>", b'{"status": "ok"}', b'[{"labels": 1}]'):
        assert read_open_alerts(answer) is None
