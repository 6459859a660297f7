"""Retired code of `canary.judge`."""

import re
from collections import Counter
from collections.abc import Collection, Sequence

from canary.events import Closed, Fact, IncidentId, Labels
from canary.judge.batches import Completed
from canary.judge.incident.symptom import Symptom
from canary.judge.ledger.closed_record import compact_replacement, record_of
from canary.judge.ledger.entry import LedgerEntry
from canary.judge.ledger.fast_path import fill_arrivals
from canary.judge.record.trial_record import TrialRecord

REASONS_MAX = 50
"""Different error texts that are counted. A shard has a few dozen error codes."""

NUMBER = re.compile(r"\d+")


class ErrorTexts:
    """Counts error texts, to find the most frequent one.

    Texts that differ only in their numbers, such as an address, a heartbeat's id or the seconds to wait, are counted together.
    """

    def __init__(self) -> None:
        self._texts: dict[str, Counter[str]] = {}
        """Each text with its numbers replaced by 0, and the original texts."""

    def count(self, text: str, sign: int) -> None:
        """Count an error text (`sign` is +1), or take back an earlier count of it (`sign` is -1).

        A count is taken back when the result of the check with this error changes, for example because a missing
        message arrives after all. An empty text is ignored.
        """
        if not text:
            return
        like = NUMBER.sub("0", text)
        if like not in self._texts and len(self._texts) >= REASONS_MAX:
            return
        texts = self._texts.setdefault(like, Counter())
        if text not in texts and len(texts) >= REASONS_MAX:
            text = next(iter(texts))
        texts[text] += sign

    def most(self) -> str:
        """Return the most frequent error text, or an empty string if there is none.

        Texts that differ only in their numbers are counted together.
        """
        if not self._texts:
            return ""
        texts = max(self._texts.values(), key=Counter.total)
        return max(texts, key=texts.__getitem__) if texts.total() > 0 else ""


# Methods of `Symptom` that are now those of its `counts`.


def fails_in(self: Symptom, shard: str) -> bool:
    return self.counts.fails_in(shard)


def is_counted(self: Symptom, trial: TrialRecord) -> bool:
    return self.counts.is_counted(trial)


def labels(self: Symptom) -> Collection[Labels]:
    return self.counts.labels()


def stop_excluding(self: Symptom, other: IncidentId, at: float) -> None:
    self.counts.stop_excluding(other, at)


# Methods of `LedgerEntry` that are now functions.


def add_plain(self: LedgerEntry, facts: Sequence[Fact], start: int) -> int:
    return fill_arrivals(self, facts, start)


def record(self: LedgerEntry, at: float) -> Closed | Completed:
    return record_of(self, at)


def whole_record(self: LedgerEntry) -> Completed | None:
    return compact_replacement(self)
