"""Reads what a report shows about probes beside their sums.

That is failed ones as examples, and the functions that were not well.
"""

from collections import defaultdict
from collections.abc import Sequence

from msgspec import Struct

from canary.events import Availability, Incident, Probed
from canary.journal.group import JournalRecords
from canary.journal.sums.probes import probe_sums_between
from canary.journal.sums.reading import followers
from canary.journal.sums.weighing import TimeShare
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
    share: float | None = None
    """The availability, weighted by time."""


def example_probes(
    journal: JournalRecords, incident: Incident, counted: TimeSpan
) -> tuple[ExampleProbe, ...]:
    """Return the examples of a function's incident or, if they are pruned, its last failed probes."""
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
    """Return the functions of which a probe failed in a period, the worst first.

    Those that were mostly not judged follow.
    """
    totals = defaultdict[tuple[str, str], TimeShare](TimeShare)
    for probe_sum in probe_sums_between(journal, span.begin_wall, span.end_wall):
        totals[probe_sum.key.shard, probe_sum.key.function].add(probe_sum)
    failed, unjudged = [], []
    for (shard, function), over_time in sorted(totals.items()):
        deliveries = over_time.deliveries
        if deliveries.failed:
            failed.append(FunctionFigures(shard, function, deliveries, over_time.share(span.end_wall)))
        elif deliveries.unwatched_share > UNWATCHED_MAX:
            unjudged.append(FunctionFigures(shard, function, deliveries, deliveries.share))
    failed.sort(key=lambda figures: figures.share or 0.0)
    return (*failed, *unjudged)


def functions_sentence(functions: Sequence[FunctionFigures]) -> str:
    """Return a sentence with the first functions that failed, and one with those that were not measured.

    Each begins with a space.
    """
    failed = few_names_text(figures.function for figures in functions if figures.deliveries.failed)
    unjudged = few_names_text(figures.function for figures in functions if not figures.deliveries.failed)
    sentences = {"Probes failed": failed, "Not measured": unjudged}
    return "".join(f" {words}: {names}." for words, names in sentences.items() if names)
