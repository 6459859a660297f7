"""Chooses and tries the collector of traces for `canary init`."""

import os
import sys

from canary.cli.console import exit_with, say
from canary.cli.questions import ask_text
from canary.config.table import is_url
from canary.outputs.otlp.settings import protocol_at

QUESTION = "Address of your OpenTelemetry collector or Jaeger, such as http://127.0.0.1:4318 (Enter for none)"


def require_collector(url: str, offline: bool) -> None:
    """Exit unless `url` is a URL and, unless `offline`, a collector answers there."""
    if problem := _problem(url, offline):
        exit_with(f"--otlp: {problem}; no configuration was written")


def ask_for_collector(offline: bool) -> str:
    """Return the address of a collector that works, or an empty string.

    Asks only on a terminal, and if the environment names none.
    """
    if not sys.stdin.isatty() or os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"):
        return ""
    while True:
        url = ask_text(QUESTION, "")
        if not url or not (problem := _problem(url, offline)):
            return url
        say(problem)


def _problem(url: str, offline: bool) -> str:
    if not is_url(url):
        return "this is not a URL; write it like http://127.0.0.1:4318"
    if offline:
        return ""
    from canary.outputs.traces.exporter import open_collector  # the OpenTelemetry SDK loads slowly

    collector = open_collector(url, protocol_at(url))
    if not collector.take(()):
        remedy = "start it, correct the address, or put its key into OTEL_EXPORTER_OTLP_HEADERS"
        return f"{collector.url} does not accept traces ({collector.reason}); {remedy}"
    say(f"{collector.url} accepts traces.")
    return ""
