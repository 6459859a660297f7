"""Decides which lookups of a heartbeat form one span, and whether they show the node that has lost it."""

from canary.events import Closed, Kind, Looked, Oracle
from canary.judge.failures import failures


def lookup_series(closed: Closed, first: int = 0) -> list[list[int]]:
    """Return the numbers of the lookups from `first` on, with the repetitions of each in one list.

    A list has at most one lookup that has named its span to the server, whose own spans need that parent.
    """
    series: list[list[int]] = []
    latest: dict[tuple[Oracle, str, str], list[int]] = {}
    for number, look in enumerate(closed.looks[first:], first):
        question = look.oracle, look.asker, look.node
        if not _repeats(look, [closed.looks[earlier] for earlier in latest.get(question, ())]):
            latest[question] = []
            series.append(latest[question])
        latest[question].append(number)
    return series


def _repeats(look: Looked, earlier: list[Looked]) -> bool:
    is_second_named = bool(look.span_id) and any(one.span_id for one in earlier)
    return bool(earlier) and earlier[0].found == look.found and not is_second_named


def was_never_stored(closed: Closed) -> bool:
    """Return True if the heartbeat is lost, and no node has ever returned it.

    The node that accepted it has failed then, and not those that were asked for it or had to deliver it.
    """
    if any(look.found for look in closed.looks) or any(one.stored for one in closed.settled):
        return False
    return any(failure.kind is Kind.LOST for failure in failures(closed))
