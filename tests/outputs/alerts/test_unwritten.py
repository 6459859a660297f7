"""Which notifications are sent from memory because the journal does not store them."""

from dataclasses import replace

from canary.outputs.alerts.unwritten import REMEMBERED_MAX, UNWRITTEN_S, UnwrittenNotifications
from tests.outputs.alerts.notices import blind, told


def test_a_notification_that_the_journal_lacks_is_taken_once_and_recognised_later():
    waiting = UnwrittenNotifications()
    waiting.add(told(), 100.0)
    waiting.add(blind(over=False), 101.0)
    assert waiting.take_overdue(100.0 + UNWRITTEN_S - 0.1) == []
    assert waiting.take_overdue(100.0 + UNWRITTEN_S) == [told()]
    assert waiting.take_overdue(101.0 + UNWRITTEN_S) == [blind(over=False)]
    assert waiting.take_overdue(1e6) == []
    assert waiting.was_taken(told())
    assert not waiting.was_taken(told())


def test_a_notification_that_the_journal_stores_in_time_is_not_taken():
    waiting = UnwrittenNotifications()
    waiting.add(told(), 100.0)
    waiting.add(blind(over=False), 100.0)
    assert not waiting.was_taken(told())
    assert waiting.take_overdue(1e6) == [blind(over=False)]


def test_memory_is_bounded_while_the_disk_is_broken():
    waiting, first = UnwrittenNotifications(), told()
    notices = [replace(first, subject=f"i{number}") for number in range(REMEMBERED_MAX + 2)]
    for notice in notices:
        waiting.add(notice, 0.0)
    waiting.take_overdue(1e6)
    assert [waiting.was_taken(notice) for notice in notices[:4]] == [False, False, True, True]
