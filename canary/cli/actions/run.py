"""`canary run`: runs the agent until it is stopped, or for a limited time."""

import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from random import Random

import trio

from canary.agent import Agent, wall_offset_s
from canary.cli.actions.costs import application_lines
from canary.cli.actions.pitfalls import pitfall_warnings, schedule_warnings, whole_fleet_warnings
from canary.cli.configuration import load_plan
from canary.cli.console import can_redraw, exit_on_error, journal_words, run_main, say
from canary.cli.held_signals import is_stop_held
from canary.cli.inputs import refuse_journal_over_input
from canary.cli.new_secrets import with_tried_secrets
from canary.cli.preflight import check_changed_shards, check_web_config
from canary.cli.reload import AgentRunner
from canary.cli.systemd import SystemdNotifier
from canary.cli.unattended import say_loss
from canary.cli.view import changes_view, view_of
from canary.drivers.network import Sockets
from canary.events import (
    Attached,
    Availability,
    Blind,
    CanaryName,
    EventHandlers,
    Incident,
    IncidentChanged,
    Measured,
    NodeCoverage,
    NodesReached,
    Probed,
)
from canary.journal import JournalError, follow
from canary.journal.handover import STOP_S_MAX, announce_stop, is_writer_stopping
from canary.judge.coverage import (
    ONE_ACCOUNT,
    beside_incidents,
    forbids_green,
    gaps_clause,
    gaps_of_canaries,
    warning_text,
    why_not_green,
)
from canary.judge.spotcheck import Health
from canary.loading.config_file import load_config
from canary.outputs.availability import FAILED_MAX, RunningAvailability, availability_text, share_text
from canary.outputs.console.background import background_output
from canary.outputs.functions import NAMED_MAX, incident_state
from canary.outputs.text import moment_text, one_line
from canary.outputs.web.ports import AgentPorts
from canary.plan import Plan, make_plan, of_shards


def run(
    regions: tuple[str, ...],
    for_s: float | None,
    listen: str | None,
    seed: int | None,
    config_path: str,
    journal: Path,
    as_json: bool,
    instance: str = "",
    shards: tuple[str, ...] = (),
    json_changes: bool = False,
    verbose: bool = False,
) -> None:
    """Run `canary run`. The arguments are its options."""
    refuse_journal_over_input(journal, {"config_path": config_path})
    plan = load_plan(
        config_path, regions, seed, partial(of_shards, shards=shards), alerts=True, instance=instance
    )
    result = _RunResult(plan, for_s=for_s or inf, is_json=as_json or json_changes)
    has_screen = can_redraw() and not verbose  # it has the warning itself
    if not (result.is_json or has_screen):
        result.warn = say
    view = partial(view_of, as_json=as_json, journal=journal, is_verbose=verbose, page=lambda: result.page)
    systemd = SystemdNotifier.from_environ(os.environ, say)
    ports = AgentPorts(Path(config_path).absolute())

    def make_agent(plan: Plan, stop: trio.Event) -> Agent:
        if runner.scheduled is not None:
            plan = runner.scheduled.able_to_resolve(plan)
        offset_s = wall_offset_s()
        address = _checked_address(plan, listen, for_s)
        result.plan = plan
        outputs = [result.handlers]
        if systemd.address:
            is_sending = any(canary.sends for canary in plan.canaries)
            outputs.append(systemd.follow(plan.shortest_period_s, is_sending))
        return Agent(
            plan,
            Random(),
            offset_s,
            say=say,
            journal=journal,
            listen=address,
            views=[changes_view(offset_s) if json_changes else view(plan, offset_s)],
            outputs=outputs,
            stop=stop,
            patient=for_s is None or os.path.isfile(journal),
            scheduled=runner.scheduled,
            is_unattended=not sys.stderr.isatty(),
            reload_problem=lambda: runner.problem,
            clock_corrected=runner.follow_clock,
            correction=runner.correction,
            on_serving=result.note_page,
            ports=ports,
            say_loss=say_loss,
        )

    read_plan = partial(_read_plan, config_path, shards, seed, regions, instance)
    check = partial(check_changed_shards, network=Sockets())
    on_stop = partial(announce_stop, journal)
    runner = AgentRunner(make_agent, read_plan, systemd, for_s, config_path, check, on_stop=on_stop)
    with background_output(is_stopped=lambda: runner.is_stop_requested or is_stop_held()):
        _warn_at_start(plan, for_s, runs_whole_fleet=not (regions or shards))
        _wait_for_predecessor(journal)
        if not run_main(partial(runner.run, with_tried_secrets(plan))):
            sys.exit(0 if for_s is None else Health.INCONCLUSIVE.value)
        _finish(result, journal, for_s)


def _wait_for_predecessor(journal: Path) -> None:
    if not is_writer_stopping(journal):
        return
    say(f"canary: waiting for the journal {journal}, whose agent is stopping")
    give_up_at = time.monotonic() + STOP_S_MAX
    while is_writer_stopping(journal) and not is_stop_held() and time.monotonic() < give_up_at:
        time.sleep(0.1)


