"""Builds the links from an incident into Jaeger's pages: the search for its failed traces, and *Compare*.

The addresses are those of `SearchTracePage/url.ts` and `TraceDiff/url.ts` in jaeger-ui. This module does not
import OpenTelemetry, because the agent needs it and runs without it.
"""

import json
import re
from typing import NamedTuple
from urllib.parse import quote, urlencode

from canary.events import Incident, trace_id

JAEGER_PATH = "/trace/{trace_id}"
"""SigNoz and Kibana have this path too, so a `[traces] view` also needs a `JAEGER_SIGN`."""

JAEGER_SIGN = re.compile(r"jaeger|:16686/", re.IGNORECASE)
"""Its name or its port. For any other address, the operator ends the view with `#jaeger`."""

MARGIN_S = 30.0
"""The search covers this much before and after the failure, whose times are estimates."""

AHEAD_S = 3 * 86400.0
"""The search of an open incident also covers this much of the future, because an alert is read later."""

RESULTS_MAX = 100


class JaegerLinks(NamedTuple):
    """URLs in Jaeger's pages. One that cannot be built is empty."""

    search: str = ""
    """Lists the failed traces of the incident."""
    compare: str = ""
    """Compares a failed heartbeat with a healthy one of the same sender."""


def service_of(region: str) -> str:
    """Return the `service.name` of the spans of a region's canaries."""
    return f"canary-{region}" if region else "canary"


def jaeger_links(incident: Incident, view: str, fleet: str) -> JaegerLinks:
    """Return the links of an incident, or none if `view`, the key `[traces] view`, is not Jaeger's."""
    address = view.removesuffix("#jaeger")
    if not (address.endswith(JAEGER_PATH) and JAEGER_SIGN.search(view)):
        return JaegerLinks()
    base = address.removesuffix(JAEGER_PATH)
    search = f"{base}/search?{_query(incident, fleet)}" if incident.trace_region else ""
    if len(incident.compared) != 2:
        return JaegerLinks(search)
    failed, healthy = map(trace_id, incident.compared)
    # Jaeger draws in red what only the first trace has, which is what the failed one lacks.
    return JaegerLinks(search, f"{base}/trace/{healthy}...{failed}")


def _query(incident: Incident, fleet: str) -> str:
    tags = {"canary.incident": incident.traced_as} if incident.traced_as else {"canary.failed": "true"}
    tags["canary.fleet"] = fleet
    if len(incident.shards) == 1:  # a search cannot name several
        tags["canary.shard"] = incident.shards[0]
    last_wall = max(incident.opened_wall, incident.last_failure_wall or 0.0)
    end_wall = last_wall + (AHEAD_S if incident.resolved_wall is None else MARGIN_S)
    fields = {
        "service": service_of(incident.trace_region),
        "tags": json.dumps(tags, separators=(",", ":")),
        "start": f"{incident.onset_wall - MARGIN_S:.0f}000000",
        "end": f"{end_wall:.0f}000000",
        "lookback": "custom",
        "limit": RESULTS_MAX,
    }
    return urlencode(fields, quote_via=quote, errors="replace")
