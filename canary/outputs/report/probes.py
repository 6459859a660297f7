"""Reads what a report shows about probes beside their sums: failed ones as examples, and the functions that were not well."""

from collections import defaultdict
from collections.abc import Sequence

from msgspec import Struct

from canary.events import Availability, Incident, Probed
from canary.journal.group import JournalRecords
from canary.journal.sums.probes import probe_sums_between
from canary.journal.sums.reading import followers
from canary.outputs.availability import UNWATCHED_MAX
from canary.outputs.functions import few_names_text
from canary.outputs.report.timeline import TimeSpan
from canary.outputs.text import EXAMPLES_MAX
from canary.outputs.traces.collected import collected_round_url

SEARCHED_MAX = 100
"""Failed probes of a function among which those of an incident's shards are searched."""


class ExampleProbe(Struct, frozen=True):
    """A probe that failed, with its steps."""

    probed: Probed
    url: str
    """The page that shows the trace of its round; empty if unknown."""


class FunctionFigures(Struct, frozen=True):
    """The results of the probes of one function on one shard."""

    shard: str
    function: str
    deliveries: Availability


def example_probes(
    journal: JournalRecords, incident: Incident, counted: TimeSpan
) -> tuple[ExampleProbe, ...]:
    """Return the examples of a function's incident or, if the journal no longer has them, its last failed probes."""
    probes = []
    for name in incident.examples:
        probes += [row.probed for row in journal.round(name) if row.probed.id == name]
    if not probes:
        probes = _failed_probes(journal, incident, counted)
    return tuple(_example(journal, probed) for probed in probes[:EXAMPLES_MAX])


def _failed_probes(journal: JournalRecords, incident: Incident, counted: TimeSpan) -> list[Probed]:
    probes = []
    for follower in followers(journal):
        rows = follower.failed_probes(counted.begin_wall, counted.end_wall, SEARCHED_MAX, incident.function)
        probes += [row.probed for row in rows if row.probed.shard in incident.shards]
    return probes


def _example(journal: JournalRecords, probed: Probed) -> ExampleProbe:
    url = collected_round_url(journal, probed.id)
    is_web_address = url.startswith(("http://", "https://"))  # the journal may hold any text
    return ExampleProbe(probed, url if is_web_address else "")


def function_figures(journal: JournalRecords, span: TimeSpan) -> tuple[FunctionFigures, ...]:
    """Return the functions of which a probe failed in a period, the worst first, and then those that were mostly not judged."""
    totals = defaultdict[tuple[str, str], Availability](Availability)
    for probe_sum in probe_sums_between(journal, span.begin_wall, span.end_wall):
        totals[probe_sum.key.shard, probe_sum.key.function] += probe_sum.deliveries
    failed, unjudged = [], []
    for (shard, function), deliveries in sorted(totals.items()):
        if deliveries.failed:
            failed.append(FunctionFigures(shard, function, deliveries))
        elif deliveries.unwatched_share > UNWATCHED_MAX:
            unjudged.append(FunctionFigures(shard, function, deliveries))
    failed.sort(key=lambda figures: figures.deliveries.share or 0.0)
    return (*failed, *unjudged)


def functions_sentence(functions: Sequence[FunctionFigures]) -> str:
    """Return a sentence, after a space, that names the first of these functions. Empty if there is none."""
    names = few_names_text(figures.function for figures in functions)
    return f" Probes failed or were not judged: {names}." if names else ""
