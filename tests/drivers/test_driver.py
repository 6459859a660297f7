"""A session that has only `receipts` is read like one that has `pass_receipts`."""

from collections.abc import AsyncIterator

import pytest
import trio

from canary.drivers import Receipt, SessionEnded
from canary.drivers.driver import as_direct
from canary.events import HeartbeatId, Stamp

RECEIPTS = [Receipt(HeartbeatId(f"e.c.{seq}"), 1.0, Stamp.USER, True) for seq in range(3)]


class QueueSession:
    """Yields the receipts in its queue, and raises the exceptions."""

    node, build, connection, alive_at = "n", "b", "c", 0.0

    def __init__(self, *items: Receipt | Exception) -> None:
        self.put, self._items = trio.open_memory_channel[Receipt | Exception](10)
        for item in items:
            self.put.send_nowait(item)

    async def receipts(self) -> AsyncIterator[Receipt]:
        async for item in self._items:
            if isinstance(item, Exception):
                raise item
            yield item


async def test_all_receipts_are_passed_before_the_end_is_raised():
    inner, taken = QueueSession(*RECEIPTS, SessionEnded("closed")), []
    session = as_direct(inner)
    with pytest.raises(SessionEnded, match="closed"):
        await session.pass_receipts(taken.append)
    inner.alive_at = 7.0
    assert (taken, session.alive_at, session.node, session.connection) == (RECEIPTS, 7.0, "n", "c")
    assert as_direct(session) is session


async def test_what_arrives_after_a_stop_is_passed_by_the_next_call():
    session, taken = as_direct(QueueSession(*RECEIPTS)), []

    def take_one(receipt: Receipt) -> None:
        taken.append(receipt)
        session.stop_receipts()

    for count in (1, 2, 3):
        await session.pass_receipts(take_one)
        assert taken == RECEIPTS[:count]


async def test_an_iterator_that_ends_is_a_bug_of_the_driver():
    session = QueueSession()
    session.put.close()
    with pytest.raises(RuntimeError, match="without SessionEnded"):
        await as_direct(session).pass_receipts(pytest.fail)
