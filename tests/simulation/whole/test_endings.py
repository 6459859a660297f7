"""RECOVERING and RESOLVED state only what was measured about the place and the end of a failure."""

from dataclasses import replace

import pytest
import trio

from canary.testing.memory import GOOD
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.messages import messages_true
from tests.simulation.whole.play import Run, draw_with_chat, simulated, with_further_nodes
from tests.simulation.whole.scripts import lose_messages, options, run_everywhere
from tests.simulation.whole.windows import script_true

pytestmark = pytest.mark.slow


def last_two_texts(run: Run) -> list[str]:
    """Return the last two messages about the incident that has ended last. Another one may be open."""
    alerts = [alert for alert in run.site.internet.alerts if alert.incident]
    subject = [alert.subject for alert in alerts if alert.closes][-1]
    *_, recovering, resolved = (alert for alert in alerts if alert.subject == subject)
    assert recovering.incident.recovering
    assert resolved.closes
    return [recovering.text, resolved.text]


@pytest.mark.parametrize("stalls", [0, 10])
def test_an_end_that_stalls_have_hidden_has_no_exact_time(stalls):
    async def script(run: Run) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lose_messages, run, 60.0)
            await trio.sleep(30.0)
            for _ in range(stalls):
                run.site.stage.jump(3.0)
                await trio.sleep(1.0)

    with simulated(options(agents=1, nodes=3, period_s=1.0), script) as run:
        recovering, resolved = last_two_texts(run)
    assert ("canary could not test" in recovering) is bool(stalls), recovering
    assert ("or longer" in resolved) is bool(stalls), resolved


@pytest.mark.parametrize("nodes", [2, 3])
def test_a_failure_that_has_spread_to_all_nodes_does_not_end_only_at_the_first(nodes):
    refusing = replace(GOOD, refused=1.0)

    async def script(run: Run) -> None:
        run.site.stage.world.nodes["s0-1"].build = refusing
        await trio.sleep(50.0)
        await run_everywhere(run, refusing, 50.0)

    with simulated(options(agents=1, nodes=nodes, period_s=1.0), script) as run:
        for text in last_two_texts(run):
            assert "at s0-1" not in text
        resolved = next(alert for alert in run.site.internet.alerts if alert.incident and alert.closes)
    assert not any(resolved.incident.scope.places)
    assert "up to 100% of sends failed" in resolved.text


def test_a_fault_ends_although_a_later_one_breaks_one_of_its_paths():
    async def script(run: Run) -> None:
        nodes = run.site.stage.world.nodes
        nodes["s0-1"].build = replace(GOOD, deaf=1.0)
        await trio.sleep(50)
        nodes["s0-2"].build = replace(GOOD, local_fanout=True)
        await trio.sleep(50)
        nodes["s0-1"].build = GOOD
        await trio.sleep(70)
        assert "at s0-1" in last_two_texts(run)[0]
        assert run.site.internet.open_alerts()
        nodes["s0-2"].build = GOOD

    chat = ChatShape("balancer", policy="round robin", others=20, keys=("min_nodes = 3",))
    with simulated(options(agents=1, nodes=4, period_s=2.0, renew_s=180.0, chat=chat), script) as run:
        assert "at s0-2" in last_two_texts(run)[0]


@pytest.mark.parametrize("seed", [33, 53])
def test_a_slowdown_and_the_fault_after_it_keep_their_own_figures(seed):
    with simulated(with_further_nodes(draw_with_chat(seed))) as run:
        resolved = next(alert for alert in run.site.internet.alerts if alert.incident and alert.closes)
        assert "messages were slow" in resolved.text
        assert [*messages_true(run), *script_true(run)] == []


@pytest.mark.parametrize(
    "seed",
    [
        21,  # lost connections give way to failing new ones
        59,  # a node dies after connections have outlived the age at which they broke
    ],
)
def test_a_symptom_that_has_ended_leaves_the_headline(seed):
    with simulated(with_further_nodes(draw_with_chat(seed))) as run:
        assert [*messages_true(run), *script_true(run)] == []