def _read_plan(
    config_path: str, shards: tuple[str, ...], seed: int | None, regions: tuple[str, ...], instance: str
) -> Plan:
    config = of_shards(load_config(config_path, alerts=True), shards)
    plan = make_plan(config, Random(seed), regions, instance=instance)
    check_web_config(plan.config)
    return with_tried_secrets(plan)


def _checked_address(plan: Plan, listen: str | None, for_s: float | None) -> str:
    """Return where the agent listens, and warn of the pitfalls of its plan with that address."""
    configured = plan.config.metrics.listen if for_s is None else ""
    address = (configured if listen is None else listen).removesuffix("none")
    # A run of limited time only asks its peers, and need not answer them.
    for warning in pitfall_warnings(plan, address if for_s is None else None):
        say(f"canary: {warning}")
    return address


def _warn_at_start(plan: Plan, for_s: float | None, runs_whole_fleet: bool) -> None:
    warnings = list(application_lines(plan, only_excess=True))
    if for_s is not None:
        warnings += schedule_warnings(plan, for_s)
    if runs_whole_fleet:
        warnings += whole_fleet_warnings(plan.config)
    for warning in warnings:
        say(f"canary: {warning}")


def _finish(result: _RunResult, journal: Path, for_s: float | None) -> None:
    # A service whose journal could not be written has reported that, and it was stopped, not misconfigured.
    with exit_on_error() if for_s is not None else suppress(JournalError), follow(journal) as follower:
        result.open = follower.with_unwritten().incidents(open_only=True)
    if for_s is not None and result.health is Health.INCONCLUSIVE:
        for warning in result.missing_warnings():
            say(warning)
    if not result.is_json:
        say(f"canary: {result.text(journal)}")
    if for_s is not None:
        sys.exit(result.health.value)


