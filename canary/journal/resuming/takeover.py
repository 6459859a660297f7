"""Takes over what the run before has left open, and what it has learned.

Incidents, heartbeats, the agent's own faults and maintenance can be open.
The records may come from another version or another plan, so each step here may fail on them. A record on
which the judge fails would end the agent seconds after each start. So a judge that is thrown away afterwards
gets the records first.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from canary.errors import bug_text
from canary.events import (
    Attached,
    Blind,
    Change,
    ClockWrong,
    Closed,
    EventHandlers,
    Heartbeat,
    HeartbeatId,
    Incident,
    IncidentChanged,
    IncidentId,
    MaintenanceWindow,
    Occasion,
    Resumed,
)
from canary.events.fleet_memory import FleetMemory
from canary.journal.availability import record_plan
from canary.journal.maintenance import read_windows
from canary.journal.resuming.notes import BASELINE_NOTE, FLEET_NOTE
from canary.journal.resuming.retests import RetestPlanner
from canary.journal.resuming.worked import WorkedRecord
from canary.journal.rows import transition_on_wall
from canary.journal.sums.runs import Setup
from canary.journal.writer import Journal
from canary.judge.availability import DeliveryPlan
from canary.judge.detector.baseline import Baseline
from canary.judge.incident.carry_over import NOT_PLANNED, can_continue
from canary.judge.incident.course.phases import as_resolved
from canary.judge.incident.maintenance import AlertHold
from canary.judge.watch import watch_of
from canary.plan import Plan
from canary.schedule import ScheduledRun

FAILED_BACK_S, FAILED_BACK_MAX = 60.0, 100
"""A restarted agent reports again the heartbeats that failed in this time before its start, and at most so
many.
"""

NOT_RESUMED = "the agent could not continue it after a restart; if the failure lasts, a new incident opens"
"""Why an incident that is set aside is resolved."""

SHARD_GONE = "their shard is no longer in the configuration"

TRIAL_STEPS = 4
"""How often the judge of a trial is advanced until the resumed heartbeats are settled."""


@dataclass(frozen=True, slots=True)
class ClockCorrection:
    """A change of the wall clock, because of which an agent replaces another one of the same process."""

    step_s: float = 0.0
    """Positive: it was set forward."""
    since_at: float = 0.0
    """When the process began to use the wrong clock, in monotonic time."""


@dataclass(frozen=True, slots=True)
class Takeover:
    """What a run continues. The defaults are those of a run without a journal."""

    incidents: Sequence[Incident] = ()
    heartbeats: Sequence[Heartbeat] = ()
    """Those whose verdicts are still to come. Their due times are on the clock of this run."""
    failed: Sequence[HeartbeatId] = ()
    """The heartbeats that failed shortly before.

    The run before may have ended before it could report them to other agents.
    """
    windows: Sequence[MaintenanceWindow] = ()
    worked_before: bool = False
    """True if an earlier run has connected to this chat, or has left an incident of it open."""
    baseline: Baseline = field(default_factory=Baseline)
    memory: FleetMemory = field(default_factory=FleetMemory)
    blind: Blind | None = None
    """It stays open until this run shows its end, as does `wrong_clock`. Their times are on its clock."""
    wrong_clock: ClockWrong | None = None
    outputs: Sequence[EventHandlers] = ()
    """They need the events of this run, to update `memory` for the next one."""


def take_over(
    journal: Journal,
    plan: Plan,
    now: float,
    correction: ClockCorrection,
    say: Callable[[str], None],
    run: ScheduledRun | None = None,
) -> Takeover:
    """Begin a run in its journal at the monotonic time `now`, and return what it continues. Raises nothing.

    Open incidents that the run does not continue are resolved, so that their alerts end. `say` gets a line
    about whatever is set aside or left out. `run` is None for a permanent agent.
    """
    reader = _TakeoverReader(journal, plan, now, correction, say)
    reader.attempt("the sums", reader.begin_run, None)
    incidents: Sequence[Incident] = reader.attempt("the open incidents", reader.incidents, ())
    memory = reader.attempt("the failing nodes and the users", reader.memory, FleetMemory())
    if run is not None:
        incidents = [replace(incident, spans_runs=True) for incident in incidents]
        run.note_start(memory, journal.on_wall(now))
    worked, retests = WorkedRecord(plan, memory), RetestPlanner(plan, memory, run, now, journal.on_wall(now))
    retests.begin(incidents, say)
    if (worked_before := worked.knows_chat) is None:
        worked_before = reader.attempt("the last session", reader.worked_before, False)
    worked.keep_used_rooms(plan, worked_before)
    return Takeover(
        incidents=incidents,
        heartbeats=reader.attempt("the unsettled heartbeats", partial(reader.heartbeats, incidents), ()),
        failed=reader.attempt("the latest failures", reader.failed_lately, ()),
        windows=reader.attempt("the maintenance", reader.windows, ()),
        worked_before=worked_before or bool(incidents),
        baseline=reader.attempt("the learned latencies", reader.baseline, Baseline()),
        memory=memory,
        blind=reader.attempt("a fault of the agent itself", partial(reader.own_fault, Blind), None),
        wrong_clock=reader.attempt("a wrong clock", partial(reader.own_fault, ClockWrong), None),
        outputs=[worked.handlers, retests.handlers],
    )


class _TakeoverReader:
    """The steps of `take_over`."""

    def __init__(
        self,
        journal: Journal,
        plan: Plan,
        now: float,
        correction: ClockCorrection,
        say: Callable[[str], None],
    ) -> None:
        self._journal, self._plan, self._correction, self._say = journal, plan, correction, say
        self._now, self._now_wall = now, journal.on_wall(now)
        self._offset_s = journal.on_wall(0.0)
        self._delivery_plan = DeliveryPlan.of(plan.config, plan.canaries, plan.remote_senders)
        self._setup = Setup.of(plan)

    def attempt[T](self, subject: str, step: Callable[[], T], otherwise: T) -> T:
        """Return the result of a step, or `otherwise` if it fails.

        A damaged file is replaced, and the step is repeated.
        """
        try:
            return self._journal.read_sound(step, otherwise)
        except Exception as error:  # noqa: BLE001 - nothing in a journal may keep the agent from starting
            self._say(f"cannot resume {subject} from the journal ({bug_text(error)}); the agent continues")
            return otherwise

    def begin_run(self) -> None:
        record_plan(self._journal, self._delivery_plan, self._now_wall)
        self._journal.begin_run(self._now, self._setup)

    def worked_before(self) -> bool:
        return self._journal.last_transition(Attached, self._journal.newest_transition()) is not None

    def baseline(self) -> Baseline:
        return self._journal.note(BASELINE_NOTE, Baseline) or Baseline()

    def memory(self) -> FleetMemory:
        return self._journal.note(FLEET_NOTE, FleetMemory) or FleetMemory()

    def windows(self) -> Sequence[MaintenanceWindow]:
        return read_windows(self._journal, self._now_wall)

    def failed_lately(self) -> Sequence[HeartbeatId]:
        journal = self._journal
        rows = journal.heartbeats_before(journal.last_heartbeat() + 1, FAILED_BACK_MAX, Closed, failed=True)
        return [
            closed.heartbeat.id
            for _, closed in rows
            if abs(closed.heartbeat.due_wall - self._now_wall) <= FAILED_BACK_S
        ]

    def own_fault[Fault: (Blind, ClockWrong)](self, kind: type[Fault]) -> Fault | None:
        """Return the fault of this kind with which the run before has stopped."""
        last = self._journal.last_transition(kind, self._journal.newest_transition())
        stored: object = None if last is None else transition_on_wall(last.event, -self._offset_s)
        events: list[object] = [stored, *self._journal.postponed]
        faults = [event for event in events if isinstance(event, kind)]
        if not faults or faults[-1].over:
            return None
        return replace(faults[-1], since_at=faults[-1].since_at + self._correction.step_s)

    # --- incidents ------------------------------------------------------------------------------------------

    def incidents(self) -> Sequence[Incident]:
        """Return the open incidents that this run continues, and resolve all others."""
        stored = [self._on_corrected_clock(incident) for incident in self._open_incidents()]
        usable, failing = _separate_failing(stored, self._try_incidents)
        for incident, cause in failing:
            self._set_aside(incident, cause)
        for incident in self._incidents_without_row():
            self._set_aside(incident, "its record is lost")
        continued = []
        for incident in usable:
            if can_continue(incident, self._plan):
                continued.append(incident)
            else:
                self._resolve(incident, NOT_PLANNED)
        return continued

    def _open_incidents(self) -> list[Incident]:
        latest = {incident.id: incident for incident in self._journal.incidents(open_only=True)}
        for event in self._journal.postponed:
            if isinstance(event, IncidentChanged):
                latest[event.incident.id] = event.incident
        return [incident for incident in latest.values() if incident.resolved_wall is None]

    def _try_incidents(self, incidents: Sequence[Incident]) -> None:
        self._try_judge([incident for incident in incidents if can_continue(incident, self._plan)], ())

    def _incidents_without_row(self) -> list[Incident]:
        """Return the incidents that are open by their last alert, and have no row.

        It was lost with a damaged part of the file.
        """
        journal = self._journal
        known = {incident.id for incident in journal.incidents()}
        changes = [row.event for row in journal.incident_changes(journal.newest_transition())]
        return [
            changed.incident
            for changed in changes
            if isinstance(changed, IncidentChanged)
            and changed.change is not Change.RESOLVED
            and changed.incident.id not in known
        ]

    def _set_aside(self, incident: Incident, cause: str) -> None:
        self._resolve(incident, NOT_RESUMED)
        self._say(
            f"cannot resume incident {incident.id!a} ({cause}); it is resolved, and stays in the journal"
        )

    def _resolve(self, incident: Incident, reason: str) -> None:
        resolved = as_resolved(incident, self._now_wall)
        changed = IncidentChanged(resolved, Change.RESOLVED, reason, self._now, Occasion.UNPLANNED)
        # The hold lets the end of an alerted incident be sent, also if maintenance held back the last change.
        hold = AlertHold([incident], self._offset_s)
        self._journal.append_or_postpone([hold.mark(changed)])

    def _on_corrected_clock(self, incident: Incident) -> Incident:
        step_s = self._clock_error_s(incident)
        return incident.shifted(step_s) if step_s else incident

    def _clock_error_s(self, incident: Incident) -> float:
        """Return the seconds by which a wrong clock has dated an incident too early."""
        step_s = self._correction.step_s
        opened_at = incident.opened_wall + step_s - self._offset_s
        if step_s and self._correction.since_at <= opened_at <= self._now:
            return step_s  # this process has opened it, and has measured the correction
        # With a wrong year, the incident would be missing from the reports of the time in which it continues.
        history = self._journal.clock_history()
        return history.correction_s(incident.opened_wall) if history else 0.0

    # --- heartbeats -----------------------------------------------------------------------------------------

    def heartbeats(self, incidents: Sequence[Incident]) -> Sequence[Heartbeat]:
        """Return the unsettled heartbeats that this run settles, and set aside all others."""
        stored = [self._not_in_future(unsettled.heartbeat) for unsettled in self._journal.unsettled()]
        shards = {load.shard for load in self._plan.loads}
        planned = [heartbeat for heartbeat in stored if heartbeat.shard in shards]
        usable, failing = _separate_failing(planned, partial(self._try_judge, incidents))
        failing += [(heartbeat, SHARD_GONE) for heartbeat in stored if heartbeat.shard not in shards]
        if failing:
            self._journal.set_aside_unsettled([heartbeat.id for heartbeat, _ in failing])
            _, cause = failing[0]
            self._say(
                f"cannot resume {len(failing)} of the unsettled heartbeats ({cause}); "
                "they are set aside in the journal"
            )
        return usable

    def _not_in_future(self, heartbeat: Heartbeat) -> Heartbeat:
        # After the clock was set back, the ledger would wait for the due time, and the result would bring the
        # wrong date into this run.
        if heartbeat.due_at <= self._now:
            return heartbeat
        return replace(heartbeat, due_at=self._now, due_wall=self._now_wall)

    # --- the trial ------------------------------------------------------------------------------------------

    def _try_judge(self, incidents: Sequence[Incident], heartbeats: Sequence[Heartbeat]) -> None:
        """Pass the records to a new judge, and let the time pass until the heartbeats are settled.

        Raises what the judge raises.
        """
        watch = watch_of(self._plan, self._offset_s, lambda wall: IncidentId(f"trial-{wall}"), incidents)
        for heartbeat in heartbeats:
            watch.observe_all([Resumed(heartbeat, self._now)])
        step_s = self._delivery_plan.settle_s / (TRIAL_STEPS - 2)
        for step in range(TRIAL_STEPS):
            watch.advance_all(self._now + step * step_s)
            watch.next_deadline()


def _separate_failing[T](
    records: Sequence[T], trial: Callable[[Sequence[T]], None]
) -> tuple[list[T], list[tuple[T, str]]]:
    """Return the records with which `trial` raises nothing, and the others, each with the text of its error.

    The records are tried together, and halves of them only after a failure, because each trial builds a
    judge. If the trial fails without any record, none is to blame.
    """
    usable: list[T] = []
    failing: list[tuple[T, str]] = []

    def error_with(tried: Sequence[T]) -> str:
        try:
            trial(tried)
        except Exception as error:  # noqa: BLE001 - the caller reports it
            return bug_text(error)
        return ""

    def add(group: Sequence[T]) -> None:
        # Together with those that are accepted, since two records may fail only in combination.
        error = error_with([*usable, *group])
        if not error:
            usable.extend(group)
        elif len(group) == 1:
            failing.append((group[0], error))
        else:
            middle = len(group) // 2
            add(group[:middle])
            add(group[middle:])

    if not records or not error_with(records) or error_with([]):
        return list(records), []
    add(records)
    return usable, failing
