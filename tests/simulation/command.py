"""Runs many simulations of a fleet, one for each seed: `python -m tests.simulation --seeds 40`, or `--seed 7`
for one.

With `--seeds`, it also plays fleets in several regions, and prints what an agent costs as regions are added.
With `--regions 10`, it plays only fleets of many agents: `--seeds 10` ten fleets with an agent in each
region, `--seed 1 --instances 10` one with ten agents in each.

As many run at a time as there are cores. Prints a summary of each, and for a failed check the command that
repeats the run. Exits with 0 if all checks passed, 1 otherwise.
"""

import gc
import os
from argparse import ArgumentParser
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, replace
from resource import RUSAGE_CHILDREN, getrusage
from time import perf_counter, process_time

from canary.events import Change, IncidentChanged, Settled, Verdict
from tests.simulation import agents
from tests.simulation.judgement import failures
from tests.simulation.play import Options, Run, draw, simulate

FLEETS = ((2, 1), (2, 2), (3, 1), (4, 1))
"""The numbers of regions, and of agents in each, in the fleets of several agents.

Each region has a shard with three nodes.
"""
FLEET_HOURS = 0.75
"""Length of their phase with disruptions: 45 rounds."""
MANY_AGENTS = 20
MANY_AGENTS_HOURS = 40 / 60
"""The same for fleets with more than `MANY_AGENTS` agents: 40 rounds.

They also do not wait for the end of the incidents. So a hundred agents take less than 15 minutes of CPU time.
Smaller fleets check how incidents end.
"""


@dataclass(frozen=True, slots=True)
class Report:
    """The result of one seed."""

    options: Options
    hours: float
    cpu_s: float
    verdicts: Counter[Verdict]
    disruptions: Counter[str]
    pages: int
    incidents: int
    lives: int
    digest: str
    failures: list[str]


def play(seed: int) -> Report:
    # The many records contain no cycles, and searching for cycles takes a fifth of the time.
    gc.set_threshold(100_000, 50, 100)
    began_s = process_time()
    run = simulate(draw(seed))
    found = failures(run)
    return Report(
        options=run.options,
        hours=run.ended_at / 3600,
        cpu_s=process_time() - began_s,
        verdicts=verdicts(run),
        disruptions=Counter(disruption.kind for disruption in run.disruptions),
        pages=len(run.pages()),
        incidents=sum(event.change is Change.OPENED for _, event in run.of(IncidentChanged)),
        lives=len(run.lives),
        digest=run.digest(),
        failures=found,
    )


@dataclass(frozen=True, slots=True)
class FleetReport:
    """The result of a fleet in several regions."""

    seed: int
    regions: int
    instances: int
    """The number of agents in each region."""
    routes: int
    rounds: float
    deliveries: int
    disruptions: Counter[str]
    """The number of disruptions of each kind, for the first agent."""
    restarts: int
    """The number of restarts, of all agents together."""
    cpu_s: float
    """CPU time of the agents and of the simulated chat, without the checks afterwards."""
    failures: list[str]

    def line(self) -> str:
        agents = self.regions * self.instances
        agent_ms = 1000 * self.cpu_s / agents / self.rounds
        verdict = "ok" if not self.failures else f"{len(self.failures)} FAILURES"
        return (
            f"{self.regions:3} regions x {self.instances:2} agents: {self.routes // agents:3} routes for "
            f"each agent, {self.deliveries:7} verdicts, {self.disruptions.total():3} disruptions and "
            f"{self.restarts:2} restarts in {self.rounds:.0f} rounds; CPU for each agent and round "
            f"{agent_ms:4.0f} ms, for each verdict {1e6 * self.cpu_s / self.deliveries:3.0f} µs  {verdict}"
        )


def play_fleet(seed: int, regions: int, instances: int) -> FleetReport:
    gc.set_threshold(100_000, 50, 100)
    is_large = regions * instances > MANY_AGENTS
    options = agents.fleet_options(seed, MANY_AGENTS_HOURS if is_large else FLEET_HOURS)
    troubles = agents.fleet_troubles(options, regions * instances)
    troubles = replace(troubles, waits_for_recovery=not is_large)
    began_s = process_time()
    runs = agents.simulate_agents(options, regions, troubles, instances)
    cpu_s = process_time() - began_s
    return FleetReport(
        seed=seed,
        regions=regions,
        instances=instances,
        routes=sum(len(run.plan.routes) for run in runs),
        rounds=runs[0].ended_at / options.period_s,
        deliveries=sum(verdicts(run).total() for run in runs),
        disruptions=Counter(disruption.kind for disruption in runs[0].disruptions),
        restarts=sum(len(run.lives) - 1 for run in runs),
        cpu_s=cpu_s,
        failures=agents.failures(runs, has_recovered=not is_large),
    )


def verdicts(run: Run) -> Counter[Verdict]:
    last = {(event.heartbeat, event.route): event.verdict for _, event in run.of(Settled)}
    return Counter(last.values())


