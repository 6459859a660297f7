"""Keeps asking peers, in virtual time."""

import trio
from msgspec.structs import replace

from canary.outputs.status import survey as survey_module
from canary.outputs.status.client import AgentAnswer
from canary.outputs.status.fleet_status import FleetAgent
from canary.outputs.status.survey import PAUSE_S, STALE_S, PeerSurvey
from tests.outputs.page.states import HEALTHY


async def test_each_peer_is_asked_on_its_own_and_no_old_answer_is_current(
    monkeypatch, nursery, autojump_clock
):
    answers = {"a": AgentAnswer("a", HEALTHY), "b": AgentAnswer("b", replace(HEALTHY, fleet="other"))}

    async def ask_agents(urls, _):
        if urls[0] not in answers:
            await trio.sleep_forever()
        return [answers[urls[0]]]

    monkeypatch.setattr(survey_module, "ask_agents", ask_agents)
    monkeypatch.setattr(survey_module, "monotonic", trio.current_time)
    survey = PeerSurvey("demo", ["hangs", "a", "b"])
    nursery.start_soon(survey.run)
    await trio.sleep(0.1)
    foreign = FleetAgent("b", None, "this is an agent of the fleet other")
    assert survey.latest() == [FleetAgent("hangs"), FleetAgent("a", HEALTHY), foreign]
    answers["a"] = AgentAnswer("a", problem="refused")
    await trio.sleep(PAUSE_S)
    assert survey.latest()[1] == FleetAgent("a", HEALTHY, "refused")
    answers["a"] = AgentAnswer("a", HEALTHY)
    await trio.sleep(PAUSE_S)
    assert survey.latest()[1] == FleetAgent("a", HEALTHY)
    del answers["a"]
    await trio.sleep(STALE_S)
    assert [one.problem for one in survey.latest()[:2]] == ["no answer within 12 s"] * 2
