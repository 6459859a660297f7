"""What `canary rehearse SCENARIO` and `canary demo` print while they play."""

import time
from collections import deque
from pathlib import Path

from canary.agent import View
from canary.cli.console import can_redraw, say, write
from canary.cli.view import view_of
from canary.journal import follow
from canary.outputs.log.entries import LogEntry
from canary.outputs.log.short_lines import short_lines
from canary.outputs.text import one_line, printable
from canary.outputs.traces.collected import has_collector
from canary.plan import Plan

STEPS_SHOWN = 40
"""The latest steps that the live screen can show."""


class Steps:
    """Shows what is done to the chat: on the live screen, which must get `on_screen`, or else as lines."""

    def __init__(self, has_screen: bool) -> None:
        self.on_screen: deque[LogEntry] = deque(maxlen=STEPS_SHOWN)
        self._has_screen = has_screen

    def show(self, mark: str, text: str) -> None:
        entry = LogEntry(time.time(), mark, one_line(text), tuple(printable(text).splitlines()))
        if self._has_screen:  # it would cover a line that is printed beside it
            self.on_screen.append(entry)
        else:
            write(short_lines(entry))


class StepDisplay(Steps):
    """Shows the steps of a rehearsal: on the live screen of a terminal, or else as lines among the alerts.

    With `is_verbose`, the lines also have the agent's full log and the waits. There is no live screen of
    several agents.
    """

    def __init__(self, journal: Path, is_verbose: bool, has_one_agent: bool) -> None:
        self._journal, self._is_verbose = journal, is_verbose
        super().__init__(can_redraw() and has_one_agent and not is_verbose)
        self.has_log = self._has_screen or is_verbose
        """True if the agent's own view is shown, which has the incidents.

        Otherwise the alerts stand for it.
        """
        self._export_lines: list[str] = []

    def views(self, plan: Plan, offset_s: float) -> list[View]:
        if not self.has_log:
            return []
        return [view_of(plan, offset_s, False, self._journal, self.on_screen, self._is_verbose)]

    def show_step(self, text: str) -> None:
        self.show("rehearse", text)

    def note_export(self, line: str) -> None:
        """Take a line of the trace exporter.

        The example configuration names a collector that few users run.
        """
        if self._is_verbose:
            say(line)
        else:
            self._export_lines.append(line)

    def finish(self) -> None:
        """Print what the exporter has reported, or one line in its place if there is no collector."""
        if not self._export_lines:
            return
        with follow(self._journal) as journal:
            if has_collector(journal):
                say("\n".join(self._export_lines))
            else:
                say(
                    "No collector took the traces. `canary trace` reads them from that journal, "
                    "and `canary trace --send URL` exports them."
                )
