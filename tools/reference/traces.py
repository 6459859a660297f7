"""The page of the traces, from the definitions of spans and attributes."""

from canary.outputs.traces.builder import TOGETHER_SHARE
from canary.outputs.traces.rows import ROOT_WAIT_S
from canary.outputs.traces.spans import ATTEMPT_SPANS, ATTRIBUTES, ROUND_SPANS, SPANS, Attribute
from tools.reference.text import MADE, Row, table

TRACES = """\
# Traces

<!-- {made} from canary/outputs/traces/spans.py -->

Canary makes an OpenTelemetry trace of each heartbeat, of each round of tests of the chat's functions, and of
attempts to connect. [Find the cause in a trace](../howto/from-page-to-cause.md) shows how to use them.

The names of spans and attributes follow OpenTelemetry's [conventions for
messaging](https://opentelemetry.io/docs/specs/semconv/messaging/messaging-spans/) where these apply.
Canary's own attributes begin with `canary.`. The id of a heartbeat's trace is derived from the
heartbeat's id.

## Which traces are exported

| trace | is exported |
| --- | --- |
| a heartbeat that failed | always, before all others, and by [every agent](regions.md#complete-traces) |
| a slow heartbeat, and the healthy one with which an alert compares a failure | always |
| further heartbeats of a route that the same pause of the chat has held up | as successes |
| a round of tests of functions, of which one failed | always, with all its tests |
| a failed attempt to connect | at most 10 a minute for a shard; the same error at a node once a minute |
| anything that succeeded | a sample, whose share is `[traces] successes` |
| an attempt to connect that only serves the tests of functions | never |

Canary exports every failed heartbeat, but only a sample of the successful ones. So the error rate in Jaeger's
*Monitor* tab is too high. Take rates from [the metrics](metrics.md) instead.

If clients cannot connect, there may be no failed heartbeat to show. The alert then links to the traces of
failed attempts to connect.

While the trace collector is down, traces wait in the agent's journal, also over a restart. They are lost only
if they become older than `[journal] keep`, or if the journal is full.

Besides the table [`[traces]`](configuration.md#traces), canary reads OpenTelemetry's usual variables:

| variable | sets |
| --- | --- |
| `OTEL_EXPORTER_OTLP_ENDPOINT` | the collector for both traces and metrics |
| `OTEL_TRACES_EXPORTER=none`, `OTEL_METRICS_EXPORTER=none` | no such export, unless the file has `endpoint` |
| `OTEL_EXPORTER_OTLP_HEADERS` | headers, such as a token. Canary never shows them |
| `OTEL_EXPORTER_OTLP_CERTIFICATE` | the certificate authority to trust |
| `OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE`, `OTEL_EXPORTER_OTLP_CLIENT_KEY` | a client certificate |
| `OTEL_EXPORTER_OTLP_TIMEOUT`, `OTEL_EXPORTER_OTLP_COMPRESSION` | the timeout and compression of an export |
| `OTEL_TRACES_EXPORTER`, `OTEL_METRICS_EXPORTER` | `none`: no export, unless `endpoint` is set |

## Spans

Canary's own spans belong to a service that is named after the agent's region, such as `canary-eu`. Their
times are measured by the agent, and not by the chat's servers.

{spans}

A span has the status `error` if the chat failed at that step, and the status text gives the reason.
If canary searched the history several times for a missing message, only the last search has the error.

Two kinds of span are marked as errors although the chat may not be at fault: a `send` that was refused, and a
`receive` whose test client was not connected. You can recognise them by the attributes `error.type=_OTHER`
and `canary.failed=false`.

## Spans of the servers

So that your servers can add their spans to a trace, canary sends the headers `traceparent` and `tracestate:
canary=true` with its traced HTTP calls and websocket handshakes. It sends them only to the chat's host, and
not to others such as a CDN.

Canary may look for several heartbeats with one request for the chat's history. Your server's spans for that
request then appear only in the trace of the first of these heartbeats.

| chat | what joins the trace | source |
| --- | --- | --- |
| your own, over HTTP | login, handshake, send and history, if your web framework is instrumented | |
| your own, over frames | what continues `{{traceparent}}` from a frame | [the keys](custom.md) |
| Synapse | nothing: it takes a context only from its workers and from listed homeservers. Search its logs for `messaging.message.id`, the id of the event | the callers of `span_context_from_request` |
| Centrifugo | nothing: it traces its server API, and not the websockets that canary uses | `internal/app/mux.go` of 6.9.1 |
| ejabberd, Prosody | nothing. `messaging.message.id` is the id of the stanza | Debian's packages of both contain neither `traceparent` nor `opentelemetry` |
| hosted Stream | nothing that reaches your collector | |

A proxy that supports OpenTelemetry adds its spans to canary's traces, whichever chat is behind it.

Some servers record one span for a whole websocket connection. Their work on heartbeats then appears in
canary's trace of opening that connection (`connect`), and is missing from the traces of the heartbeats.

If your server records a span when it delivers a message to a client, it can put that span's `traceparent`
into the message. Canary's span `receive` then links to that span. With the driver `custom`, name that field
of the message in the key `receive.traceparent`, as `examples/socketio/` does.

With the driver `stream`, canary looks in each event for the fields `traceparent` and `span_start_ns`. They
identify the server's span that delivered the event, and its start in nanoseconds since 1970. Canary's span
`receive` then gets a link to that span, and the attribute `canary.fan_out_s`: the seconds from sending the
message until the server began to deliver it.

For example, each node of canary's test cluster adds these spans:

{servers}

## Traces of several agents

The agent that sent a heartbeat exports the root. Another agent that sees a failed or slow delivery reports
that [in its own heartbeats](regions.md#complete-traces). The root then has an error, and lasts until that
report. The other agent's spans are below the root, under a summary such as `heartbeat (undelivered)`.

The other agent waits up to {root_wait_s:g} s for the sender's agent to confirm that the root has an error.
Without that confirmation its summary is a root itself, so that the first row of the trace is still red.
That happens in two cases:

* The sender's agent has already exported the heartbeat without an error, for example in its sample of
  successes. The trace then has two roots.
* The report or the confirmation does not arrive in time, or one of the agents is too old to send it.
  The trace then has two roots if the sender's agent exports the heartbeat too.

## The critical path

Jaeger's critical path begins at the span that ends last, and leaves out the spans that overlap with it. A
node often answers the sender at the same moment as it delivers the message. The order of the two would then
decide between `send` and `receive`.

So the `receive` of the last delivery ends one microsecond after the answer, if that delivery is slow or late
and the answer follows within {together_percent:g} % of its duration. `canary.latency_s` is always the
measured latency. If the answer comes later still, the time was spent waiting for it, and the path goes
through `send`.

## Traces without a root

Canary cannot know in advance which heartbeat will fail, so it asks your servers to trace every heartbeat. But
it exports its own spans for only a sample of the successful ones. For the other successful heartbeats, Jaeger
gets only your servers' spans, and shows a trace without a root span. The following processor of
OpenTelemetry's collector, or of Jaeger 2, drops those traces:

```yaml
tail_sampling:
  decision_wait: 90s
  policies:
    - name: has-a-span-of-canary-or-of-a-user
      type: ottl_condition
      ottl_condition:
        span: ['trace_state["canary"] != "true"']
```

When your servers handle a request from canary, their spans get the trace state `canary=true`. A trace that
consists only of such spans is incomplete, because canary has not exported its part of it. A collector can
safely drop these traces. The traces of real users never have that state, so they are kept.

With the driver `custom`, you can pass the trace context to your server inside a websocket frame, with the
placeholder `{{traceparent}}`. Add the field `tracestate = "canary=true"` to that frame too. Your trace
collector needs that mark to tell the server's spans for test messages from those for real users.

Dropping incomplete traces by tail sampling has three drawbacks. All spans of a trace must reach the same
collector. Each trace appears only after the collector's waiting time, `decision_wait`. And if canary's spans
arrive later than that, the collector has already dropped the trace as incomplete, even that of a failed
heartbeat. It then drops the late spans too, unless it has forgotten that trace by then.

## Resource

Canary's spans have these resource attributes. Add your own with the variable `OTEL_RESOURCE_ATTRIBUTES`.

{resource}

## Attributes

{attributes}
"""

SERVERS: list[Row] = [
    ("`accept`", "server", "`send`", "The request, on the node that received it."),
    ("`store`", "client", "`accept`", "Writing the message until a majority of the shard's nodes has it."),
    (
        "`fan out`",
        "consumer",
        "`accept`",
        "One node delivers the event to its clients. On a healthy shard every node has this span.",
    ),
]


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
        for form in (*SPANS, *ROUND_SPANS, *ATTEMPT_SPANS)
    ]
    known = ATTRIBUTES.values()
    return TRACES.format(
        made=MADE,
        root_wait_s=ROOT_WAIT_S,
        together_percent=100 * TOGETHER_SHARE,
        spans=table(("span", "kind", "service", "below", "begins; ends", "means"), spans),
        servers=table(("span", "kind", "below", "means"), SERVERS),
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
    if attribute.on[: len(SPANS)] == SPANS:
        return ", ".join(["all of a heartbeat", *(f"`{form.name}`" for form in attribute.on[len(SPANS) :])])
    return ", ".join(f"`{form.name}`" for form in attribute.on)
