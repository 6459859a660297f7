"""A node that keeps crashing behind a load balancer, against the routine work that ends sessions too."""

import pytest

from canary.events import UNKNOWN, Attached, Canary, CanaryName, Detached
from canary.judge.crashes import Crashes
from canary.judge.timeline import Timeline


def watching(names):
    timeline = Timeline([Canary(name, "eu", "chat", "http://chat", True) for name in names], 10.0, 0.0)
    crashes = Crashes(timeline)

    def observe(fact: Attached | Detached) -> None:
        timeline.observe(fact)
        if isinstance(fact, Detached):
            crashes.observe(fact)

    return crashes, observe


def found(drops: str, has_names: bool, gap_s=30.0, is_refused=False, deploys=False, is_own=False) -> set[str]:
    """Each word of `drops` has the nodes that end their sessions together. Each has one canary."""
    names = [CanaryName(name) for name in "abcde"]
    crashes, observe = watching(names)

    def attach(name: CanaryName, at: float) -> None:
        observe(Attached(name, at, name if has_names else UNKNOWN, f"b{at * deploys}", ""))

    for name in names:
        attach(name, 0.0)
    nodes = set()
    for number, drop in enumerate(drops.split(), 1):
        at = number * gap_s
        for name in drop * (1 + is_refused):
            observe(Detached(CanaryName(name), at, "closed", bug=is_own))
        for name in drop:
            attach(CanaryName(name), at + 1)
        nodes |= {loop.node for loop in crashes.advance(at + 5)}
    return nodes


def test_nodes_with_names_are_found_at_their_third_crash():
    assert found("b b b", True) == {"b"}
    assert found("a b a b a b", True) == {"a", "b"}


def test_without_names_it_takes_four():
    assert found("b b b", False) == set()
    assert found("b b b b", False) == found("abcde " * 4, False, is_refused=True) == {UNKNOWN}


@pytest.mark.parametrize("has_names", [True, False])
@pytest.mark.parametrize(
    ("drops", "more"),
    [
        pytest.param("b b", {}, id="a restart and its rollback"),
        pytest.param("a b c d e " * 4, {}, id="rolling restarts"),
        pytest.param("abcde " * 9, {}, id="reloads of the balancer"),
        pytest.param("b " * 9, {"gap_s": 700.0}, id="rare restarts"),
        pytest.param("b " * 9, {"deploys": True}, id="new builds"),
        pytest.param("b " * 9, {"is_own": True}, id="a bug in canary"),
    ],
)
def test_other_ends_of_sessions_are_no_crash_loop(drops, more, has_names):
    assert found(drops, has_names, **more) == set()


def test_a_limit_on_age_that_only_the_long_session_reaches_is_no_crash_loop():
    long_lived, renewed = names = CanaryName("a"), CanaryName("b")
    crashes, observe = watching(names)
    for at in range(0, 3000, 300):
        observe(Attached(long_lived, at, "n1", "b", ""))
        observe(Attached(renewed, at + 180, "n2", "b", ""))
        observe(Detached(long_lived, at + 290, "closed"))
        assert crashes.advance(at + 295) == []


@pytest.mark.parametrize(("evictions", "is_loop"), [(2, False), (1, True)])
def test_evictions_of_the_oldest_session_do_not_add_up_with_a_restart(evictions, is_loop):
    long_lived, renewed = names = CanaryName("a"), CanaryName("b")
    crashes, observe = watching(names)
    for number, at in enumerate([0, 100, 200]):
        observe(Attached(long_lived, at, "n1", "b", ""))
        if number < evictions:
            observe(Attached(renewed, at + 10, "n2", "b", ""))
        observe(Detached(long_lived, at + 90, "closed"))
        loops = crashes.advance(at + 95)
    assert bool(loops) is is_loop
