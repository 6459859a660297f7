"""Keeps a bug in the code that joins, separates and locates incidents from suppressing a page.

After an exception, the state of `Incidents` may be half changed, so it is discarded. The incidents that it has reported continue
as plain ones (`canary.judge.incident.plain`) until they are resolved, and so does the alarm that it was processing. After
`RETRY_AFTER_S` a new `Incidents` takes the alarms that belong to no plain incident.
"""

from collections.abc import Callable, Sequence
from math import inf

from canary.events import (
    Alarm,
    Attached,
    CanaryName,
    Detached,
    Incident,
    IncidentChanged,
    IncidentId,
    Kind,
    Looked,
    Measured,
    Outcome,
    Settled,
    Tier,
    Trial,
    Tried,
)
from canary.judge.batches import Deliveries, Expected, Successes
from canary.judge.bugs import RETRY_AFTER_S, OnBug
from canary.judge.incident.incidents import EVALUATE_S, Incidents
from canary.judge.incident.open_incident import alarm_kind_of
from canary.judge.incident.plain import Extent, Paged, PlainIncidents
from canary.judge.incident.scope import carried_loss

PART = "incidents"
"""The name under which bugs are reported."""


class GuardedIncidents:
    """Has the methods of `Incidents`, and passes each exception of these to `on_bug`.

    `make_incidents` returns an `Incidents` that continues the given incidents. It must use the same ids as `plain`.
    """

    def __init__(
        self,
        make_incidents: Callable[[Sequence[Incident]], Incidents],
        plain: PlainIncidents,
        carried: Sequence[Incident],
        on_bug: OnBug,
    ) -> None:
        self._make_incidents = make_incidents
        self._plain = plain
        self._on_bug = on_bug
        self._incidents: Incidents | None = None
        """None from a bug until the retry."""
        self._paged = [_as_paged(incident) for incident in carried]
        """The open incidents of `_incidents` as of its last change, for `_plain` to adopt."""
        self._sessions: dict[CanaryName, Attached | Detached] = {}
        """The last fact about each canary's session, for a new `Incidents`."""
        self._advanced_at = -inf
        self._retry_at = inf
        self._start(carried)

    @property
    def paging(self) -> dict[str, set[Kind]]:
        """For each shard, the kinds of failure that have raised an alarm and are not over yet."""
        alarms = self._plain.paging()
        for paged in self._paged:
            alarms += [(shard, kind) for kind, extent in paged.alarms.items() for shard in extent.shards]
        paging: dict[str, set[Kind]] = {}
        for shard, kind in alarms:
            paging.setdefault(shard, set()).add(kind)
        return paging

    @property
    def reported(self) -> list[Incident]:
        """The open incidents as they were last reported, without the plain ones."""
        return [paged.incident for paged in self._paged]

    def drop(self, name: IncidentId, now: float) -> None:
        self._paged = [paged for paged in self._paged if paged.incident.id != name]
        self._call(lambda incidents: incidents.drop(name, now))

    def observe(self, event: Outcome | Trial | Looked | Settled | Tried) -> None:
        if self._incidents is not None:
            try:
                self._incidents.observe(event)
            except Exception as error:  # noqa: BLE001 - passed to on_bug
                self._fall_back(error)
        if self._plain.is_open and isinstance(event, Outcome | Trial):
            self._plain.observe(event)

    def observe_all(self, batch: Expected | Deliveries | Successes) -> None:
        if self._incidents is not None:
            try:
                self._incidents.observe_all(batch)
            except Exception as error:  # noqa: BLE001 - passed to on_bug
                self._fall_back(error)
        if self._plain.is_open:
            for event in batch.events() if isinstance(batch, Successes) else batch.outcomes():
                self._plain.observe(event)

    def observe_session(self, fact: Attached | Detached) -> None:
        self._sessions[fact.canary] = fact
        self._call(lambda incidents: incidents.observe_session(fact))

    def observe_availability(self, event: Measured) -> None:
        self._call(lambda incidents: incidents.observe_availability(event))

    def observe_alarm(self, alarm: Alarm) -> list[IncidentChanged]:
        """Return the change that an alarm makes. In the state PAGE there is always one."""
        if alarm.tier is not Tier.PAGE:
            return []
        if not self._plain.has_incident_for(alarm):
            changes = self._call(lambda incidents: incidents.observe(alarm))
            if changes:
                return changes
        return [self._plain.page(alarm)]

    def advance(self, now: float) -> list[IncidentChanged]:
        """Return the changes of `Incidents.advance` and `Incidents.recount`, and the ends of plain incidents."""
        self._advanced_at = now
        if now >= self._retry_at:
            self._start(())
        changes = self._call(lambda incidents: incidents.advance(now) + incidents.recount(now))
        if self._plain.is_open:
            changes += self._plain.advance(now)
        return changes

    def next_deadline(self) -> float | None:
        deadline = None if self._incidents is None else self._incidents.next_deadline()
        if deadline is None and self._plain.is_open:
            return self._advanced_at + EVALUATE_S
        return deadline

    def _start(self, carried: Sequence[Incident]) -> None:
        self._retry_at = inf
        try:
            self._incidents = self._make_incidents(carried)
            for fact in self._sessions.values():
                self._incidents.observe_session(fact)
        except Exception as error:  # noqa: BLE001 - passed to on_bug
            self._fall_back(error)

    def _call(self, method: Callable[[Incidents], list[IncidentChanged] | None]) -> list[IncidentChanged]:
        # Returns the changes that `method` returns. After a bug there are none, so `_paged` is what the outputs know.
        if self._incidents is None:
            return []
        try:
            changes = method(self._incidents) or []
            if changes:
                self._paged = self._incidents.paged()
        except Exception as error:  # noqa: BLE001 - passed to on_bug
            self._fall_back(error)
            return []
        return changes

    def _fall_back(self, error: Exception) -> None:
        self._on_bug(PART, error)
        self._plain.adopt(self._paged)
        self._incidents = None
        self._paged = []
        self._retry_at = self._advanced_at + RETRY_AFTER_S


def _as_paged(carried: Incident) -> Paged:
    extent = Extent(frozenset(carried.shards), frozenset(carried.routes), carried_loss(carried.scope))
    return Paged(carried, {alarm_kind_of(carried): extent})
