"""Two agents export their spans to one real Jaeger, and only one of them sees that heartbeats fail."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from socket import gethostname

import pytest

from canary.config import Traces
from canary.events import HeartbeatId, trace_id
from canary.outputs.traces.sampling import is_sampled
from tests.e2e.jaeger_spans import Span, spans_of
from tests.support.jaeger import Jaeger
from tests.support.proving import Cluster, canary_running, cluster_running, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.quiet]

NET = 186
REGIONS = ("us-east", "singapore")
DEAF = "singapore-at-us-east-2"
"""The canary in Singapore that gets no message from its node in us-east.

All canaries of the sender's agent get all messages.
"""
ENOUGH = 3
WHOLE = {"heartbeat": 1, "send": 1, "receive": 6, "heartbeat (undelivered)": 1}
"""The spans of a trace, without look-ups.

Both agents have three receivers, and the one with the failure adds a summary.
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("whole") / "cluster"
    with cluster_running(place, NET, "--regions", ",".join(REGIONS), "--nodes", 3) as cluster:
        yield cluster


def test_a_failure_that_one_agent_sees_is_one_whole_trace(cluster, jaeger, tmp_path: Path):
    config = cluster.config("[heartbeat]", 'period = "2s"', "[traces]", f'endpoint = "{jaeger.otlp_url}"')
    with ExitStack() as stack:
        near, far = (
            stack.enter_context(
                canary_running(
                    *("run", "--json", "--region", region, "--config", config),
                    *("--journal", tmp_path / f"{region}.sqlite"),
                    out=tmp_path / f"{region}.jsonl",
                )
            )
            for region in REGIONS
        )
        for agent in (near, far):
            agent.wait_event("closed", lambda event: event["remote"])
        cluster.order("deploy", "--build", f"one-user:{DEAF}", "--node", "us-east-2")

        def failed() -> list[str]:
            settled = [one for one in far.events("settled") if one["verdict"] == "undelivered"]
            names = dict.fromkeys(one["heartbeat"] for one in settled)
            return [name for name in names if not is_sampled(trace_id(name), Traces().successes)]

        for name in wait_until(lambda: len(found := failed()) >= ENOUGH and found):
            spans = wait_until(lambda name=name: whole_trace(jaeger, name))
            (root,) = [span for span in spans if span.name == "heartbeat"]
            (missed,) = [span for span in spans if span.name == "receive" and span.failed]
            assert len({span.id for span in spans}) == len(spans)
            assert {span.tags["service.instance.id"] for span in spans if span.name == "receive"} == {
                f"{gethostname()}/{region}" for region in REGIONS
            }
            assert [span for span in spans if span.parent is None] == [root]
            assert root.failed
            assert missed.tags["canary.route.receiver"] == DEAF
        assert "undelivered" not in {one["verdict"] for one in near.events("settled")}


def whole_trace(jaeger: Jaeger, heartbeat: HeartbeatId) -> list[Span]:
    """Return the spans of a heartbeat, or an empty list if some are missing."""
    trace = jaeger.trace(trace_id(heartbeat))
    spans = spans_of(trace) if trace else []
    return spans if WHOLE.items() <= Counter(span.name for span in spans).items() else []
