"""A rollout of a bad setting is one incident, which names it. A healthy one is silent."""

from functools import partial

import pytest
import trio

from canary.drivers import AttachError, SendRefused
from canary.drivers.codes import REFUSED_BY_CHAT
from tests.simulation.incidents.rollouts import (
    BAD_SET,
    CALM_S,
    GOOD_SET,
    REDIS,
    STALE_S,
    Play,
    bad_rollout,
    run,
)

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("play", "within_s"),
    [
        (Play("names", "", 0.0), 60),
        (Play("names", "another prefix", 35.0), 60),
        (Play("addresses", "another prefix", 0.0), 90),
        (Play("one address", "", 0.0), 180),
    ],
    ids=str,
)
def test_a_bad_rollout_pages_once_and_is_named(play, within_s):
    result = bad_rollout(play, seed=1)
    page, *later = result.messages
    assert result.incidents == 1
    assert "PAGE" not in [message.stage for message in later]
    assert result.bad_pods[0].name in page.briefing["changed"]
    bad_at = result.bad_pods[0].ready_at
    good_at = [pod.ready_at for pod in result.chat.pods if pod.engine == REDIS and pod.ready_at > bad_at]
    if page.at < min(good_at):
        assert page.advice == ("undo-rollout", set() if play.reach == "addresses" else {BAD_SET})
    else:  # a stale DNS answer has hidden the mix of old and new pods, until the rollback mixed them again
        assert (play.reach, page.advice) == ("addresses", ("check-rollout", set()))
    assert "undo-rollout" not in [one.advice[0] for one in later if one.at > min(good_at) + STALE_S]
    assert result.wrongly_advised == []
    assert result.recovering_s < within_s
    assert later[-1].stage == "RESOLVED"


def test_a_pod_that_is_cut_off_after_a_healthy_rollout_is_to_be_taken_out():
    async def script(chat, start_agent):
        async with start_agent() as played:
            await trio.sleep(CALM_S / 3)
            await chat.roll_out(GOOD_SET.replace("7", "8"), REDIS)
            await trio.sleep(30.0)
            assert played.messages == []
            chat.nodes[0].engine = "cut off"
            await trio.sleep(75.0)

    result = run("names", 1, script)
    name = result.chat.nodes[0].name
    assert {message.advice[0] for message in result.messages} <= {"check-node-links", "take-out"}
    assert result.messages[-1].advice == ("take-out", {name})


def test_no_pod_is_blamed_while_their_broker_is_down():
    """Open sessions stay, and all pods refuse sends and new sessions. There are more pods than canaries."""

    async def script(chat, start_agent) -> None:
        async def refuse(error, *_):
            await trio.sleep(0.01)
            raise error("internal server error", code=REFUSED_BY_CHAT)

        async with start_agent():
            await trio.sleep(40.0)
            chat._connect, chat.send = partial(refuse, AttachError), partial(refuse, SendRefused)
            await trio.sleep(260.0)

    messages = run("names", 1, script).messages
    assert [(message.stage, message.briefing["nodes"]) for message in messages] == [("PAGE", [])]