@dataclass(slots=True)
class _RunResult:
    """The result of `canary run`: its last line of output and, after a run of limited time, its exit code.

    The exit code is 1 if there was an incident, and 0 if there was none and each shard was seen to work, as
    was each function for which the run was long enough. Otherwise it is 3. Events are counted and not stored,
    because an agent may run for months.
    """

    plan: Plan
    warn: Callable[[str], None] | None = None
    """Gets the warning that delivery between nodes is not tested, as soon as all canaries have had a
    session.
    """
    incident: bool = False
    """An incident changed during the run."""
    open: Sequence[Incident] = ()
    """The incidents that are open at the end, also those of earlier runs."""
    availability: RunningAvailability = field(default_factory=RunningAvailability)
    last_nodes: dict[CanaryName, str] = field(default_factory=dict)
    probes: dict[tuple[str, str], Availability] = field(default_factory=dict)
    """The judged results of the probes, by shard and function."""
    for_s: float = inf
    """The length of the run."""
    blind: bool = False
    """The agent has had a fault of its own for so long that earlier deliveries do not show the present
    state.
    """
    reached: dict[str, NodesReached] = field(default_factory=dict)
    page: str = ""
    """The URL of the live page."""
    is_json: bool = False
    warned: dict[str, str] = field(default_factory=dict)
    """By shard, the last warning that `warn` has got."""

    def note_page(self, url: str) -> None:
        if url != self.page and not self.is_json:  # a reload seldom changes it
            say(f"canary: the live page is at {url}")
        self.page = url

    @property
    def health(self) -> Health:
        if self.incident or any(not one.is_about_setup for one in self.open):
            return Health.FAILING
        has_gap = any(map(forbids_green, self._gaps()))
        lacks_nodes = any(one.coverage for one in self.open)
        if lacks_nodes or has_gap or any(map(why_not_green, self.reached.values())):
            return Health.INCONCLUSIVE
        if self.blind or self._no_longer_watched():
            return Health.INCONCLUSIVE
        is_doubtful = self._doubtful_shards() or self._doubtful_functions(only_due=True)
        return Health.INCONCLUSIVE if is_doubtful or self._lacks_a_round() else Health.HEALTHY

    def _no_longer_watched(self) -> list[str]:
        """Return the shards whose results have ceased, as when the only agent that sends there has died."""
        return self.availability.no_longer_watched(self.plan.config.agent.void_alarm_s)

    def _lacks_a_round(self) -> bool:
        """Return True if the run has ended when only some senders of a shard had sent."""
        sums = self.availability.whole_run()
        loads = (load for load in self.plan.loads if load.shard in sums)
        return any(0 < round(sums[load.shard].due) < load.senders * load.receivers for load in loads)

    def _doubtful_shards(self) -> dict[str, float | None]:
        # Returns the availability of each shard that was not watched, or on which many deliveries failed.
        sums = self.availability.whole_run()
        shares = {load.shard: sums.get(load.shard, Availability()).share for load in self.plan.loads}
        return {shard: share for shard, share in shares.items() if (share or 0.0) < 1 - FAILED_MAX}

    def _doubtful_functions(self, only_due: bool = False) -> dict[str, float | None]:
        # The same for the probed functions. Their results are few, so any failure counts. With `only_due`, a
        # function needs a result only if the run had two of its periods: one until its probe begins, and one
        # until that ends.
        shares = {}
        for group in self.plan.probes:
            share = self.probes.get((group.shard, group.function.name), Availability()).share
            needs_result = not group.function.is_default and self.for_s >= 2 * group.function.period_s
            if share != 1 and (share is not None or needs_result or not only_due):
                shares[f"{group.function.name} on {group.shard}"] = share
        return shares

    def text(self, journal: Path) -> str:
        """Return the result of the monitoring in one line: the availability, and any incident.

        If there was one, the line ends with the command that shows the incidents in the file `journal`.
        """
        deliveries = availability_text(sum(self.availability.whole_run().values(), Availability()))
        if len(self.plan.loads) > 1:
            for shard, share in self._doubtful_shards().items():
                deliveries += f"; {shard} {'not watched' if share is None else share_text(share)}"
        deliveries += "".join(f"; {shard} not watched at the end" for shard in self._no_longer_watched())
        shares = self._doubtful_functions()
        failed = [f"{name} {share_text(share)}" for name, share in shares.items() if share is not None]
        deliveries += "".join(f"; {text}" for text in failed[:NAMED_MAX])
        if more := len(failed[NAMED_MAX:]):
            deliveries += f"; {more} more functions failed"
        if unmeasured := [name for name, share in shares.items() if share is None]:
            names = ", ".join(unmeasured) if len(unmeasured) <= NAMED_MAX else f"{len(unmeasured)} functions"
            deliveries += f"; {names} not yet measured"
        if gaps := beside_incidents(self._gaps(), self.open):
            deliveries += f"; {gaps_clause(gaps)}"
        if self.plan.has_one_account:
            deliveries += f"; {ONE_ACCOUNT}"
        if self._lacks_a_round() and not (self.incident or self.open or self._doubtful_shards()):
            deliveries += "; too short to test every node"
        if not (self.incident or self.open):
            return f"{deliveries}; no incident"
        since = (
            f"{incident_state(self.open).upper()}, open since {moment_text(self.open[0].onset_wall)}; "
            if self.open
            else ""
        )
        return f"{deliveries}; {since}`canary incidents{journal_words(journal)}` shows the incident"

    @property
    def handlers(self) -> EventHandlers:
        """The functions that count the results of an agent in this object, by the type of the event."""
        return EventHandlers(
            {
                IncidentChanged: self._observe_incident,
                Measured: self.availability.observe,
                Attached: self._observe_session,
                NodesReached: self._observe_nodes,
                Blind: self._observe_blindness,
                Probed: self._observe_probe,
            }
        )

    def _observe_incident(self, changed: IncidentChanged) -> None:
        self.incident |= not changed.incident.is_about_setup

    def _observe_probe(self, event: Probed) -> None:
        successes = [seen.failed is None for seen in event.observations if seen.is_judged]
        before = self.probes.get((event.shard, event.function), Availability())
        self.probes[event.shard, event.function] = before + Availability(
            successes.count(True), successes.count(False)
        )

    def _observe_session(self, event: Attached) -> None:
        is_first = event.canary not in self.last_nodes
        self.last_nodes[event.canary] = event.node
        if is_first and len(self.last_nodes) == len(self.plan.canaries):
            self._warn_of_gaps()

    def _observe_nodes(self, event: NodesReached) -> None:
        before, self.reached[event.shard] = self.reached.get(event.shard), event
        is_first = before is None or before.is_searching
        has_all_sessions = len(self.last_nodes) >= len(self.plan.canaries)
        may_have_gap = is_first or event.has_crossed is False or event.has_false_names
        if event.shortage or (may_have_gap and has_all_sessions):
            self._warn_of_gaps()

    def _gaps(self) -> list[NodeCoverage]:
        canaries = (*self.plan.canaries, *self.plan.remote_senders)
        return gaps_of_canaries(canaries, self.last_nodes, self.reached)

    def _warn_of_gaps(self) -> None:
        for gap in self._gaps():
            reached = self.reached.get(gap.shard)
            # The canaries spread before the first report. Each node is untested until its first heartbeats.
            if self.warn is None or reached is None or reached.is_searching or gap.untested:
                continue
            if self.warned.get(gap.shard) != (warning := _warning(gap)):
                self.warned[gap.shard] = warning
                self.warn(warning)

    def missing_warnings(self) -> list[str]:
        """Return the remedies for a missing crossing between nodes that `warn` has not got."""
        warnings = [_warning(gap) for gap in self._gaps() if gap.lacks_crossing]
        return [warning for warning in warnings if warning not in self.warned.values()]

    def _observe_blindness(self, event: Blind) -> None:
        self.blind = not event.over


def _warning(gap: NodeCoverage) -> str:
    return f"canary: {one_line(warning_text(gap))}"
