"""A balancer that chooses by user is still known as one while a deploy moves some accounts."""

from canary.fleet.placement.pinning import RETURNS_MIN, Pinning


def reach(pinning: Pinning, canary: str, present_node: str, node: str, times: int = RETURNS_MIN + 1) -> None:
    for _ in range(times):
        pinning.note_session(canary, present_node, node)


def test_an_account_is_stuck_until_it_reaches_another_node():
    pinning = Pinning()
    reach(pinning, "door-1", "n1", "n1")
    reach(pinning, "door-2", "n2", "n3", times=1)
    assert (pinning.is_pinned, pinning.was_pinned) == (False, True)
    assert (pinning.is_stuck("door-1"), pinning.is_stuck("door-2")) == (True, False)
    reach(pinning, "door-1", "n1", "n3", times=1)
    assert not pinning.is_stuck("door-1")


def test_no_account_is_stuck_if_all_reach_the_emptiest_node():
    pinning = Pinning()
    reach(pinning, "door-1", "n1", "n3")
    assert not pinning.was_pinned
    assert not pinning.is_stuck("door-1")
