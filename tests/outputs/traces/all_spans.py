"""Results of heartbeats that cause every type of span."""

from collections.abc import Iterator

from msgspec.structs import replace

from canary.events import Attempted, Closed, Operation, Stage, Verdict
from canary.journal import Author
from tests.outputs.records import (
    FAR,
    NEAR,
    closed,
    complete_record,
    failed,
    heartbeat,
    settled,
)

DEMO = Author("demo", "laptop", "1.0")


def all_sorts() -> Iterator[Closed]:
    """Yield heartbeats with all kinds of results. Together their spans have every attribute."""
    yield closed(heartbeat())
    yield failed(heartbeat())
    yield complete_record()
    slow = replace(settled(heartbeat(), FAR, latency_s=2.0), fan_out_span_id="1" * 16, fan_out_wall=101.0)
    yield replace(closed(heartbeat(), slow), slower_at=(FAR,))
    late = settled(heartbeat(), FAR, Verdict.LATE, 8.0, upgrades=Verdict.UNDELIVERED)
    yield closed(heartbeat(), settled(heartbeat()), late)
    refused = replace(settled(heartbeat(), NEAR, Verdict.REJECTED, None), stored=None, replayed=None)
    yield replace(closed(heartbeat(), refused), answer="403: no", node=None, build=None)
    looks = tuple(replace(look, http_version="2") for look in complete_record().looks)
    yield replace(complete_record(), looks=looks * 2)
    yield replace(closed(heartbeat()), answer="HTTP 500", http_version="2")
    yield replace(closed(heartbeat()), remote=True, latency_error_s=0.02, round_trip_s=0.002)


def refused_attempt(stage: str = "handshake") -> Attempted:
    refused = Stage(stage, "1" * 16, "", 0.0, 0.1, "503", "chat.example", 443, "127.0.0.1", "GET", 503, "1.1")
    return Attempted(
        "e.one.connect-1",
        Operation.CONNECT,
        "one",
        "us-east",
        "us-east",
        "n1",
        901.0,
        901.2,
        "HTTP 503",
        (refused,),
    )
