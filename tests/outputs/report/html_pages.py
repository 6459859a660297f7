"""Reports with hostile text, and a reader of HTML."""

import re
from html.parser import HTMLParser
from pathlib import Path

from msgspec.structs import replace

from canary.events import CanaryName, Change, Detached, End, Event, Skipped, Stalled, Verdict
from canary.outputs.report.report import Report
from tests.outputs.records import (
    FAR,
    NEAR,
    closed,
    heartbeat,
    incident,
    incident_changed,
    settled,
)
from tests.outputs.report.outages import attached, outage_report

HOSTILE = """</style></title><script>alert(1)</script><img src=x onerror="alert(2)">' onmouseover='alert(3)"""


class Elements(HTMLParser):
    """Collects every start tag of a page with its attributes. Fails if a tag is not closed."""

    VOID = frozenset({"meta", "link", "col"})

    def __init__(self, page: str) -> None:
        super().__init__()
        self.found: list[tuple[str, dict[str, str | None]]] = []
        self._open: list[str] = []
        self.feed(page)
        assert not self._open

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.found.append((tag, dict(attributes)))
        if tag not in self.VOID:
            self._open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self._open.pop() == tag

    def handle_startendtag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.found.append((tag, dict(attributes)))


def words_of(page: str) -> str:
    """Return the visible text in one line."""
    body = page[page.index("<body>") :]
    return re.sub(r"\s+", " ", re.sub(r"<[^>]*>", " ", body))


def hostile(place: Path) -> Report:
    """Return an incident in which every text from outside is an attack."""
    of = heartbeat(120, 120.0)
    far = settled(of, FAR, Verdict.UNDELIVERED, None)
    end = End(HOSTILE, HOSTILE, HOSTILE)
    bad = closed(
        of, settled(of), replace(far, reason=HOSTILE, labels=replace(far.labels, sender=end, receiver=end))
    )
    told = incident(True)
    scope = replace(
        told.scope,
        rules=tuple(replace(rule, conjunctions=((("sender.build", HOSTILE),),)) for rule in told.scope.rules),
    )
    bad_incident = replace(
        told, scope=scope, earlier=(scope,), reason=HOSTILE, shards=(HOSTILE,), examples=(of.id,)
    )
    events: list[Event] = [
        attached(CanaryName(HOSTILE), 101.0, HOSTILE, HOSTILE),
        Detached(CanaryName(HOSTILE), 110.0, HOSTILE),
        Skipped(NEAR, 1, 1.0, 112.0, HOSTILE),
        Stalled(115.0, 1.0, HOSTILE),
        replace(incident_changed(Change.OPENED, 104.0), incident=bad_incident, reason=HOSTILE),
        replace(bad, answer=HOSTILE, node=HOSTILE, build=HOSTILE),
    ]
    return outage_report(place, *events)