def main() -> int:
    parser = ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--seeds", type=int, help="play seeds 1 to this")
    which.add_argument("--seed", type=int, help="play this one again, and tell all")
    parser.add_argument("--regions", type=int, help="play fleets of many agents, in this many regions")
    parser.add_argument("--instances", type=int, default=1, help="the number of agents in each region")
    chosen = parser.parse_args()
    if chosen.regions:
        seeds = [chosen.seed] if chosen.seeds is None else list(range(1, chosen.seeds + 1))
        return play_fleets(seeds, chosen.regions, chosen.instances)
    if chosen.seed is not None:
        return tell_all(play(chosen.seed))
    began_s, reports = perf_counter(), list[Report]()
    with ProcessPoolExecutor(max_workers=os.cpu_count()) as pool:
        fleets = [pool.submit(play_fleet, 1, *size) for size in reversed(FLEETS)]  # the longest first
        for done in as_completed([pool.submit(play, seed) for seed in range(1, chosen.seeds + 1)]):
            reports.append(done.result())
            print(line(reports[-1], f"{len(reports)}/{chosen.seeds}"), flush=True)
    code = sum_up(reports, perf_counter() - began_s)
    return tell_fleets([fleet.result() for fleet in reversed(fleets)]) or code


def play_fleets(seeds: list[int], regions: int, instances: int) -> int:
    """Play a fleet of this size for each seed, and return the exit code."""
    fleets = list[FleetReport]()
    with ProcessPoolExecutor(max_workers=os.cpu_count()) as pool:
        for done in as_completed([pool.submit(play_fleet, seed, regions, instances) for seed in seeds]):
            fleets.append(done.result())
            print(f"seed {fleets[-1].seed}: {fleets[-1].line()}", flush=True)
    used = getrusage(RUSAGE_CHILDREN)
    print(
        f"{used.ru_utime + used.ru_stime:.0f} s of CPU time with the checks, "
        f"at most {used.ru_maxrss / 1024:.0f} MB of memory in a process\n"
        f"{sum(fleet.deliveries for fleet in fleets)} verdicts, "
        f"{sum(fleet.restarts for fleet in fleets)} restarts, disruptions: "
        + counted(sum((fleet.disruptions for fleet in fleets), Counter[str]()))
    )
    return tell_fleets(sorted(fleets, key=lambda fleet: fleet.seed))


def line(report: Report, progress: str) -> str:
    options = report.options
    shape = (
        f"{options.shards} shard x 3 nodes x {options.regions} region, "
        f"a heartbeat every {options.period_s:g} s"
    )
    told = (
        f"{report.hours:6.1f} h {sum(report.verdicts.values()):6} verdicts "
        f"{sum(report.disruptions.values()):3} disruptions {report.pages:3} pages"
    )
    verdict = "ok" if not report.failures else f"{len(report.failures)} FAILURES"
    return f"{progress:>8} seed {options.seed:<5} {told} {report.cpu_s:5.1f} s  {verdict}   {shape}"


def tell_all(report: Report) -> int:
    print(report.options)
    print(f"history {report.digest}, {report.lives} lives of the agent, {report.incidents} incidents")
    print("disruptions: " + counted(report.disruptions))
    print(
        "verdicts: " + counted(Counter({verdict.value: count for verdict, count in report.verdicts.items()}))
    )
    print(line(report, ""))
    for text in report.failures:
        print(f"  {text}")
    return 1 if report.failures else 0


def tell_fleets(fleets: list[FleetReport]) -> int:
    print()
    for fleet in fleets:
        print(fleet.line())
    for fleet in fleets:
        for text in fleet.failures[:20]:
            print(f"  {text}")
        if fleet.failures:
            print(
                f"play it again with: python -m tests.simulation --seed {fleet.seed}"
                f" --regions {fleet.regions} --instances {fleet.instances}"
            )
    return 1 if any(fleet.failures for fleet in fleets) else 0


def sum_up(reports: list[Report], took_s: float) -> int:
    hours, cpu_s = sum(report.hours for report in reports), sum(report.cpu_s for report in reports)
    verdicts = sum((report.verdicts for report in reports), Counter[Verdict]())
    pages, incidents = sum(report.pages for report in reports), sum(report.incidents for report in reports)
    print(f"\n{hours:.0f} simulated hours in {took_s:.0f} s, {hours / cpu_s:.1f} per second of one core")
    print(
        f"{sum(verdicts.values())} verdicts: "
        + counted(Counter({one.value: n for one, n in verdicts.items()}))
    )
    print(
        f"{pages} pages in {incidents} incidents of "
        f"{sum((report.disruptions for report in reports), Counter[str]()).total()} disruptions"
    )
    failed = sorted((report for report in reports if report.failures), key=lambda report: report.options.seed)
    for report in failed:
        print(f"\nseed {report.options.seed} failed; play it again with: make sim SEED={report.options.seed}")
        for text in report.failures[:5]:
            print(f"  {text}")
    return 1 if failed else 0


def counted(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {name}" for name, count in counts.most_common())
