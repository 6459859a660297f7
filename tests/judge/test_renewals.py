"""Which canaries renew their sessions early, and for how long."""

from canary.events import Aspect, Canary, CanaryName, Tried
from canary.judge.renewals import EarlyRenewals

CANARIES = [Canary(CanaryName(name), "eu", name[0], "http://chat", True) for name in ("a1", "a2", "b1")]


def failure(at: float, **more) -> Tried:
    return Tried(CanaryName("a1"), Aspect.CONNECT, at, at, "refused", **more)


def requested(renewals: EarlyRenewals, seconds: range) -> dict[str, list[float]]:
    times: dict[str, list[float]] = {}
    for second in seconds:
        for due in renewals.advance(second):
            times.setdefault(due.canary, []).append(due.at)
    return times


def test_after_one_failure_the_canaries_of_its_shard_renew_for_a_minute():
    renewals = EarlyRenewals(CANARIES, lambda _: False, 30.0)
    renewals.observe(failure(0.0, excused=True))
    assert requested(renewals, range(10)) == {}
    renewals.observe(failure(10.0))
    assert requested(renewals, range(10, 200)) == {name: [*range(10, 70, 5)] for name in ("a1", "a2")}


def test_a_canary_that_failed_goes_on_while_its_shard_is_suspected_and_waits_longer_after_a_failure():
    suspected = set()
    renewals = EarlyRenewals(CANARIES, suspected.__contains__, 30.0)
    renewals.observe(failure(0.0))
    suspected.add("a")
    renewals.observe(failure(100.0))
    assert requested(renewals, range(100, 150)) == {"a1": [*range(110, 150, 5)]}
    suspected.clear()
    assert requested(renewals, range(150, 200)) == {}


def test_all_canaries_of_a_shard_with_an_incident_of_an_earlier_run_renew_early():
    renewals = EarlyRenewals(CANARIES, lambda shard: shard == "a", 30.0)
    assert requested(renewals, range(6)) == {"a1": [0, 5], "a2": [0, 5]}


def test_the_first_refusal_of_each_named_node_is_followed_by_quick_rounds():
    renewals = EarlyRenewals(CANARIES, lambda _: True, 30.0)
    for at, node, rounds in [(0, "n1", 10), (30, "n1", 4), (200, "n2", 10)]:
        renewals.observe(failure(at, node=node, is_for_alert=True))
        assert len(requested(renewals, range(at, at + 20))["a2"]) == rounds
