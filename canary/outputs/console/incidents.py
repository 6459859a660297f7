"""Words the output of `canary incidents`."""

from collections.abc import Collection

from canary.events import Basis, Doubt, HeartbeatId, Incident, Method
from canary.judge.place.scope import spell
from canary.outputs.briefing import briefing
from canary.outputs.functions import shown_state
from canary.outputs.text import DAY_S, EXAMPLES_MAX, incident_label, one_line, statistics_lines, trace_text

METHOD_WORDS = {
    Method.RATES: "its failure rate stands out",
    Method.COMMON_NODES: "the failed tests have it in common",
}
DOUBT_WORDS = {
    None: "It is certain",
    Doubt.CHANCE: "That does not rule out chance",
    Doubt.ONE_ACCOUNT: "But one test account was in all failed tests, and may be the cause",
}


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
        details: whether to add the statistics, the reasons for its place and state, and more examples.
    """
    brief = briefing(incident, shown_s=DAY_S)
    lines = brief.lines
    if details:
        lines += [f"Kind: {incident_label(incident)}", *statistics_lines(incident), *_reasons(incident)]
    for example in incident.examples[: EXAMPLES_MAX if details else 1]:
        has_page = collected is None or example in collected
        lines.append(trace_text(example, view if has_page else "", command))
    word = "closed" if incident.unobserved else "resolved"
    if incident.resolved_wall is None:
        word = shown_state([incident])
    return "\n  ".join([f"{incident.id}  {word.upper()}  {brief.headline}", *lines])


def _reasons(incident: Incident) -> list[str]:
    """Return why each place is named, and why the incident has ended or is still open."""
    lines = []
    for rule in incident.scope.rules:
        if rule.basis:
            lines.append(f"Why {one_line(spell(rule.conjunctions[0]))}: {_basis_text(rule.basis)}")
    if down := ", ".join(map(one_line, incident.down_nodes)):
        lines.append(f"Why {down}: no test client could keep a connection there.")
    if incident.course_reason:
        state = "it is open" if incident.resolved_wall is None else "it ended"
        lines.append(f"Why {state}: {one_line(incident.course_reason)}.")
    return lines


def _basis_text(basis: Basis) -> str:
    inside, elsewhere = basis.inside, basis.elsewhere
    return (
        f"{METHOD_WORDS[basis.method]}. {inside.missed} of {inside.total} tests failed there, and "
        f"{elsewhere.missed} of {elsewhere.total} elsewhere. A fault of all nodes would look so in at most "
        f"1 of {basis.odds:.0f} cases. {DOUBT_WORDS[basis.doubt]}."
    )
