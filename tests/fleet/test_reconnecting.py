"""How soon a canary connects again, and what it reports of a session on which nothing arrives.

In virtual time.
"""

import itertools

import pytest
import trio
from websockets import Close, ConnectionClosedOK

from canary.drivers import AttachError, OwnFault, Part, Receipt
from canary.drivers.websocket import session_ended
from canary.events import Alive, Attached, Detached, Received, Tried
from tests.fleet.planned import CANARY, PlannedDriver, PlannedSession

BACKOFF_FIRST_S, BACKOFF_MAX_S = 0.1, 2.0
"""The limits are written as numbers here, so that a changed one fails a test."""

SESSION_S = 10.0


async def attempts(refusals: int, lasting_s: float, session_s: float = SESSION_S) -> list[float]:
    """Return the times between the attempts of a canary to connect."""
    driver = PlannedDriver(*refusals * [AttachError("not yet")], PlannedSession(session_s))
    with trio.move_on_after(lasting_s):
        await driver.client().keep_session()
    return [after - before for before, after in itertools.pairwise(driver.attempts)]


@pytest.mark.parametrize("refusals", [1000, 0])
async def test_during_a_long_failure_the_pauses_grow_to_a_maximum(refusals: int, autojump_clock):
    """The chat refuses all sessions, or ends each one at once."""
    pauses = await attempts(refusals, 60.0, session_s=0.0)
    assert pauses[0] <= BACKOFF_FIRST_S
    assert BACKOFF_MAX_S / 2 <= min(pauses[6:]) <= max(pauses) <= BACKOFF_MAX_S
    assert len({round(pause, 6) for pause in pauses[6:]}) == len(pauses[6:]), "each is drawn at random"


async def test_after_a_session_the_first_pause_is_short_again(autojump_clock):
    refusals = 8
    pauses = await attempts(refusals, 100.0)
    after_a_session = pauses[refusals :: refusals + 1]
    assert len(after_a_session) >= 3
    assert all(SESSION_S < pause <= SESSION_S + BACKOFF_FIRST_S for pause in after_a_session)


async def test_a_canary_opens_no_third_session_if_the_old_one_ends_while_the_new_one_opens(
    nursery, autojump_clock
):
    ends = trio.Event()
    driver = PlannedDriver(PlannedSession(0.0, begins=ends), PlannedSession(opens_s=5.0))
    client = driver.client(100.0, first_renewal_s=1.0)
    nursery.start_soon(client.keep_session)
    await trio.sleep(2.0)
    assert (client.attached, len(driver.attempts)) == (True, 2)
    ends.set()
    await trio.sleep(1.0)
    assert not client.attached
    await trio.sleep(18.0)
    assert (client.attached, len(driver.attempts)) == (True, 2)


async def test_each_new_reason_for_a_lost_connection_is_reported_once(nursery, autojump_clock):
    admitted, own = [], OwnFault("no file descriptor", Part.MACHINE)

    async def admit(fault: OwnFault) -> None:
        admitted.append(fault)

    odd = AttachError("no greeting", violation=True)
    plan = odd, odd, own, PlannedSession(SESSION_S), AttachError("refused"), PlannedSession()
    driver = PlannedDriver(*plan, closing=AttachError("the connection could not be closed"))
    nursery.start_soon(driver.client(admit=admit).keep_session)
    await trio.sleep(2 * SESSION_S)
    told = [(one.reason, one.violation) if isinstance(one, Detached) else type(one) for one in driver.facts]
    assert told == [
        ("no greeting", True),
        ("no file descriptor", False),
        Attached,
        ("the connection broke", False),
        ("refused", False),
        Attached,
    ]
    assert admitted == [own]


async def test_a_renewal_that_fails_is_reported_without_ending_the_session_and_the_next_one_follows(
    nursery, autojump_clock
):
    driver = PlannedDriver(
        PlannedSession(), AttachError("refused"), PlannedSession(), closing=AttachError("not closed")
    )
    nursery.start_soon(driver.client(SESSION_S).keep_session)
    await trio.sleep(2 * SESSION_S)
    told = [fact.error if isinstance(fact, Tried) else type(fact) for fact in driver.facts]
    assert told == [Attached, "refused", Attached, ""]


async def test_only_the_first_renewal_is_early_if_the_plan_says_so(nursery, autojump_clock):
    driver = PlannedDriver(PlannedSession())
    nursery.start_soon(driver.client(1000.0, first_renewal_s=5.0).keep_session)
    await trio.sleep(1010)
    opened, first, second = driver.attempts
    assert (first - opened <= 5.0, second - first) == (True, pytest.approx(1000.0))


@pytest.mark.parametrize(
    ("after_s", "has_heartbeat", "is_reported"), [(1.0, False, True), (0.3, False, False), (1.0, True, False)]
)
async def test_a_sign_of_life_is_reported_once(after_s, has_heartbeat, is_reported, autojump_clock):
    """A repetition would look like new data from a chat that has fallen silent.

    A new session and a heartbeat are signs too.
    """

    class Reader:
        def read_receipt(self, receipt: Receipt) -> str:
            return "what the heartbeat says of its sender"

    session = PlannedSession(receipt_s=0.8 if has_heartbeat else None, silent_since_at=10.0 + after_s)
    driver = PlannedDriver(session)
    client = driver.client(reader=Reader())
    await trio.sleep(10.0)
    assert client.sign_of_life() is None
    opened_at = trio.current_time()
    with trio.move_on_after(10.0):
        await client.keep_session()
    assert client.sign_of_life() == (Alive(CANARY.name, opened_at + after_s) if is_reported else None)
    assert client.sign_of_life() is None
    told = [fact if isinstance(fact, str) else type(fact) for fact in driver.facts]
    assert told[1:] == (["what the heartbeat says of its sender", Received] if has_heartbeat else [])


async def test_the_next_heartbeat_names_the_node_and_build_of_the_session(autojump_clock):
    """Receivers in other agents need them if that heartbeat gets no answer."""
    named = []

    class History:
        def attach(self, node: str, build: str) -> None:
            named.append((node, build))

    client = PlannedDriver(PlannedSession(SESSION_S)).client(history=History())
    with trio.move_on_after(SESSION_S + 1.0):
        await client.keep_session()
    assert named == 2 * [("n", "b")], "each session names them"


@pytest.mark.parametrize(("lasts_s", "is_orderly"), [(SESSION_S, True), (1.0, False)])
async def test_an_orderly_close_of_a_session_that_has_lasted_has_no_pause(
    lasts_s, is_orderly, autojump_clock
):
    ending = session_ended(ConnectionClosedOK(Close(1001, ""), Close(1001, ""), rcvd_then_sent=True))
    driver = PlannedDriver(PlannedSession(lasts_s, ending), PlannedSession())
    with trio.move_on_after(2 * SESSION_S):
        await driver.client().keep_session()
    _, detached, attached = driver.facts
    assert (detached.is_orderly, attached.at == detached.at) == (is_orderly, is_orderly)
