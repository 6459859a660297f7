"""Runs simulations of whole agents, one for each seed, as many at a time as there are cores.

Prints a line for each, and for a failed check the command that repeats the run. Exits with 0 if all checks
passed, 1 otherwise.
"""

import gc
import os
from argparse import ArgumentParser
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from dataclasses import dataclass
from itertools import count, islice, takewhile
from time import monotonic, process_time

from canary.events import Change
from tests.simulation.command import counted
from tests.simulation.whole.blindness import blindness_true
from tests.simulation.whole.connection_limits import draw_crowded, draw_limited, limited_failures
from tests.simulation.whole.deploys import draw_deploy
from tests.simulation.whole.messages import messages_true
from tests.simulation.whole.one_address import draw_one_address, one_address_failures, work_and_cut_off
from tests.simulation.whole.play import Run, draw_with_chat, simulated, with_further_nodes
from tests.simulation.whole.promises import failures
from tests.simulation.whole.scheduled import draw_scheduled, played, scheduled_failures
from tests.simulation.whole.week import play_week
from tests.simulation.whole.windows import script_true

SCHEDULED_FROM = 1_000_001
"""The seeds from this one on play scheduled runs. `--seeds` adds one of them for every ten others."""
CUT_OFF_FROM = 2_000_001
"""Those from this one on play `one_address.py`. `--seeds` adds one of them for every twenty others."""
DEPLOYS_FROM = 3_000_001
"""Those from this one on play `deploys.py`. `--seeds` adds one of them for every ten others."""
LIMITS_FROM = 4_000_001
"""Those from this one on play `connection_limits.py`. `--seeds` adds one of them for every four others."""
CROWDED_FROM = 5_000_001
"""Those from this one on play its hardest kind. `--limits` adds one of them for every two others."""


@dataclass(frozen=True)
class Report:
    seed: int
    simulated_s: float
    cpu_s: float
    disruptions: Counter[str]
    alerts: int
    failures: list[str]

    def line(self) -> str:
        verdict = f"{len(self.failures)} FAILURES" if self.failures else "ok"
        return (
            f"seed {self.seed:<5} {self.simulated_s:5.0f} s simulated {self.disruptions.total():3} "
            f"disruptions {self.alerts:3} alerts {self.cpu_s:5.1f} s  {verdict}"
        )


def play(seed: int, tells_story: bool = False, has_key: bool = True) -> Report:
    gc.set_threshold(100_000, 50, 100)
    began_s = process_time()
    drawn: object = None
    if seed >= LIMITS_FROM:
        limited = draw_crowded(seed) if seed >= CROWDED_FROM else draw_limited(seed)
        limited = drawn = limited if has_key else limited.without_key()
        with simulated(limited.options, limited.play) as run:
            failed = limited_failures(run)
    elif seed >= DEPLOYS_FROM:
        deploy = drawn = draw_deploy(seed)
        with simulated(deploy.options, deploy.play) as run:
            failed = list(deploy.failures(run))
    elif seed >= CUT_OFF_FROM:
        with simulated(draw_one_address(seed), work_and_cut_off) as run:
            failed = one_address_failures(run)
    elif seed >= SCHEDULED_FROM:
        with played(*draw_scheduled(seed)) as run:
            failed = scheduled_failures(run)
    else:
        with simulated(with_further_nodes(draw_with_chat(seed))) as run:
            failed = [*failures(run), *messages_true(run), *blindness_true(run), *script_true(run)]
    if tells_story:
        print(drawn or run.options)
        for at, text in sorted(story(run), key=lambda entry: entry[0]):
            print(f"{at:7.1f} {text}")
    disruptions = Counter(disruption.kind for disruption in run.disruptions)
    return Report(
        seed, run.stopped_at, process_time() - began_s, disruptions, len(run.site.internet.alerts), failed
    )


def story(run: Run) -> Iterator[tuple[float, str]]:
    """Yield what happened in a run, each with its time."""
    for disruption in run.disruptions:
        yield (
            disruption.from_at,
            f"{disruption.kind.upper()} at {disruption.place} until {disruption.until_at:.1f}",
        )
    for host in run.hosts:
        name = host.machine.name
        yield from ((at, f"{name}: {line}") for at, line in host.said)
        for life in host.lives:
            yield life.from_at, f"{name}: an agent runs until {life.until_at:.1f}"
            for at, event in life.changes:
                if event.change is not Change.UPDATED:
                    yield (
                        at,
                        (
                            f"{name}: {event.incident.id} of {event.incident.function} {event.change.value}: "
                            f"{event.reason}"
                        ),
                    )
    for alert in run.site.internet.alerts:
        yield alert.at, f"{alert.machine}: {'closes' if alert.closes else 'alerts'} {' '.join(alert.subject)}"
        if alert.incident:
            yield alert.at, f"    {alert.text}"


