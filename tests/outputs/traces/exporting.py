"""Runs the exporter in the process of a test, and builds the records of an incident at a node."""

import threading
from random import Random

from msgspec.structs import replace

from canary.events import Rate, Rule, Scope, Verdict
from canary.outputs.traces import exporter as traces
from tests.outputs.records import FAR, closed, heartbeat, incident, incident_changed, settled


class Unhurried(threading.Event):
    """Notes how long the exporter would wait, and does not wait.

    Each of its first pauses runs one of `steps`.
    """

    def __init__(self, *steps):
        super().__init__()
        self.pauses = []
        self._steps = list(steps)

    def wait(self, timeout=None):
        self.pauses.append(timeout)
        assert len(self.pauses) < 1000
        if self._steps:
            self._steps.pop(0)()
        return self.is_set()


def drain(journal, collector, successes=0.0, protocol="http/protobuf", steps=()):
    """Export the journal in this process, and return the messages. `steps` are those of `Unhurried`."""
    told = []
    to = traces.open_collector(collector.endpoint, protocol)
    exporter = traces.Exporter(journal, to, successes, Unhurried(*steps), told.append, Random(1), parent=None)
    assert exporter.run(until_drained=True)
    return "\n".join(told)


def opening(name: str, condition: tuple[str, str], sender_nodes=(), resolved=False, **changes):
    scope = Scope((Rule(((condition,),), Rate(16, 16), sender_nodes),), Rate(0, 56))
    return replace(incident_changed(), incident=replace(incident(resolved, name), scope=scope, **changes))


def missing(*paths):
    missed = settled(heartbeat(), FAR, Verdict.UNDELIVERED, None)
    routes = [replace(missed.route, receiver=f"at-{path.receiver.node}") for path in paths]
    pairs = zip(routes, paths, strict=True)
    return closed(heartbeat(), *(replace(missed, route=route, labels=path) for route, path in pairs))
