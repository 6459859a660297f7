"""Makes the first record of a failure from its alarms. The diagnosis and the other judges add the rest."""

from math import inf

from msgspec.structs import replace

from canary.events import Alarm, FailureRecord, IncidentId, Kind, Rate, Scope
from canary.judge.incident.cause.faults import BY_ORACLES
from canary.judge.incident.changes import has_lookups
from canary.judge.incident_ids import NewId


def blank_failure(name: IncidentId, kind: Kind, opened_wall: float) -> FailureRecord:
    """Return a new failure that no alarm has joined yet."""
    nothing = Rate(0, 0)
    return FailureRecord(
        id=name,
        kind=kind,
        shards=(),
        scope=Scope((), nothing),
        earlier=(),
        onset_wall=inf,
        opened_wall=opened_wall,
        resolved_wall=None,
        stored=nothing,
        replayed=nothing,
        routes=(),
        examples=(),
    )


def new_ticket(new_id: NewId, kind: Kind, shard: str, onset_wall: float, wall: float) -> FailureRecord:
    """Return a ticket about the nodes of a shard, which opens at `wall`."""
    blank = blank_failure(new_id(wall), kind, wall)
    return replace(blank, shards=(shard,), onset_wall=onset_wall, is_ticket=True)


def with_alarm(failure: FailureRecord, alarm: Alarm, wall_offset_s: float) -> FailureRecord:
    """Return a copy of `failure` whose shards and onset include those of `alarm`.

    It is marked as a ticket while all its alarms are `late`, which means slow arrivals within the deadline.
    A heartbeat that misses its deadline raises the alarm `undelivered` instead, and so pages.
    The judge of text clears the mark if `[detection] slow_pages` is set.
    """
    is_first_alarm = not failure.shards
    return replace(
        failure,
        shards=tuple(dict.fromkeys([*failure.shards, alarm.shard])),
        onset_wall=min(failure.onset_wall, alarm.onset_at + wall_offset_s),
        is_ticket=alarm.kind is Kind.LATE and (failure.is_ticket or is_first_alarm),
    )


def alarm_kind_of(failure: FailureRecord) -> Kind:
    """Return the kind of the alarm that has led to `failure.kind`.

    The two differ only for missing heartbeats. Their alarm is always `undelivered`, and their lookups may
    have renamed the failure since, for example to `lost`.
    """
    may_be_renamed = has_lookups(failure) and failure.kind in BY_ORACLES
    # If the missing heartbeats are listed beside it, the leading kind has had an alarm of its own.
    has_own_alarm = Kind.UNDELIVERED in failure.also
    return Kind.UNDELIVERED if may_be_renamed and not has_own_alarm else failure.kind


def alarm_text(alarm: Alarm) -> str:
    """Return the reason of the change that an alarm makes to its incident."""
    failure = "lost" if alarm.kind is Kind.UNDELIVERED else alarm.kind.value
    chance = f"once in {alarm.evidence_rounds:.3g} rounds by chance"
    return f"{alarm.shard} pages: {alarm.loss:.0%} {failure}, {chance}"
