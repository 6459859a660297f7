"""Words the output of `canary incidents`."""

from collections.abc import Collection

from canary.events import HeartbeatId, Incident
from canary.outputs.briefing import briefing
from canary.outputs.functions import shown_state
from canary.outputs.text import DAY_S, EXAMPLES_MAX, incident_label, statistics_lines, trace_text


def incident_text(
    incident: Incident,
    view: str,
    command: str = "canary trace",
    collected: Collection[HeartbeatId] | None = None,
    details: bool = False,
) -> str:
    """Describe an incident in several lines: its id and state, its briefing, and an example.

    An example has the URL of its trace or, if there is none, the command that shows the trace.

    Args:
        view: the URL of the page that shows a trace, with `{trace_id}` in place of the id; empty if there is
            none.
        command: the beginning of the command that shows a trace. The id of the heartbeat is appended.
        collected: the heartbeats whose traces can be opened at `view`; None means all.
        details: whether to add the statistics and more examples.
    """
    brief = briefing(incident, shown_s=DAY_S)
    lines = brief.lines
    if details:
        lines += [f"Kind: {incident_label(incident)}", *statistics_lines(incident)]
    for example in incident.examples[: EXAMPLES_MAX if details else 1]:
        has_page = collected is None or example in collected
        lines.append(trace_text(example, view if has_page else "", command))
    word = "closed" if incident.unobserved else "resolved"
    if incident.resolved_wall is None:
        word = shown_state([incident])
    return "\n  ".join([f"{incident.id}  {word.upper()}  {brief.headline}", *lines])
