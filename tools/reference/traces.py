"""The page of the traces, from the definitions of spans and attributes."""

from canary.outputs.traces.spans import ATTEMPT_SPANS, ATTRIBUTES, EXAMPLE, ROUND_SPANS, SPANS, Attribute
from tools.reference.text import MADE, table

TRACES = """\
# Spans

<!-- {made} from canary/outputs/traces/spans.py -->

The names in [canary's traces](../howto/traces.md) follow OpenTelemetry's conventions for
messaging where these apply. The id of a heartbeat's trace is derived from the heartbeat's id.

{spans}

A span has the status `error` if the chat failed at that step. A `receive` or an `audit` that only suffers
from a failed `send` has none, and keeps `canary.failed=true`.
A refused `send`, and a `receive` whose client was not connected, are errors although the chat may not be at
fault. They have `error.type=_OTHER` and `canary.failed=false`.

Take a latency from `canary.latency_s`, because the last `receive` of a slow heartbeat can be slightly longer.

## Traces with several results

A result can change after its export, and another region's agent can add a failure. The trace then gets a
further span, such as `heartbeat (lost)` or `round (rejected)`, with the new spans below it. It may be a
second root. Read that span for the final result.

## Resource

Add your own attributes with `OTEL_RESOURCE_ATTRIBUTES`.

{resource}

## Attributes

*Heartbeats*, *probes* and *attempts* stand for all spans of a `heartbeat`, a `round` and a `connect`.

{attributes}
"""

GROUPS = {"heartbeats": SPANS, "probes": ROUND_SPANS, "attempts": ATTEMPT_SPANS}


def traces() -> str:
    spans = [
        (
            f"`{form.name}`",
            form.kind.name.lower(),
            form.service,
            form.parent,
            f"{form.begins}; {form.ends}",
            form.meaning,
        )
        for form in (*SPANS, *ROUND_SPANS, *ATTEMPT_SPANS, EXAMPLE)
    ]
    known = ATTRIBUTES.values()
    return TRACES.format(
        made=MADE,
        spans=table(("span", "kind", "service", "below", "begins; ends", "means"), spans),
        resource=table(
            ("attribute", "type", "means"),
            [(f"`{one.name}`", one.type, one.meaning) for one in known if not one.on],
        ),
        attributes=table(
            ("attribute", "type", "on", "means"),
            [(f"`{one.name}`", one.type, _spans_text(one), one.meaning) for one in known if one.on],
        ),
    )


def _spans_text(attribute: Attribute) -> str:
    """Return the spans that have an attribute. A whole group of them has one name."""
    rest, names = list(attribute.on), []
    for name, group in GROUPS.items():
        if set(group) <= set(rest):
            rest = [form for form in rest if form not in group]
            names.append(name)
    return ", ".join([*names, *(f"`{form.name}`" for form in rest)])
