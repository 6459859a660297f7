"""Plays generated incidents, and counts those whose alerts are wrong.

To judge another version, put its checkout first on PYTHONPATH and this one second, and run that version's
Python with -P. If it has this folder too, replace its copy first. `--compare` exits with 1 if the newer
version misses a fault that the older pages for, or advises a harmful step.
"""

import gc
import json
from argparse import ArgumentParser
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from time import process_time

import canary
from tests.simulation.incidents.courses import KINDS, draw_kind
from tests.simulation.incidents.oracle import ASPECTS, WRONG, findings
from tests.simulation.incidents.play import Played, play

Results = dict[str, dict[str, list[str]]]
"""The findings by seed and aspect."""


def judge(kind: str, seed: int, prints_story: bool = False) -> dict[str, list[str]]:
    gc.set_threshold(100_000, 50, 100)
    began_s, found = process_time(), dict[str, list[str]]()
    played = play(draw_kind(kind, seed), seed)
    for aspect, text in findings(played):
        found.setdefault(aspect, []).append(text)
    if prints_story:
        print_story(played)
    verdict = "WRONG" if found.keys() & WRONG else "right"
    lines = [f"seed {seed} {verdict}: {played.script} ({process_time() - began_s:.1f} s)"]
    lines += [f"    {aspect}: {text}" for aspect, texts in found.items() for text in texts]
    print("\n".join(lines), flush=True)
    return found


def print_story(played: Played) -> None:
    entries = [
        (one.at, f"{one.stage} {one.subject} {one.headline}\n        {one.data['description']}")
        for one in played.messages
    ]
    entries += [(at, f"## the agent {played.script.agent}") for at in played.disturbed_at]
    for fault in played.faults:
        name = f"## {fault.activity} {fault.how}"
        entries += [(one.from_at, f"{name}: {one.share:.0%}, {sorted(one.nodes)}") for one in fault.stages]
        entries += [(one.from_at, f"{name} is now {one.activity} {one.how}") for one in fault.later_phases]
        entries.append((fault.until_at, f"{name} is repaired"))
    print(*played.said, *(f"{at:7.1f} {text}" for at, text in sorted(entries)), sep="\n")


def summary(results: Results) -> str:
    wrong = sum(bool(found.keys() & WRONG) for found in results.values())
    counts = (f"{aspect} {sum(aspect in found for found in results.values())}" for aspect in ASPECTS)
    return f"{wrong} of {len(results)} wrong; {', '.join(counts)}"


def compare(older: Results, newer: Results) -> int:
    if older.keys() != newer.keys():
        raise SystemExit("the files have different seeds; play the same ones with both versions")
    missed = [seed for seed in newer if {*newer[seed].get("missed", ())} - {*older[seed].get("missed", ())}]
    harmful = [seed for seed in newer if "harm" in newer[seed]]
    print(f"older: {summary(older)}\nnewer: {summary(newer)}")
    print(f"missed only by the newer: {' '.join(missed) or 'none'}")
    print(f"harmful steps of the newer: {' '.join(harmful) or 'none'}")
    return 1 if missed or harmful else 0


def main() -> int:
    parser = ArgumentParser(prog="python -m tests.simulation.incidents", description=__doc__)
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--seeds", type=int, help="play so many seeds")
    which.add_argument("--seed", type=int, help="play this seed, and print the truth and the messages")
    which.add_argument("--compare", type=Path, nargs=2, metavar=("OLDER", "NEWER"), help="files of --save")
    parser.add_argument(
        "--kind", choices=["plain", *KINDS, "hard"], default="plain", help="hard is any kind but plain"
    )
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--only", default="", help="skip the seeds whose script lacks this text")
    parser.add_argument("--jobs", type=int, default=1, help="the number of processes")
    parser.add_argument("--save", type=Path, help="write the findings to this file")
    chosen = parser.parse_args()
    if chosen.compare:
        return compare(*(json.loads(path.read_text()) for path in chosen.compare))
    print(f"judging {Path(canary.__file__).parent}", flush=True)
    if chosen.seed is not None:
        judge(chosen.kind, chosen.seed, prints_story=True)
        return 0
    drawn = range(chosen.first, chosen.first + chosen.seeds)
    seeds = [seed for seed in drawn if chosen.only in str(draw_kind(chosen.kind, seed))]
    with ProcessPoolExecutor(chosen.jobs) as pool:
        results = dict(zip(map(str, seeds), pool.map(partial(judge, chosen.kind), seeds), strict=True))
    print(summary(results))
    if chosen.save:
        chosen.save.write_text(json.dumps(results))
    return 0
