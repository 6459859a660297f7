"""Measures the time of the agent's event loop that alerting uses, idle and per notification."""

import time
from pathlib import Path
from random import Random

import pytest
import trio
from msgspec.structs import replace

from canary.config import Alerts, Destination, Secret
from canary.events import Kind
from canary.journal import open_journal
from canary.outputs.alerts.notifications import NotificationOrigin
from canary.outputs.alerts.notifier import alert_notifier
from tests.bench.peer import parse_s, show_ratios
from tests.outputs.receiver import Receiver
from tests.outputs.records import WALL_OFFSET_S, incident, incident_changed

pytestmark = pytest.mark.bench

IDLE_S = 10.0
MESSAGES = 30
KEY = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"


class Busy(trio.abc.Instrument):
    """Measures the seconds that the event loop spends in the notifier's tasks, requests included, and the longest step."""

    def __init__(self) -> None:
        self.total_s = self.longest_s = self._began_at = 0.0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._began_at = time.perf_counter()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        if task.name.startswith("canary."):
            step_s = time.perf_counter() - self._began_at
            self.total_s += step_s
            self.longest_s = max(self.longest_s, step_s)


async def test_alerting_uses_little_time_of_the_event_loop(tmp_path: Path):
    path, busy = tmp_path / "journal", Busy()
    with Receiver() as receiver, open_journal(path, "demo", WALL_OFFSET_S) as journal:
        url = Secret(receiver.url)
        alerts = Alerts(
            (
                Destination("oncall", "alertmanager", (url,)),
                Destination("hook", "webhook", (url,), Secret(KEY)),
                Destination("chat", "slack", (url,)),
            )
        )
        async with alert_notifier(path, alerts, NotificationOrigin("demo", "us-east"), Random(1), print):
            trio.lowlevel.add_instrument(busy)
            await trio.sleep(IDLE_S)
            idle_s, busy.total_s, idle_step_s, busy.longest_s = busy.total_s, 0.0, busy.longest_s, 0.0
            journal.append(
                [
                    replace(incident_changed(), incident=replace(incident(name=f"i{number}"), kind=Kind.LOST))
                    for number in range(MESSAGES)
                ]
            )
            await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.requests) == 3 * MESSAGES)
            await trio.sleep(0.1)
            trio.lowlevel.remove_instrument(busy)
    assert idle_s > 0, "no task of the notifier was measured"
    peer = parse_s()
    case = f"a second of alerting to three destinations, idle; a step {idle_step_s * 1e3:.2f} ms at most"
    show_ratios(case, [idle_s / IDLE_S / peer], 1000, idle_s / IDLE_S)
    each_s = busy.total_s / (3 * MESSAGES)
    show_ratios(
        f"a notification; a step {busy.longest_s * 1e3:.2f} ms at most", [each_s / peer], 2000, each_s
    )
