"""The tests that all stacks share. A test file derives a class from one of these and sets its attributes.

Times are printed and not asserted, because they depend on the machine. `CANARY_SERVERS=full` watches for ten
minutes around the restart.
"""

import time
from collections.abc import Callable, Iterator, Set
from pathlib import Path
from typing import ClassVar

import pytest

from tests.servers.custom.stacks import Stack
from tests.servers.fleet import FULL, Fleet, fleet_on, is_page, rules, tell
from tests.support.proving import Json, canary, wait_until

CHECKED_WITHIN_S, NAMED_WITHIN_S, HEALED_WITHIN_S = 600.0, 60.0, 200.0
HEALTHY_S = 300.0 if FULL else 0.0
"""Before the restart, and again after it."""
RESTART_S_MAX = 6.0
"""After a slower restart and their backoff, canaries may be without a session for longer than `session_down`,
which is rightly paged.
"""
SESSION_DOWN_S = 10.0
NO_REPLAY = frozenset({"replayed", "away"})
NO_STORE = NO_REPLAY | {"stored", "strange-answers-to-a-look"}
"""The checks that a chat without a history cannot show."""


def checks_not_passed(stack: Stack, config: str, place: Path) -> dict[str, str]:
    """Run `canary driver-check`, which must not fail.

    Return what each check observed that the chat cannot show.
    """
    (place / "regions.toml").write_text(config)
    words = ("driver-check", "--config", place / "regions.toml", "--json")
    done = canary(*words, within_s=CHECKED_WITHIN_S, secret=stack.secret, CHAT_SECRET=stack.secret)
    assert done.code in (0, 1), done
    assert not (failed := [one for one in done.json if one["standing"] == "failed"]), failed
    return {one["check"]: one["seen"] for one in done.json if one["standing"] != "passed"}


class OneNode:
    kind: ClassVar[type[Stack]]
    unshown: ClassVar[Set[str]]
    """The checks of `canary driver-check` that this chat cannot show."""

    @pytest.fixture(scope="class")
    @classmethod
    def stack(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
        with cls.kind(tmp_path_factory.mktemp("stack") / "nodes") as stack:
            yield stack

    def test_the_driver_check_passes(self, stack: Stack, tmp_path: Path):
        unshown = checks_not_passed(stack, stack.config(), tmp_path)
        assert unshown.keys() == self.unshown, unshown


class SeveralNodes(OneNode):
    drops_clients: ClassVar[bool] = False
    """Whether a node ends its websockets, or exits, when its connection to Redis is reset."""

    @pytest.fixture(scope="class")
    @classmethod
    def fleet(cls, stack: Stack, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
        place = tmp_path_factory.mktemp("stack") / "fleet"
        with fleet_on(place, stack.config(), {"CHAT_SECRET": stack.secret}) as fleet:
            yield fleet

    def test_a_restart_of_a_node_pages_nobody(self, stack: Stack, fleet: Fleet):
        fleet.begin()
        time.sleep(HEALTHY_S)
        stack.kill("n2")
        killed_at = time.monotonic()
        stack.start("n2")
        restart_s = time.monotonic() - killed_at
        fleet.wait("detached")
        time.sleep(max(SESSION_DOWN_S + 4 - restart_s, HEALTHY_S))
        print(f"\nn2 restarted in {restart_s:.1f} s; {fleet.passed_s():.0f} s: {dict(fleet.verdicts())}")
        if restart_s > RESTART_S_MAX:
            pytest.skip(f"the restart took {restart_s:.0f} s on this machine")
        assert not fleet.events("alarm", is_page), fleet.events("incident")

    def test_a_node_that_is_cut_from_the_others_is_named(self, stack: Stack, fleet: Fleet):
        def names_n2(incident: Json) -> bool:
            is_there = {("sender.node", "n2"), ("receiver.node", "n2")} & {
                tuple(term) for rule in rules(incident) for term in rule
            }
            return bool(is_there) and incident["kind"] in ("undelivered", "unacked")

        _begin(fleet)
        # A reset would make such a node drop its clients, which the next test shows.
        (stack.silence if self.drops_clients else stack.cut)("n2")
        _expect_incident("n2 cut from Redis", fleet, names_n2, lambda: stack.heal("n2"))
        assert fleet.verdicts()["undelivered"], fleet.verdicts()

    def test_a_stopped_redis_is_reported_for_the_whole_chat(self, stack: Stack, fleet: Fleet):
        def is_everywhere(incident: Json) -> bool:
            return (incident["kind"], rules(incident)) == (
                "detached" if self.drops_clients else "unacked",
                [[]],
            )

        def repair() -> None:
            stack.start_redis()
            for name in stack.names:
                if stack.processes[name].poll() is not None:  # as a supervisor would
                    stack.start(name)

        _begin(fleet)
        stack.stop_redis()
        _expect_incident("Redis stopped", fleet, is_everywhere, repair)


def _begin(fleet: Fleet) -> None:
    """Count events from a moment at which heartbeats arrive and nothing is suspected."""
    fleet.begin()
    fleet.wait("settled", lambda settled: settled["verdict"] == "delivered")
    fleet.begin()


def _expect_incident(
    fault: str, fleet: Fleet, fits: Callable[[Json], bool], repair: Callable[[], None]
) -> None:
    """Wait for a page and for an incident that `fits`.

    Then repair the fault, and wait until every incident is resolved.
    """
    try:
        page = fleet.wait_page(NAMED_WITHIN_S)
        named = fleet.wait("incident", lambda event: fits(event["incident"]), NAMED_WITHIN_S)
    finally:
        repair()

    def all_resolved() -> bool:
        changes = {event["incident"]["id"]: event["change"] for event in fleet.events("incident")}
        return set(changes.values()) == {"resolved"}

    wait_until(all_resolved, HEALED_WITHIN_S)
    tell(fault, fleet, page, named, fleet.wait_resolved(0))
    assert "lost" not in fleet.verdicts(), fleet.verdicts()
