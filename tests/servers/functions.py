"""Probes the functions of a real chat server, with `canary check` and with a fleet."""

import json
import re
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

from canary.functions import FUNCTIONS
from tests.servers.fleet import fleet_on, is_page
from tests.support.proving import Done, Json, canary

HEALTHY_S = 1800.0
"""How long a fleet watches all functions of a healthy server."""


def listing(functions: Iterable[str]) -> str:
    """Return the line of a shard that lists these functions."""
    return f"functions = {json.dumps(list(functions))}"


def _check(place: Path, config: str, environ: Mapping[str, str]) -> Done:
    (path := place / "regions.toml").write_text(config)
    return canary("check", "--config", path, "--json", within_s=180, **environ)


def switched_off(place: Path, config: str, environ: Mapping[str, str]) -> dict[str, str]:
    """Run `canary check`, which must end with a configuration error.

    Return the error of each function by its name.
    """
    done = _check(place, config, environ)
    assert done.code == 2, done.stdout
    return dict(re.findall(r"(\w+) is switched off in the chat (.*)", done.stderr))


def not_working(place: Path, config: str, environ: Mapping[str, str]) -> dict[str, Json]:
    """Run `canary check`, and return the result of each quick function that is not `ok`, by its name."""
    done = _check(place, config, environ)
    assert done.stdout, done.stderr
    results = json.loads(done.stdout)["functions"]
    assert results
    found = {
        one["function"]: one for one in results if one["state"] != "ok" and FUNCTIONS[one["function"]].quick
    }
    assert bool(done.code) == bool(found), done.stdout
    return found


def watch_healthy(place: Path, config: str, environ: Mapping[str, str], functions: Iterable[str]) -> None:
    """Let a fleet probe a healthy server for HEALTHY_S.

    Each function must work, and nothing may page or make a ticket.
    """
    with fleet_on(place / "fleet", config, environ) as fleet:
        time.sleep(HEALTHY_S)
        results = Counter(
            (probed["function"], seen["failed"] or ("worked" if seen["is_judged"] else seen["reason"]))
            for probed in fleet.events("probed")
            for seen in probed["observations"]
        )
        print(f"\n{HEALTHY_S:g} healthy seconds: {dict(fleet.verdicts())}, {dict(results)}")
        assert fleet.events("alarm", is_page) == []
        assert fleet.events("incident") == []
        assert {function for function, result in results if result == "worked"} == set(functions)
