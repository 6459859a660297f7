"""A trace shows since when its nodes run their builds, and what they ran before."""

from canary.events import Attached, Deploy
from canary.journal import open_journal
from canary.outputs.traces.deploys import Deploys


def change(deploys: Deploys, build: str, wall: float, shard: str = "eu") -> tuple:
    found = deploys.attributes(shard, "n1", build, wall)
    return found.get("canary.build_before"), found.get("canary.build_since")


def test_each_time_has_its_own_deploy_also_after_a_rollback():
    deploys = Deploys()
    deploys.add(Deploy("eu", "n1", "v2", "v1", 60.0))
    deploys.add(Deploy("eu", "n1", "v1", "v2", 180.0))
    assert change(deploys, "v1", 30.0) == (None, None)
    assert change(deploys, "v2", 150.0) == ("v1", "1970-01-01T00:01:00Z")
    assert change(deploys, "v1", 200.0) == ("v2", "1970-01-01T00:03:00Z")


def test_deploys_are_read_from_the_journal_as_they_come_and_shards_are_kept_apart(tmp_path):
    with open_journal(tmp_path / "journal", "demo", 0.0) as journal:
        journal.append([Attached("a", 1.0, "n1", "v1", "")])
        deploys = Deploys().catch_up(journal)
        assert change(deploys, "v2", 90.0) == (None, None)
        journal.append([Attached("a", 60.0, "n1", "v2", "", deploy=Deploy("eu", "n1", "v2", "v1", 60.0))])
        deploys.catch_up(journal)
    assert change(deploys, "v2", 90.0) == ("v1", "1970-01-01T00:01:00Z")
    assert change(deploys, "v2", 90.0, "us") == (None, None)
