"""Adds to failed spans the incident that they belong to, and the node and the build that it blames.

An export never waits for an incident. So a span that is exported before the page has none of these.
`examples.py` adds them to the examples of an alert.
"""

from collections.abc import Iterable, Sequence
from functools import cached_property
from math import inf
from typing import NamedTuple

from opentelemetry.sdk.trace import ReadableSpan

from canary.events import UNACCEPTED, UNKNOWN, Incident, IncidentId, Kind
from canary.functions import TEXT
from canary.journal import Follower
from canary.judge.examples import OPERATIONS
from canary.outputs.blame import Blame, blame_of
from canary.outputs.otlp.sdk import with_attributes
from canary.outputs.traces import spans
from canary.outputs.traces.spans import Attributes

MARGIN_S = 2.0
"""Onset and end of a failure are estimates."""

RELATED_KINDS = (
    {Kind.UNDELIVERED, Kind.LATE, Kind.LOST, Kind.UNREPLAYED, Kind.STALE},
    UNACCEPTED,
)
"""One fault gives its tests any kind of a group, depending on the lookups and on the time of an answer."""

ENDS = (
    (spans.ROUTE_SENDER_NODE, spans.ROUTE_SENDER_BUILD),
    (spans.ROUTE_RECEIVER_NODE, spans.ROUTE_RECEIVER_BUILD),
    (spans.NODE, spans.BUILD),
)


class _FailedTest(NamedTuple):
    shard: str
    function: str
    kinds: set[Kind]
    builds: dict[str, str]
    """By the name of each node that it has passed, the sender's first."""
    begin_wall: float
    end_wall: float


class BlamedEnd(NamedTuple):
    """The end of a failed test that an incident blames."""

    node: str
    build: str
    wall: float
    attributes: Attributes


class _Owner:
    """One function of an incident."""

    def __init__(self, incident_id: IncidentId, part: Incident) -> None:
        self._id, self._part = incident_id, part

    @cached_property
    def _blame(self) -> Blame:
        return blame_of(self._part)

    def owns(self, test: _FailedTest) -> bool:
        part = self._part
        if test.shard not in part.shards or test.function != part.function:
            return False
        begin_wall, end_wall = part.onset_wall - MARGIN_S, (part.ended_wall or inf) + MARGIN_S
        if test.end_wall < begin_wall or test.begin_wall > end_wall:
            return False
        kinds = part.kinds.union(*(group for group in RELATED_KINDS if group & part.kinds))
        is_elsewhere = self._blame.nodes and test.builds.keys() - {UNKNOWN} and not self.blamed(test)
        return bool(kinds & test.kinds or part.users) and not is_elsewhere

    def closeness(self, test: _FailedTest) -> tuple[bool, bool]:
        return bool(self.blamed(test)), bool(self._part.kinds & test.kinds)

    def attributes(self, test: _FailedTest) -> Attributes:
        end = self.blamed(test)
        return {spans.INCIDENT: self._id, **(end.attributes if end else {})}

    def blamed(self, test: _FailedTest) -> BlamedEnd | None:
        for node, build in test.builds.items():
            blamed: Attributes = {spans.BLAMED_NODE: node} if node in self._blame.nodes else {}
            if build in self._blame.builds and (blamed or not self._blame.nodes):
                blamed[spans.BLAMED_BUILD] = build
            if blamed:
                return BlamedEnd(node, build, test.end_wall, blamed)
        return None


def blame_in(trace: Sequence[ReadableSpan], incident: Incident) -> BlamedEnd | None:
    """Return what an incident blames on the path of a trace's failed spans, or None."""
    owners = [_Owner(incident.id, incident.only(part)) for part in incident.by_function]
    for span in reversed(trace):
        if (span.attributes or {}).get(spans.FAILED_AT_ALL):
            test = _failed_test(span, trace[0])
            for owner in owners:
                if owner.owns(test) and (end := owner.blamed(test)):
                    return end
    return None


class Owners:
    """The incidents of a journal that had not ended at `since_wall`. They are read when first needed."""

    def __init__(self, journal: Follower, since_wall: float = 0.0) -> None:
        self._journal, self._since_wall = journal, since_wall

    @cached_property
    def _owners(self) -> list[_Owner]:
        incidents = self._journal.incidents(since_wall=self._since_wall)
        failures = [incident for incident in incidents if not incident.is_about_setup]
        return [_Owner(one.id, one.only(part)) for one in failures for part in one.by_function]

    def marked(self, trace: Sequence[ReadableSpan]) -> list[ReadableSpan]:
        """Return the spans of one trace with the attributes. A parent must precede its children."""
        added: dict[int, Attributes] = {}
        """By span id. A failed span with failed children sums them up, and has the first one's incident."""
        for span in reversed(trace):
            if not (span.attributes or {}).get(spans.FAILED_AT_ALL):
                continue
            own = added.get(span.context.span_id) or self._attributes(_failed_test(span, trace[0]))
            added[span.context.span_id] = own
            if own and span.parent:
                added[span.parent.span_id] = own
        return [with_attributes(span, added.get(span.context.span_id)) for span in trace]

    def _attributes(self, test: _FailedTest) -> Attributes:
        owners = [owner for owner in self._owners if owner.owns(test)]
        return max(owners, key=lambda owner: owner.closeness(test)).attributes(test) if owners else {}


def _failed_test(span: ReadableSpan, root: ReadableSpan) -> _FailedTest:
    values = {name: str(value) for name, value in (span.attributes or {}).items()}
    return _FailedTest(
        shard=str(span.resource.attributes[spans.SHARD]),
        function=values.get(spans.FUNCTION, TEXT),
        kinds={Kind(values[spans.KIND])} if spans.KIND in values else set(_kinds_of_attempt(root.name)),
        builds={values[node]: values.get(build, UNKNOWN) for node, build in ENDS if node in values},
        begin_wall=(root.start_time or 0) / 1e9,
        end_wall=(span.end_time or 0) / 1e9,
    )


def _kinds_of_attempt(operation: str) -> Iterable[Kind]:
    return (kind for kind, shown_by in OPERATIONS.items() if any(one.value == operation for one in shown_by))
