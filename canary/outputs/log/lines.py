"""Writes events as lines: JSON for programs, a readable log for people.

Each JSON line is an object. `event` is the name of the event (`canary.events.EVENT_NAMES`: sent, skipped,
acked, refused, unanswered, attached, detached, alive, received, looked, tried, stalled, delayed, resumed,
outcome, trial, audit_due, settled, closed, alarm, renewal_due, tolerated, measured, probe_fact, probed,
probes_due, incident, blind, maintenance, clock). `wall` is its Unix time. The other fields are those of the
class in `canary/events/`, with enums as their values. The other times (`at`, `due_at`, `onset_at` ...) are on
the agent's monotonic clock: add `wall - at` for Unix time. In a `probe_fact`, `of` is the name of its `fact`.

The readable log has a line for each entry of `entries.py`.
"""

from collections.abc import AsyncIterable, Callable

from canary.events import EVENT_NAMES, Event, ProbeFact
from canary.outputs.log.entries import LogBuilder, LogEntry
from canary.outputs.text import clock_text, json_text
from canary.supervision import isolated

LOG_PART = "log"
"""The name under which a bug in a log is reported. Such a bug costs only the lines of one event."""


async def run_lines(
    events: AsyncIterable[Event],
    write: Callable[[str], object],
    as_json: bool,
    wall_offset_s: float,
    trace_view: str = "",
    trace_command: str = "",
) -> None:
    """Write events to a log until `events` ends: all of them as JSON, or the important ones as readable text.

    Args:
        write: is called with one line at a time, including its line end. It must not block for long. Its
            OSError propagates.
        wall_offset_s: Unix time minus the agent's monotonic time.
        trace_view: URL of the page that shows a trace, with `{trace_id}` in place of the id.
        trace_command: command that shows a trace if `trace_view` is empty. The id of a heartbeat follows it.
    """
    if as_json:
        async for event in events:
            try:
                write(json_line(event, wall_offset_s))
            except Exception as error:  # noqa: BLE001 - recorded or raised again
                _record_bug(error)
    else:
        await write_log(events, LogBuilder(wall_offset_s, trace_view, trace_command), write)


def plain_line(told: LogEntry) -> str:
    """Return a log entry as one line with its line end, such as `11:28:03 UTC  PAGE      us-east: ...`."""
    return f"{clock_text(told.wall)}  {told.mark.upper():<8}  {told.text}\n"


async def write_log(
    events: AsyncIterable[Event],
    log: LogBuilder,
    write: Callable[[str], object],
    text_of: Callable[[LogEntry], str] = plain_line,
) -> None:
    """Write events to a log as readable text until `events` ends. `write` gets one entry at a time."""
    async for event in events:
        try:
            for entry in log.observe(event):
                write(text_of(entry))
        except Exception as error:  # noqa: BLE001 - recorded or raised again
            _record_bug(error)
    with isolated(LOG_PART, fatal=(OSError,)):
        for entry in log.flush():
            write(text_of(entry))


def _record_bug(error: Exception) -> None:
    # A `with` block around each event would cost a third of the log's time, and `try` costs nothing.
    with isolated(LOG_PART, fatal=(OSError,)):
        raise error


def json_line(event: Event, wall_offset_s: float) -> str:
    """Return an event as a line of JSON with its end, such as `{"event":"sent","wall":1607513283.2,...}`.

    `wall_offset_s` is Unix time minus the agent's monotonic time, in seconds. Characters that are not
    printable are escaped.
    """
    record = {"event": EVENT_NAMES[type(event)], "wall": round(event.at + wall_offset_s, 6)}
    if type(event) is ProbeFact:
        record["of"] = type(event.fact).__name__.lower()
    # The two objects are joined as text, which is faster than converting the event to a dictionary.
    head = json_text(record).removesuffix("}")
    fields = json_text(event).removeprefix("{")
    return f"{head},{fields}\n"
