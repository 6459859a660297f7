"""Defines availability: the share of the deliveries that were due by the plan and arrived in time.

In each period, one delivery is due from each sender to each receiver of its shard. It is counted in one of
four ways, which are the fields of `Availability`. It is unwatched if this agent stalled, had a bug or sent
too often, or if the agent of the sender was silent.

Availability is `arrived / (arrived + failed)`. A suspect shard gets extra heartbeats, which would make an
outage weigh more than the time around it. So all heartbeats of a sender in one period share the weight of
one, and the counts can be fractions. While an incident names test users that fail, their share of all users
counts as failed, in place of their own heartbeats.

`AvailabilityMeter` counts the events of a running agent, and also those of a journal
(`canary/journal/availability.py`). Terms of this package:

    way           how a delivery counts: ARRIVED, FAILED, REPLACED or UNWATCHED
    group         the labels by which counts are kept apart: shard, both regions, and the sender's build
    slot          one period of one sender, with its heartbeats
    part          a number of deliveries that have the same group and the same way
    provisional   a count that a later event may still change. All others are final
    remote        of another agent. Its senders have a slot in each period, which stays empty if nothing comes

Example: a sender has three receivers in one group. It sends two heartbeats in a period, and one of them
misses one receiver. The slot has the parts (ARRIVED, 3) for the first, and (ARRIVED, 2), (FAILED, 1) for the
second. Each heartbeat weighs a half, so the period counts as 2.5 arrived and 0.5 failed.

Begin with `meter.py`.

    meter.py           passes the events to the others, and adds up the parts of the slots
    plan.py            what is due, and in which period
    slots.py           when a slot is opened, reported and removed
    parts.py           how the deliveries of one heartbeat count
    interruptions.py   how a delivery counts during a gap between sessions, or a fault of the agent
    way_in.py          how the deliveries of a shard with `public_url` count
    ways.py            the four ways
    sums.py            sums of the reported counts
"""

from canary.judge.availability.meter import AvailabilityMeter
from canary.judge.availability.plan import DeliveryPlan, Member, period_at, period_begin_at
from canary.judge.availability.sums import by_shard, counts_of_run, total

__all__ = [
    "AvailabilityMeter",
    "DeliveryPlan",
    "Member",
    "by_shard",
    "counts_of_run",
    "period_at",
    "period_begin_at",
    "total",
]