def play_all(seeds: Iterable[int], has_key: bool = True) -> Iterator[Report]:
    """Yield the reports as they come. A seed is taken only when a core is free."""
    waiting, cores = iter(seeds), os.cpu_count() or 1
    with ProcessPoolExecutor(cores) as pool:
        running = {pool.submit(play, seed, has_key=has_key) for seed in islice(waiting, cores)}
        while running:
            done, running = wait(running, return_when=FIRST_COMPLETED)
            running |= {pool.submit(play, seed, has_key=has_key) for seed in islice(waiting, len(done))}
            yield from (future.result() for future in done)


def print_reports(coming: Iterable[Report], has_key: bool = True) -> int:
    reports = []
    for report in coming:
        reports.append(report)
        print(report.line(), flush=True)
    failed = sorted((report for report in reports if report.failures), key=lambda report: report.seed)
    hours, alerts = (
        sum(report.simulated_s for report in reports) / 3600,
        sum(report.alerts for report in reports),
    )
    print(f"\n{len(reports)} seeds, {len(failed)} failed; {hours:.1f} simulated hours, {alerts} alerts")
    print("disruptions: " + counted(sum((report.disruptions for report in reports), Counter[str]())))
    for report in failed:
        again = f"make sim-agents SEED={report.seed}" + ("" if has_key else " NO_KEY=1")
        print(f"\nseed {report.seed} failed; play it again with: {again}")
        for text in report.failures[:5]:
            print(f"  {text}")
    return 1 if failed else 0


def print_week(days: float) -> int:
    week = play_week(round(24 * days))
    for size in week.sizes:
        print(
            f"hour {size.hour:3}: {size.objects} objects, {size.series} metric series, "
            f"{size.descriptors} descriptors"
        )
    print("\n".join(week.failures) or "all level off")
    return 1 if week.failures else 0


def main() -> int:
    parser = ArgumentParser(prog="python -m tests.simulation.whole", description=__doc__)
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--seeds", type=int, help="play the seeds from 1 to this")
    which.add_argument("--cut-off", type=int, help="play so many seeds in which a node is cut off")
    which.add_argument("--limits", type=int, help="play so many seeds in which the chat limits connections")
    which.add_argument("--seconds", type=float, help="play the seeds from 1 on, for so long")
    which.add_argument("--seed", type=int, help="play this seed, and print what happens")
    which.add_argument(
        "--days", type=float, help="play so many days with a deploy every hour, and print the sizes"
    )
    parser.add_argument(
        "--no-key", action="store_true", help="with --limits or --seed: do not set `canaries`"
    )
    chosen = parser.parse_args()
    has_key = not chosen.no_key
    if chosen.days is not None:
        return print_week(chosen.days)
    if chosen.seed is not None:
        return print_reports([play(chosen.seed, tells_story=True, has_key=has_key)], has_key)
    if chosen.cut_off is not None:
        return print_reports(play_all(range(CUT_OFF_FROM, CUT_OFF_FROM + chosen.cut_off)))
    if chosen.limits is not None:
        crowded = range(CROWDED_FROM, CROWDED_FROM + chosen.limits // 2)
        seeds = [*crowded, *range(LIMITS_FROM, LIMITS_FROM + chosen.limits)]
        return print_reports(play_all(seeds, has_key), has_key)
    if chosen.seeds is not None:
        scheduled = range(SCHEDULED_FROM, SCHEDULED_FROM + chosen.seeds // 10)
        cut_off = range(CUT_OFF_FROM, CUT_OFF_FROM + chosen.seeds // 20)
        deploys = range(DEPLOYS_FROM, DEPLOYS_FROM + chosen.seeds // 10)
        limits = range(LIMITS_FROM, LIMITS_FROM + chosen.seeds // 4)
        return print_reports(play_all([*cut_off, *deploys, *scheduled, *limits, *range(1, chosen.seeds + 1)]))
    ends_at = monotonic() + chosen.seconds
    return print_reports(play_all(takewhile(lambda _: monotonic() < ends_at, count(1))))
