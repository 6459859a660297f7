"""Play rollouts on a real Kubernetes node, and print canary's alerts and a table of figures.

Exits with 1 if any play misses anything. Each has a folder in build/kubernetes, with its journal.
"""

import sys
from argparse import ArgumentParser

from tests.kubernetes.node import node_running, obstacle
from tests.kubernetes.outcomes import RESULTS, Outcome, Play, story_of, table
from tests.kubernetes.plays import AT_ONCE, PLAYS, play_all


def main() -> int:
    names = ", ".join(sorted(play.name for play in PLAYS))
    parser = ArgumentParser("python -m tests.kubernetes", description=__doc__, epilog=f"Plays: {names}")
    parser.add_argument("--jobs", type=int, choices=range(1, 21), default=AT_ONCE, metavar="N")
    parser.add_argument("parts", nargs="*", metavar="PART", help="only plays whose name has one of these")
    chosen = parser.parse_args()
    for part in chosen.parts:
        if not any(part in play.name for play in PLAYS):
            parser.error(f"no play has `{part}` in its name; there are {names}")
    if reason := obstacle():
        parser.error(f"the node cannot run: {reason}")
    plays = [play for play in PLAYS if any(part in play.name for part in chosen.parts or [""])]
    outcomes: dict[Play, Outcome] = {}
    with node_running() as node:
        for play, outcome in play_all(node, plays, chosen.jobs):
            outcomes[play] = outcome
            story = story_of(play).read_text() if story_of(play).exists() else ""
            print(f"== {play.name}\n{story}{table({play: outcome})}\n", flush=True)
    (RESULTS / "table.txt").write_text(f"{table(outcomes)}\n")
    print(table(outcomes))
    return 1 if any(outcome.misses for outcome in outcomes.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
