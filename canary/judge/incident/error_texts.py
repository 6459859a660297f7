"""Compares the error texts of failed trials, which differ between nodes even if the fault is the same."""

from collections import Counter, defaultdict
from collections.abc import Iterable

from canary.events import Kind
from canary.judge.record.trial_record import TrialRecord


def read_alike(first: str, second: str) -> bool:
    """Return True if two error texts differ only in numbers and addresses, or if one is still empty."""
    return not first or not second or plain_words(first) == plain_words(second)


def plain_words(text: str) -> list[str]:
    """Return an error text without numbers and addresses, which differ between nodes with the same fault."""
    return [word for word in text.split() if word.strip(".,:;()").isalpha()]


def usual_reason(kind: Kind, trials: Iterable[TrialRecord]) -> str:
    """Return the most frequent error text of this kind of failure, or an empty string.

    Texts that `read_alike` count together. In a tie the later text wins, because the first may only come from
    the restart with which a faulty build arrived.
    """
    counts = Counter(trial.failed[kind] for trial in trials if trial.failed.get(kind))
    if not counts:
        return ""
    groups = defaultdict[tuple[str, ...], Counter[str]](Counter)
    for text, count in counts.items():
        groups[tuple(plain_words(text))][text] = count
    largest_group = max(reversed(groups.values()), key=Counter.total)
    [(text, _)] = largest_group.most_common(1)
    return text
