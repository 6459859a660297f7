// Joins canary's traces: `accept` on the node that gets a message, `publish` to Redis, and `deliver` on each node that hands it out.
// The variables OTEL_EXPORTER_OTLP_ENDPOINT and OTEL_SERVICE_NAME configure it.

import { context, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";
import { OTLPTraceExporter } from "@opentelemetry/exporter-trace-otlp-http";
import { detectResources, envDetector } from "@opentelemetry/resources";
import { BatchSpanProcessor, TracerProvider } from "@opentelemetry/sdk-trace";
import { RedisAdapter } from "@socket.io/redis-adapter";

context.setGlobalContextManager(new AsyncLocalStorageContextManager());
propagation.setGlobalPropagator(new W3CTraceContextPropagator());
const tracer = new TracerProvider({
  resource: detectResources({ detectors: [envDetector] }),
  spanProcessors: [new BatchSpanProcessor({ exporter: new OTLPTraceExporter(), scheduledDelayMillis: 200 })],
}).getTracer("chat");

// A middleware for `socket.use`. The span lasts until the message is acknowledged.
export function accept(packet, next) {
  const [, message, done] = packet;
  if (!message?.traceparent || typeof done !== "function") return next();
  tracer.startActiveSpan("accept", {}, propagation.extract(context.active(), message), (span) => {
    packet[2] = (answer) => {
      span.end();
      done(answer);
    };
    next();
  });
}

// Makes a span of an adapter's `broadcast`, and names it in the message. So it reaches the other nodes, and the clients.
function traceBroadcast(adapter, name, attributes) {
  const broadcast = adapter.broadcast;
  adapter.broadcast = function (packet, options) {
    const [event, message] = packet.data;
    const parent = propagation.extract(context.active(), message);
    if (!trace.getSpanContext(parent)) return broadcast.call(this, packet, options);
    const named = { ...message, spanStart: Date.now() };
    const span = tracer.startSpan(name, { attributes, startTime: named.spanStart }, parent);
    propagation.inject(trace.setSpan(parent, span), named);
    broadcast.call(this, { ...packet, data: [event, named] }, options);
    span.end(Date.now() + 1); // the clock has whole milliseconds
  };
}

traceBroadcast(RedisAdapter.prototype, "publish to Redis", { "messaging.system": "redis" });
traceBroadcast(Object.getPrototypeOf(RedisAdapter.prototype), "deliver"); // the adapter in memory writes to the sockets
