"""Fleets on real homeservers that federate, 80 ms apart, while they cannot reach each other in one direction
or in both.
"""

import re
import secrets
import time
from functools import partial
from pathlib import Path

import msgspec
import pytest

from canary.events import Incident
from canary.outputs.briefing import Briefing, briefing
from tests.servers.fleet import FULL, ROUNDS, Fleet, fleet_on, is_page, rules, tell, watching
from tests.servers.synapse import Federation, federation_running
from tests.support.proving import ROOT, Json, canary

pytestmark = [pytest.mark.servers, pytest.mark.long]

HEALTHY_S = 200.0 if FULL else 15.0
PAGE_WITHIN_S = 8.0
PARTITION_S = 12.0
HEALED_WITHIN_S = 90.0


HOW_TO = ROOT / "docs" / "howto" / "matrix.md"
US_TO_EU = "Where: messages sent through us to clients of eu. The other tests work."


@pytest.mark.parametrize("turn", ROUNDS)
def test_two_homeservers_with_shared_rooms(tmp_path: Path, turn: int):
    environ = {"CHAT_SECRET": secrets.token_hex(32)}
    with federation_running(tmp_path / "federation", secret=environ["CHAT_SECRET"]) as federation:
        config = watching("matrix", federation.urls, home=federation.names["eu"])
        with fleet_on(tmp_path / "first", config, environ) as fleet:
            require_no_failure(fleet)
            require_partition_reported(federation, fleet)
        # This agent starts while `us` cannot ask `eu` for the rooms.
        with federation.unreachable("eu"), fleet_on(tmp_path / "second", config, environ) as fleet:
            brief = wait_briefing(fleet, US_TO_EU)
            assert "check the federation between eu and us" in brief.next_step
            assert fleet.events("detached") == []


def test_the_how_to_names_the_direction_without_a_common_secret(tmp_path: Path):
    page = HOW_TO.read_text().partition("## Watch federation")[2]
    config = re.findall(r"```toml\n(.*?)```", page, re.DOTALL)[0]
    listed, alert = re.findall(r"```text\n(.*?)```", page, re.DOTALL)[:2]
    homes = {"a": "eu", "b": "us"}
    with federation_running(tmp_path / "federation") as federation:
        for node, home in homes.items():
            config = config.replace(f"https://{node}.example", federation.urls[home])
        config = config.replace('period = "10s"', 'period = "1s"')
        (tmp_path / "regions.toml").write_text(config)
        names = [line.split()[0] for line in listed.splitlines()]
        tokens = [f"{name} {federation.new_token(homes[name[-1]], f'user-{name}')}" for name in names]
        environ = {"MATRIX_TOKENS": "\n".join(tokens)}
        check = partial(canary, "check", "--config", tmp_path / "regions.toml", within_s=120, **environ)
        with fleet_on(tmp_path / "fleet", config, environ) as fleet:
            fleet.begin()
            healthy = check()
            assert healthy.code == 0, healthy.stdout + healthy.stderr
            assert fleet.events("alarm", is_page) == []
            fleet.begin()
            with federation.unreachable("us"):
                assert wait_briefing(fleet, alert.splitlines()[0]).lines[-2:] == alert.splitlines()
                failing = check()
            for event in fleet.events("incident"):
                print(f"{fleet.after_s(event):.1f} s: {briefing_of(event).text}")
                false_claims = "has the missing messages|load balancer|how the nodes pass|sent through b"
                assert not re.search(false_claims, briefing_of(event).text)
            assert "lost" not in fleet.verdicts()
    print(failing.stdout)
    assert failing.code == 1
    assert all(line in failing.stdout for line in alert.splitlines())


@pytest.mark.alone
def test_a_third_homeserver_does_not_hide_a_broken_pair(tmp_path: Path):
    environ = {"CHAT_SECRET": secrets.token_hex(32)}
    with federation_running(
        tmp_path / "federation", ("eu", "us", "asia"), environ["CHAT_SECRET"]
    ) as federation:
        config = watching("matrix", federation.urls, rooms="pairs")
        with fleet_on(tmp_path / "first", config, environ) as fleet:
            require_no_failure(fleet)
            assert not any(event["flags"] for event in fleet.events("settled"))
        federation.restart("us", cannot_reach="eu")
        with fleet_on(tmp_path / "second", config, environ) as fleet:
            brief = wait_briefing(fleet, US_TO_EU)
            assert "check the federation between eu and us" in brief.next_step
            assert fleet.events("detached") == []


def briefing_of(event: Json) -> Briefing:
    return briefing(msgspec.convert(event["incident"], Incident))


def wait_briefing(fleet: Fleet, where: str) -> Briefing:
    """Return the first briefing that has this place and the result of a lookup."""

    def fits(event: Json) -> bool:
        return briefing_of(event).where == where and event["incident"]["stranded"] > 0

    return briefing_of(fleet.wait("incident", fits, 60.0))


def require_no_failure(fleet: Fleet) -> None:
    fleet.begin()
    time.sleep(HEALTHY_S)
    print(f"\n{HEALTHY_S:g} healthy seconds: {dict(fleet.verdicts())}")
    assert fleet.events("alarm", is_page) == []
    assert fleet.verdicts()["delivered"] > 2 * HEALTHY_S  # of 4 a second


def require_partition_reported(federation: Federation, fleet: Fleet) -> None:
    fleet.begin()
    with federation.parted():
        page = fleet.wait_page(PARTITION_S)
        opened = fleet.wait("incident")
        time.sleep(max(0.0, PARTITION_S - fleet.passed_s()))
    resolved = fleet.wait_resolved(HEALED_WITHIN_S)
    tell(f"partition of {PARTITION_S:g} s", fleet, page, opened, resolved)
    assert fleet.after_s(page) <= PAGE_WITHIN_S
    assert (opened["incident"]["kind"], rules(opened["incident"])) == ("undelivered", [[["same_node", "no"]]])
    assert resolved["stored"]["missed"] == 0 < resolved["stranded"]
    assert "lost" not in fleet.verdicts()
