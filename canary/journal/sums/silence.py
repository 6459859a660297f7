"""Judges the silence that the agent of one region has recorded by the journal of the agent that sends.

An agent that receives nothing from another one cannot know whether that agent runs, and counts the deliveries
as not watched. With both journals it is known. They have failed if the sender's agent saw its own deliveries
fail at that time, as when the chat refuses all sends, or if it went on sending during a long silence. They
were not due if a sender was between two sessions.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from canary.events import Availability
from canary.journal.sums.stretches import between, common, united, without
from canary.journal.sums.sum import MINUTE, SILENCE_S, Stretch, Sum, joined, length_s
from canary.journal.sums.weighing import measured_in


def judge_silences(sums: Iterable[Sum]) -> None:
    """Change the sums of one slot, which come from several journals.

    What is known to have failed is no longer unwatched.
    """
    by_route = defaultdict[tuple[str, str, str], list[Sum]](list)
    for slot_sum in sums:
        key = slot_sum.key
        by_route[key.shard, key.sender_region, key.receiver_region].append(slot_sum)
    for (shard, sender_region, receiver_region), far in by_route.items():
        home = by_route.get((shard, sender_region, sender_region))
        if home and receiver_region != sender_region and any(part.deliveries.unwatched for part in far):
            _judge_route(home, far)


def _judge_route(home: Sequence[Sum], far: Sequence[Sum]) -> None:
    # `home` are the sums of the sender's own region, and `far` those of another one.
    sending, receiving = measured_in(home), measured_in(far)
    silent = united(stretch for part in far for stretch in part.silent)
    # A short silence may be a restart of the sender's agent, which its stretches do not show.
    cut_off = [
        (first, last)
        for first, last in common(without(silent, receiving), sending)
        if last - first > SILENCE_S
    ]
    for minute in {minute for part in far for minute, seen in part.minutes.items() if seen.unwatched}:
        at_home, at_far = _total(home, minute), _total(far, minute)
        if not at_home.due:
            continue
        sending_s = _length_in(sending, minute)
        # Without stretches of silence, as in the sums of older versions, both agents are assumed to have run
        # equally long.
        far_s = _length_in(united([*silent, *receiving]), minute) if _length_in(silent, minute) else sending_s
        if not far_s:
            continue
        failed_s = max(
            at_home.failed / (at_home.due + at_home.replaced) * sending_s, _length_in(cut_off, minute)
        )
        far_total = at_far.due + at_far.replaced + at_far.unwatched
        failed = failed_s / far_s * far_total - at_far.failed
        failed_share = min(1.0, max(0.0, failed / at_far.unwatched))
        replaced = at_home.replaced / (at_home.due + at_home.replaced) * far_total
        replaced_share = min(1.0 - failed_share, replaced / at_far.unwatched)
        if failed_share or replaced_share:
            for part in far:
                _revise(part, minute, failed_share, replaced_share, sending)


def _total(sums: Iterable[Sum], minute: int) -> Availability:
    return sum((part.minutes[minute] for part in sums if minute in part.minutes), Availability())


def _length_in(times: Sequence[Stretch], minute: int) -> float:
    return length_s(between(times, minute, minute + MINUTE))


def _revise(
    part: Sum, minute: int, failed_share: float, replaced_share: float, sending: Sequence[Stretch]
) -> None:
    """Count these shares of the unwatched deliveries of a minute as failed and as replaced."""
    deliveries = part.minutes.get(minute)
    if deliveries is None or not deliveries.unwatched:
        return
    failed, replaced = failed_share * deliveries.unwatched, replaced_share * deliveries.unwatched
    part.minutes[minute] = Availability(
        deliveries.arrived,
        deliveries.failed + failed,
        deliveries.replaced + replaced,
        max(0.0, deliveries.unwatched - failed - replaced),
    )
    part.deliveries = sum(part.minutes.values(), Availability())
    in_minute = list(between(sending, minute, minute + MINUTE))
    part.watched = joined([*part.watched, *(common(in_minute, united(part.silent)) or in_minute)])
