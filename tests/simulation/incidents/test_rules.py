"""Each check of `rules.py` accepts the right messages, and finds the wrong ones."""

from datetime import UTC, datetime

import pytest

from tests.simulation.incidents import rules
from tests.simulation.incidents.chat import BORN_WALL
from tests.simulation.incidents.courses import KINDS, draw_kind
from tests.simulation.incidents.published import Message
from tests.simulation.incidents.script import Fault, Phase, Stage

TYPES = {"PAGE": "opened", "UPDATE": "updated", "RECOVERING": "updated", "RESOLVED": "resolved"}


def stage(from_at: float, *nodes: str) -> Stage:
    return Stage(from_at, frozenset(nodes), len(nodes) / 3, is_everywhere=len(nodes) == 3)


def fault(*stages: Stage, **fields) -> Fault:
    """It is repaired at 300 s."""
    return Fault("receive", "lost", stages=list(stages), repair_at=300.0, until_at=300.0, **fields)


STEADY = fault(stage(60, "n1"))
FLAPPING = fault(stage(60, "n1"), stage(120), stage(160, "n1"))
PARTLY_REPAIRED = fault(stage(60, "n1", "n2"), stage(120, "n1"))
DEPLOYED = fault(stage(60, "n1"), is_deployed=True)


def message(name: str, at: float, summary="", onset=60, nodes=("n1",), advice=None, **fields) -> Message:
    def time(at: float) -> str:
        return datetime.fromtimestamp(BORN_WALL + at, UTC).isoformat()

    data = {"summary": summary, "onset": time(onset), "last_failure": time(min(at - 10, 300)), **fields}
    data["briefing"] = {"nodes": nodes, "advice": advice, "next_step": "Next: do so."}
    data["is_recovering"] = name == "RECOVERING"
    return Message(at, {"type": f"incident.{TYPES[name]}", "data": data})


@pytest.mark.parametrize(
    ("truth", "sent", "is_wrong"),
    [
        (STEADY, message("RECOVERING", 310), False),
        (STEADY, message("RECOVERING", 290), True),
        (STEADY, message("RESOLVED", 290), True),
        (STEADY, message("RESOLVED", 290, unobserved="moved"), False),
        (FLAPPING, message("RECOVERING", 140), False),
        (FLAPPING, message("RECOVERING", 163), False),  # no test can have failed yet
        (FLAPPING, message("RECOVERING", 175), True),
        (FLAPPING, message("RESOLVED", 150), True),
        (PARTLY_REPAIRED, message("RECOVERING", 140), True),
    ],
)
def test_good_news_needs_the_end_of_the_fault_or_a_pause(truth, sent, is_wrong):
    assert bool(list(rules.early_good_news(truth, [sent]))) is is_wrong


@pytest.mark.parametrize(
    ("later", "is_wrong"),
    [
        (message("UPDATE", 170, "sends fail, since 08:01:00 UTC"), False),
        (message("UPDATE", 170, "sends fail, since 08:02:40 UTC"), True),
        (message("UPDATE", 170, "sends fail, since 08:02:40 UTC", onset=160), True),
        (message("RECOVERING", 310, "no failure since 08:05:00 UTC. Resolves at about 08:05:20 UTC"), False),
        (message("RECOVERING", 310, "no failure since 08:02:00 UTC"), True),
        (message("RESOLVED", 320, "slow: 3.0 s, from 08:01:00 UTC for 4 min"), False),
        (message("RESOLVED", 320, "failed, from 08:01:00 UTC for 38 s"), True),
        (message("RESOLVED", 320, "failed, from 08:01:00 UTC or earlier, for at least 3 min 50 s"), True),
    ],
)
def test_all_messages_have_one_begin_and_one_end(later, is_wrong):
    assert bool(list(rules.other_times([message("PAGE", 70), later]))) is is_wrong


@pytest.mark.parametrize(
    ("truth", "names", "is_wrong"),
    [
        (FLAPPING, "PAGE RECOVERING UPDATE RESOLVED", False),
        (FLAPPING, "PAGE RECOVERING UPDATE UPDATE RESOLVED", True),
        (FLAPPING, "PAGE RECOVERING RECOVERING RESOLVED", True),
        (PARTLY_REPAIRED, "PAGE UPDATE UPDATE RECOVERING RESOLVED", False),
        (PARTLY_REPAIRED, "PAGE UPDATE UPDATE UPDATE RECOVERING RESOLVED", True),
        (
            fault(stage(60, "n1"), later_phases=[Phase(120, "send", "refused")]),
            "PAGE " + 4 * "UPDATE ",
            False,
        ),
        (fault(stage(60, "n1"), stage(120, "n1", "n2"), stage(123, "n1")), "PAGE " + 4 * "UPDATE ", True),
    ],
)
def test_only_a_real_change_permits_a_fifth_message(truth, names, is_wrong):
    sent = [message(name, 70 + 40 * number) for number, name in enumerate(names.split())]
    assert bool(list(rules.surplus_messages(truth, sent))) is is_wrong


@pytest.mark.parametrize(("first_nodes", "is_wrong"), [(["n2"], False), ([], False), (["n1"], True)])
def test_a_corrected_place_is_not_counted(first_nodes, is_wrong):
    sent = [message("PAGE", 70, nodes=first_nodes), *(message("UPDATE", at) for at in range(80, 120, 10))]
    assert bool(list(rules.surplus_messages(STEADY, sent))) is is_wrong


@pytest.mark.parametrize(
    ("truth", "at", "action", "names", "to_build", "is_wrong"),
    [
        (STEADY, 70, "take-out", ["n1"], "", False),
        (STEADY, 70, "take-out", ["n2"], "", True),
        (STEADY, 70, "read-logs", ["n2"], "", False),
        (STEADY, 315, "take-out", ["n1"], "", True),
        (FLAPPING, 150, "take-out", ["n1"], "", False),
        (PARTLY_REPAIRED, 150, "take-out", ["n1", "n2"], "", True),
        (fault(stage(60, "n1", "n2", "n3")), 70, "take-out", ["n1"], "", True),
        (STEADY, 70, "undo-rollout", [], "", True),
        (DEPLOYED, 70, "undo-rollout", [], "", False),
        (DEPLOYED, 337, "undo-rollout", [], "", True),
        (DEPLOYED, 70, "roll-back", ["v2"], "", False),
        (DEPLOYED, 70, "roll-back", ["v1"], "", True),
        (DEPLOYED, 70, "roll-back", ["v2"], "v2", True),
        (DEPLOYED, 315, "roll-back", ["v2"], "", True),
    ],
)
def test_a_change_of_production_needs_a_fault_there(truth, at, action, names, to_build, is_wrong):
    sent = message("UPDATE", at, advice={"action": action, "names": names, "to_build": to_build})
    assert bool(list(rules.harmful_advice(sent, [truth]))) is is_wrong


def test_a_plain_seed_keeps_its_script():
    assert str(draw_kind("plain", 43306617)) == "connect refused on new of 3, beside, new names, in place"


def test_hard_seeds_cover_all_kinds():
    assert [draw_kind("hard", seed) for seed in range(len(KINDS))] == [
        draw_kind(kind, seed) for seed, kind in enumerate(KINDS)
    ]
