"""A fleet on a real Synapse with the rate limits of a new installation, and on one whose access tokens
expire.
"""

import re
import time
from pathlib import Path

import pytest

from tests.servers.fleet import FULL, Fleet, fleet_on, is_page
from tests.servers.synapse import LIMITS, Installed, installed_running
from tests.support.proving import ROOT

pytestmark = [pytest.mark.servers, pytest.mark.long]

HEALTHY_S = 200.0 if FULL else 60.0
LIFE_S = 20
"""How long an access token is valid in the test of refreshed tokens."""
LOGIN_S, SHORT_LIFE_S = 20, 10
"""`session_lifetime` and the life of an access token in the last test."""


def how_to(installed: Installed, place: Path, **changes: str) -> str:
    """Return the first configuration of the how-to, for this homeserver, with some values changed."""
    page = (ROOT / "docs" / "howto" / "matrix.md").read_text()
    config = re.findall(r"```toml\n(.*?)```", page, re.DOTALL)[0]
    for key, value in {"url": f'"{installed.url}"', "sessions": f'"{place / "sessions"}"', **changes}.items():
        config, count = re.subn(rf"^{key} = .*$", f"{key} = {value}", config, flags=re.MULTILINE)
        assert count == 1, key
    return config


def watch(fleet: Fleet) -> dict[str, set[str]]:
    """Watch a healthy homeserver, and return the reasons of each verdict."""
    fleet.begin()
    time.sleep(HEALTHY_S)
    reasons: dict[str, set[str]] = {}
    for event in fleet.events("settled"):
        reasons.setdefault(event["verdict"], set()).add(event["reason"])
    print(f"\n{HEALTHY_S:g} healthy seconds: {dict(fleet.verdicts())}")
    assert fleet.events("alarm", is_page) == []
    assert "rejected" not in reasons
    return reasons


def test_twelve_canaries_on_a_synapse_as_installed_cause_no_page(tmp_path: Path):
    with installed_running(tmp_path / "homeserver") as installed:
        # At the second start the users exist, and Synapse would refuse most of their logins.
        for start in ("first", "second"):
            config = how_to(installed, tmp_path, canaries="6")
            with fleet_on(tmp_path / start, config, {"SYNAPSE_SECRET": installed.secret}) as fleet:
                watch(fleet)
                assert fleet.verdicts()["delivered"] > 6 * 6 * HEALTHY_S / 5 * 0.8


def test_heartbeats_beyond_the_rate_limit_are_void_and_name_it(tmp_path: Path):
    with installed_running(tmp_path / "homeserver") as installed:
        config = how_to(installed, tmp_path, canaries="2", period='"1s"')
        with fleet_on(tmp_path / "fleet", config, {"SYNAPSE_SECRET": installed.secret}) as fleet:
            reasons = watch(fleet)
            assert any("the limit is `rc_message` of Synapse" in reason for reason in reasons["void"])
            assert fleet.verdicts()["delivered"] > 2 * 2 * HEALTHY_S / 10


@pytest.mark.alone
def test_access_tokens_that_expire_are_renewed_without_a_page(tmp_path: Path):
    lives = dict.fromkeys(
        ("refreshable_access_token_lifetime", "nonrefreshable_access_token_lifetime"), f"{LIFE_S}s"
    )
    with installed_running(tmp_path / "homeserver", **LIMITS, **lives) as installed:
        config = how_to(installed, tmp_path, canaries="2", period='"1s"')
        with fleet_on(tmp_path / "fleet", config, {"SYNAPSE_SECRET": installed.secret}) as fleet:
            watch(fleet)
            assert fleet.events("detached") == []
            assert fleet.verdicts()["delivered"] > 2 * 2 * HEALTHY_S * 0.8


def test_logins_that_end_are_repeated_without_a_page_also_after_a_restart(tmp_path: Path):
    lives = {
        "session_lifetime": f"{LOGIN_S}s",
        "refreshable_access_token_lifetime": f"{SHORT_LIFE_S}s",
        "nonrefreshable_access_token_lifetime": f"{SHORT_LIFE_S}s",
    }
    with installed_running(tmp_path / "homeserver", **LIMITS, **lives) as installed:
        config = how_to(installed, tmp_path, canaries="2", period='"1s"')
        environ = {"SYNAPSE_SECRET": installed.secret}
        with fleet_on(tmp_path / "first", config, environ) as fleet:
            watch(fleet)  # three logins or more
            assert fleet.events("detached") == []
            assert fleet.verdicts()["delivered"] > 2 * 2 * HEALTHY_S * 0.8
        time.sleep(LOGIN_S)  # the kept refresh tokens expire
        with fleet_on(tmp_path / "second", config, environ) as fleet:
            assert fleet.events("detached") == []
