"""Faults of the catalogue, alone, in pairs and in threes, on the simulated chat: each is one incident with
its kind, scope and end.
"""

from random import Random

import pytest

from tests.simulation.pairs import Placed, catalogue, draw_pair, place, play, report, simulated

PAIRS = 20
RIGHT_MIN = 19
CATALOGUE = catalogue()
FAULTS = {fault.name: fault for fault in simulated(CATALOGUE)}


def at(**places: str) -> list[Placed]:
    """Return faults by name, with `_` for `-`, each at a node."""
    return [
        place(FAULTS[name.replace("_", "-")], node.rpartition("-")[0], node) for name, node in places.items()
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "faults",
    [
        at(local_fanout="us-east-2", late_8s="us-east-3", twice="singapore-1"),
        pytest.param(at(node_killed="singapore-1", token_expired="singapore-3"), marks=pytest.mark.slow),
        pytest.param(at(node_paused="us-east-2"), marks=pytest.mark.slow),
    ],
    ids=lambda faults: " + ".join(map(str, faults)),
)
def test_each_fault_is_one_incident_that_ends_with_it(faults: list[Placed]):
    played = play(faults, 1, CATALOGUE)
    assert report(faults, played) == ""
    assert played.opened() == len(faults)
    assert played.pages["end"] == []


@pytest.mark.slow
def test_a_failure_of_a_whole_shard_is_no_part_of_one_that_begins_with_it_on_another_shard():
    faults = at(link_cut="us-east-1", node_killed="singapore-3")
    assert report(faults, play(faults, 2, CATALOGUE)) == ""


@pytest.mark.slow
@pytest.mark.parametrize("name", FAULTS)
def test_a_single_fault_is_one_incident(name: str):
    faults = [place(FAULTS[name], "us-east", "us-east-2")]
    # With about one seed in six, `swapped` shows no wrong order for the 5 s after which the catalogue
    # resolves an incident.
    played = play(faults, 3 if name == "swapped" else 1, CATALOGUE)
    assert report(faults, played) == ""
    assert played.opened() == 1
    assert played.pages["end"] == []


@pytest.mark.slow
@pytest.mark.long
def test_of_twenty_pairs_of_faults_at_least_nineteen_are_two_incidents_with_the_right_kind_and_scope():
    wrong = []
    for seed in range(1, PAIRS + 1):
        faults = draw_pair(Random(seed), list(FAULTS.values()))
        if said := report(faults, play(faults, seed, CATALOGUE)):
            wrong.append(f"{' + '.join(map(str, faults))}: {said}")
    print(
        f"\n{PAIRS - len(wrong)} of {PAIRS} pairs are two incidents with the right kind and scope",
        *wrong,
        sep="\n",
    )
    assert PAIRS - len(wrong) >= RIGHT_MIN
