"""`canary rehearse --all`: shows the progress of the fault catalogue, and at the end its confusion matrix."""

from collections.abc import AsyncIterable, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import trio
from rich.console import Console
from rich.live import Live
from rich.table import Table
from rich.text import Text

from canary.agent import View, wall_offset_s
from canary.cli.console import journal_words, output_console, say
from canary.config import Config
from canary.events import Event, Incident, Kind
from canary.outputs.console.terminal import FittedTable, TextConsole, WrappedText
from canary.outputs.log.lines import run_lines
from canary.rehearsal.catalogue import Catalogue
from canary.rehearsal.confusion import HEALTHY, NOTHING, CatalogueScore, FaultScore, catalogue_score
from canary.rehearsal.play_catalogue import CatalogueRehearsal, Progress, journal_path, play_catalogue
from canary.rehearsal.score import explanations

FRAME_S = 0.5

KIND_LETTERS = 3
"""The least length of a column heading of the confusion matrix."""


async def play_all(
    catalogue: Catalogue, repeat: int, config: Config, seed: int, work: Path, net: int
) -> CatalogueScore:
    """Play each fault of the catalogue `repeat` times on local clusters, and return the score.

    The progress is shown on standard error.
    `work` is an empty directory for the journals and the clusters' logs. The same `seed` gives the same send
    times. Each region of each cluster has a network of its own, from 127.(net+1).0.0/16 on, so concurrent
    calls need different networks. Raises ClusterError if a cluster cannot be started or stops.
    """
    began_at = trio.current_time()
    async with _progress_display(len(catalogue.faults) * repeat) as display:
        rehearsal = CatalogueRehearsal(
            catalogue=catalogue,
            repeat=repeat,
            config=config,
            seed=seed,
            work=work,
            net=net,
            wall_offset_s=wall_offset_s(),
            say=say,
            tell=display.update,
            views=partial(_views, offset_s=wall_offset_s()),
        )
        plays = await play_catalogue(rehearsal)
    return catalogue_score(plays, trio.current_time() - began_at)


def _views(work: Path, offset_s: float) -> list[View]:
    # Writes every event as a line of JSON to `work`/events.jsonl.
    async def write_events(events: AsyncIterable[Event]) -> None:
        with (work / "events.jsonl").open("w", encoding="utf-8") as lines:
            await run_lines(events, lines.write, as_json=True, wall_offset_s=offset_s)

    return [write_events]


# --- while it is played -------------------------------------------------------------------------------------


class _ProgressDisplay:
    """Shows the progress of `canary rehearse --all`.

    That is a live table on a terminal, otherwise a line for each change.
    """

    def __init__(self, plays: int, console: Console, live: Live | None) -> None:
        self._plays = plays
        self._console = console
        self._live = live
        self._running: dict[int, tuple[Progress, float, float]] = {}
        self._over = 0
        self._wrong = 0

    def update(self, progress: Progress) -> None:
        now = trio.current_time()
        began_at = self._running[progress.play][2] if progress.play in self._running else now
        if progress.state == "over":
            self._running.pop(progress.play, None)
            self._over += 1
            self._wrong += not progress.ok
            style = "green" if progress.ok else "red"
            self._console.print(
                _result_text(progress, now - began_at), style=style, highlight=False, soft_wrap=True
            )
        else:
            self._running[progress.play] = progress, now, began_at
            if self._live is None:
                self._console.print(f"{progress.fault.name}: {progress.state}", highlight=False)

    def __rich__(self) -> Table:
        table = Table(
            box=None,
            pad_edge=False,
            title=f"{self._over} of {self._plays} played, {self._wrong} not as expected",
            title_justify="left",
        )
        for heading in ("fault", "state", "seconds"):
            table.add_column(heading, justify="right" if heading == "seconds" else "left")
        for progress, since_at, _ in self._running.values():
            seconds = f"{trio.current_time() - since_at:.0f}"
            table.add_row(progress.fault.name, progress.state, seconds)
        return table


def _result_text(progress: Progress, took_s: float) -> str:
    mark = "as expected    " if progress.ok else "NOT AS EXPECTED"
    return f"{mark} {progress.fault.name}: {_incident_text(progress.said)} ({took_s:.0f} s)"


def _incident_text(incident: Incident | None) -> str:
    if incident is None:
        return NOTHING
    where = explanations(incident.scope)
    return f"{incident.kind.value} at {where[0] if where else 'an unknown place'}"


@asynccontextmanager
async def _progress_display(plays: int) -> AsyncIterator[_ProgressDisplay]:
    console = TextConsole(stderr=True)
    if not console.is_terminal:
        yield _ProgressDisplay(plays, console, None)
        return
    with Live(console=console, auto_refresh=False, transient=True) as live:
        display = _ProgressDisplay(plays, console, live)
        live.update(display)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_refresh, live)
            yield display
            nursery.cancel_scope.cancel()


