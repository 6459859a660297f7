"""Acknowledgements and maintenance while agents die: each failure that they do not cover pages, and none that
has ended.
"""

import pytest
import trio

from canary.journal import follow
from canary.journal.acknowledgements import read_open_incidents
from tests.simulation.whole import promises
from tests.simulation.whole.play import Run, simulated
from tests.simulation.whole.scripts import options
from tests.simulation.whole.silence import Night, Step, draw_steps, type_ack

pytestmark = pytest.mark.slow

WORK = ("plan_work", 1, 0, 9999, 10)
STORIES: dict[str, tuple[int, list[Step]]] = {
    "planned work ends well": (
        1,
        [
            ("plan_work", 1, 20, 9999, 10),
            ("stop", 1, 15),
            ("fail", 1, "fan-out", 30),
            ("repair", 1, 1),
            ("end_work", 0, 5),
            ("revive", 1, 30),
            ("fail", 2, "fan-out", 30),
        ],
    ),
    "a failure outlasts the work, and a journal": (
        1,
        [
            WORK,
            ("fail", 1, "fan-out", 0),
            ("kill", 1, 1),
            ("lose_journal", 1, 0),
            ("revive", 1, 40),
            ("stop", 1, 10),
            ("end_work", 0, 25),
        ],
    ),
    "one of two nodes is repaired while an agent is down": (
        1,
        [
            WORK,
            ("fail", 1, "down", 0),
            ("fail", 2, "fan-out", 35),
            ("kill", 1, 0),
            ("repair", 1, 3),
            ("end_work", 0, 10),
            ("revive", 1, 40),
        ],
    ),
    "another node fails after an acknowledgement": (
        2,
        [
            ("fail", 1, "send", 30),
            ("acknowledge", 1, None, 10),
            ("kill", 1, 10),
            ("repair", 1, 0),
            ("fail", 2, "send", 50),
        ],
    ),
    "a dead agent is acknowledged": (
        2,
        [("kill", 1, 200), ("acknowledge", 0, None, 10), ("fail", 1, "fan-out", 30)],
    ),
}
"""The number of pages, and the steps. For a seed that fails, add its `draw_steps` here."""


def played(steps: list[Step], **chosen: object) -> Night:
    night = Night(steps)
    with simulated(options(nodes=3, period_s=2.0, **chosen), night.play) as run:
        assert [*promises.stayed_up(run), *promises.had_no_bug(run), *promises.alerts_closed(run)] == []
    assert [*night.needless_pages(), *night.missing_pages()] == [], steps
    return night


def pager_actions(run: Run) -> list[str]:
    return [one.body["event_action"] for one in run.site.internet.alerts if one.destination == "pager"]


@pytest.mark.parametrize("story", STORIES)
def test_silence_covers_only_what_was_meant(story):
    pages, steps = STORIES[story]
    night = played(steps)
    assert (len(night.pages("hook")), len(night.pages("pager"))) == (pages, pages)
    is_acknowledged = any(name == "acknowledge" for name, *_ in steps)
    assert ("acknowledge" in pager_actions(night.run)) == is_acknowledged
    assert any("mine" in line for _, line in night.run.hosts[0].said) == is_acknowledged


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100))
def test_a_night_that_a_seed_chooses(seed):
    agents = 3 if seed % 4 == 3 else 2
    played(draw_steps(seed, agents), seed=seed, agents=agents, resolve_hold_s=10.0 if seed % 3 else 60.0)


def test_blind_agents_are_acknowledged_on_one_of_them():
    async def stall(run: Run, times: int) -> None:
        for _ in range(times):
            run.site.stage.jump(3.0)
            await trio.sleep(2.0)

    async def script(run: Run) -> None:
        await stall(run, 20)
        host = run.hosts[0]
        with follow(host.journal) as journal:
            for fault in read_open_incidents(journal, host.machine.wall()):
                type_ack(host, fault.ids[0])
        await stall(run, 6)

    with simulated(options(), script) as run:
        assert pager_actions(run) == ["trigger"] * 2 + ["acknowledge"] * 2 + ["resolve"] * 2
