"""Which lookups share a session."""

from contextlib import suppress
from itertools import cycle
from types import SimpleNamespace

import pytest
import trio

from canary.drivers import LookFailed
from canary.drivers.lookup_sessions import KEPT_S, SAMPLING_S, LookupSessions
from canary.events import Canary, CanaryName


class Reader:
    """Reads once a second. Each new session gets the other one of two nodes."""

    def __init__(self, node: str = "", life_s: float = KEPT_S) -> None:
        self._asker = Canary(CanaryName("reader"), "here", "chat", "http://door", sends=True, node=node)
        self._sessions, self._nodes = LookupSessions(life_s), cycle(["n1", "n2"])
        self.opened = self.closed = 0

    async def _open(self, stack):
        self.opened += 1
        stack.callback(lambda: setattr(self, "closed", self.closed + 1))
        return SimpleNamespace(is_open=True, node=next(self._nodes))

    async def failures(self, seconds: float, failing: str = "") -> int:
        worked = 0
        for _ in range(int(seconds)):
            with suppress(LookFailed):
                async with self._sessions.borrow("key", self._open, self._asker.is_balanced) as session:
                    if session.node == failing:
                        raise LookFailed("no history")
                    worked += 1
            await trio.sleep(1)
        return int(seconds) - worked


async def test_reads_behind_one_address_find_a_failing_node_and_then_show_its_share(autojump_clock):
    reader = Reader()
    assert await reader.failures(KEPT_S + 1, failing="n2") == 1
    assert await reader.failures(100, failing="n2") == 50
    await reader.failures(SAMPLING_S)
    opened = reader.opened
    await reader.failures(2 * KEPT_S)
    assert (reader.opened - opened, reader.opened - reader.closed) == (2, 1)


@pytest.mark.parametrize(("failing", "sessions"), [("", 1), ("n1", 2)])
async def test_at_a_listed_node_only_a_failed_session_is_replaced(failing, sessions, autojump_clock):
    reader = Reader(node="n1")
    await reader.failures(KEPT_S - 1, failing)
    assert reader.opened == sessions


@pytest.mark.parametrize(("node", "sessions"), [("n1", 1), ("", 3)])
async def test_only_a_session_at_a_listed_node_gets_a_longer_life(node, sessions, autojump_clock):
    reader = Reader(node, life_s=3 * KEPT_S)
    await reader.failures(3 * KEPT_S - 1)
    assert reader.opened == sessions


async def test_a_session_is_replaced_after_a_pause_and_at_the_end_of_its_life(autojump_clock):
    reader = Reader("n1", life_s=3 * KEPT_S)
    await reader.failures(1)
    await trio.sleep(KEPT_S)
    await reader.failures(1)
    assert (reader.opened, reader.closed) == (2, 1)
    await reader.failures(3 * KEPT_S)
    assert (reader.opened, reader.closed) == (3, 2)