async def _refresh(live: Live) -> None:
    """Redraw the table twice a second, until cancelled."""
    # A task does this, because a thread of rich would take CPU time from the running fleets.
    while True:
        live.refresh()
        await trio.sleep(FRAME_S)


# --- at the end ---------------------------------------------------------------------------------------------


def print_faults(catalogue: Catalogue) -> None:
    """Print the faults that a rehearsal can inject.

    They are printed as a table on a terminal, otherwise with all details in Markdown.
    """
    console = output_console()
    if not console.is_terminal:
        print(catalogue.page(), end="")
        return
    table = Table(box=None, pad_edge=False, header_style="dim")
    for heading in ("fault", "reported as", "description"):
        table.add_column(heading, no_wrap=heading != "description")
    for fault in catalogue.faults:
        table.add_row(fault.name, fault.kind or NOTHING, fault.title)
    console.print(table)


def print_catalogue_score(score: CatalogueScore, work: Path) -> None:
    """Print the confusion matrix, and for each fault what the agent reported and after how many seconds.

    The last line is a command that lists the incidents of a journal in `work`.
    """
    console = output_console()
    console.print(FittedTable(_plays_table(score.plays)))
    console.print()
    console.print(_matrix_table(score))
    plural = "" if len(score.plays) == 1 else "s"
    console.print(
        f"\n{len(score.plays)} fault{plural} played in {score.took_s:.0f} s; "
        f"{score.healthy_s:.0f} s without an active fault; {score.false_pages} false pages"
    )
    print_result(console, score.failures, _journal(score.plays, work), score.inconclusive)


def print_result(
    console: Console,
    failures: Sequence[str],
    journal: Path,
    inconclusive: str = "",
    others: Sequence[Path] = (),
) -> None:
    """Print the result of `canary rehearse`: each text in `failures`, or a success message if there is none.

    In both cases, the last line is a command that lists the incidents in the journal files `journal` and
    `others`. `inconclusive` is empty, or a reason why the failures may not be canary's fault, for example
    that this machine was too busy.
    """
    mark, style = ("not measured", "yellow") if inconclusive else ("NOT AS EXPECTED", "red")
    for failure in failures:
        console.print(WrappedText(f"{mark}  {failure}", style), soft_wrap=True)
    if inconclusive:
        text = f"INCONCLUSIVE  {inconclusive}. Play it again when less runs here."
        console.print(WrappedText(text, "yellow"), soft_wrap=True)
    if not failures:
        console.print("Everything was reported as expected.", style="green")
    console.print(f"See the incidents: canary incidents{journal_words(journal, *others)}", soft_wrap=True)


def _journal(plays: Sequence[FaultScore], work: Path) -> Path:
    # The journal of the first play that was not as expected, or of the first play if all were.
    number = next((number for number, play in enumerate(plays) if not play.ok), 0)
    return journal_path(work, number, plays[number].fault)


def _plays_table(plays: Sequence[FaultScore]) -> Table:
    table = Table(box=None, pad_edge=False)
    table.add_column("fault", no_wrap=True)
    table.add_column("reported as", no_wrap=True)
    table.add_column("scope", overflow="fold")
    for heading in ("PAGE after s", "limit s", "resolved after s"):
        table.add_column(heading, justify="right")
    for play in plays:
        table.add_row(
            play.fault,
            play.said,
            play.scope_said[0] if play.scope_said else "",
            *(
                _seconds(value)
                for value in (play.flagged_after_s, play.flagged_within_s, play.resolved_after_s)
            ),
            style="" if play.ok else "red",
        )
    return table


def _seconds(value: float | None) -> str:
    return "" if value is None else f"{value:.1f}"


def _matrix_table(score: CatalogueScore) -> Table:
    # Rows are the injected faults, and columns are the reported failures.
    columns = [*(kind.value for kind in Kind), NOTHING]
    table = Table(box=None, pad_edge=False, padding=(0, 1, 0, 0))
    table.add_column("fault \\ reported")
    for column in columns:
        table.add_column(_heading(column, columns), justify="right")
    for row, cells in score.matrix.items():
        correct = NOTHING if row == HEALTHY else row
        table.add_row(row, *(_cell(cells.get(column, 0), column == correct) for column in columns))
    return table


def _heading(column: str, columns: list[str]) -> str:
    # The shortest beginning that no other column has.
    beginnings = (column[:length] for length in range(KIND_LETTERS, len(column)))
    return next((one for one in beginnings if sum(other.startswith(one) for other in columns) == 1), column)


def _cell(count: int, is_correct: bool) -> str | Text:
    if not count:
        return "."
    return Text(str(count), style="green" if is_correct else "red")
