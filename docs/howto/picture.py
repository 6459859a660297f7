#!/usr/bin/env python3
"""Draws a trace of Jaeger's query API in a terminal.

Use: `curl -s JAEGER/api/traces/ID | python3 picture.py`.
One line for each span, below the one that it belongs to: service, span, how long it took, what came of it.
Only Python.
"""

import json
import sys

TELLING = ("canary.verdict", "canary.answer", "canary.found", "canary.route.receiver.node", "chat.build")
"""The tags that say what came of it, and where."""


def draw(trace: dict, parent: str | None = None, depth: int = 0) -> None:
    spans = trace["spans"]
    known = {span["spanID"] for span in spans}
    below = [span for span in spans if parent_of(span, known) == parent]
    for span in sorted(below, key=lambda span: (span["startTime"], span["duration"])):
        tags = {tag["key"]: tag["value"] for tag in span["tags"]}
        name = "  " * depth + span["operationName"]
        told = " ".join(str(tags[key]).lower() for key in TELLING if key in tags)
        service = trace["processes"][span["processID"]]["serviceName"]
        sys.stdout.write(f"{service:18}{name:26}{span['duration'] / 1000:8.0f} ms  {told}\n")
        draw(trace, span["spanID"], depth + 1)


def parent_of(span: dict, known: set[str]) -> str | None:
    """None for the root, and for what hangs below a span that never came."""
    parents = [one["spanID"] for one in span["references"] if one["refType"] == "CHILD_OF"]
    return parents[0] if parents and parents[0] in known else None


if __name__ == "__main__":
    for trace in json.load(sys.stdin)["data"]:
        draw(trace)
