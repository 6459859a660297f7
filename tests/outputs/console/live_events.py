"""Events for the live screen and the live page."""

from msgspec.structs import replace

from canary.events import (
    Acked,
    Aspect,
    Attached,
    CanaryName,
    End,
    HeartbeatId,
    Kind,
    Labels,
    Live,
    Outcome,
    Route,
    Tier,
)
from tests.outputs.records import (
    OUTSIDER,
    alarm,
    incident_changed,
    sent,
    trial,
)

SHARDS = ("us-east", "singapore")


def canary(shard, node, region):
    return CanaryName(f"{shard}-{node}-from-{region}")


def attached(shard, node, region, at=1.0, build="good-1"):
    return Attached(canary(shard, node, region), at, f"{shard}-{node}", build, f"c-{shard}-{node}-{region}")


def outcome(
    seq, live=Live.ARRIVED, shard="us-east", sender=1, receiver=2, region=None, build="good-1", at=None
):
    """Heartbeat `seq` is due at second `seq`, from the shard's own region to `region`."""
    region = region or shard
    return Outcome(
        heartbeat=HeartbeatId(f"e1.{shard}-{sender}.{seq}"),
        route=Route(canary(shard, sender, shard), canary(shard, receiver, region)),
        live=live,
        due_at=float(seq),
        at=at if at is not None else seq + (0.1 if live is Live.ARRIVED else 5.0),
        latency_s=(0.004 if region == shard else 0.187) if live is Live.ARRIVED else None,
        labels=Labels(
            shard, End(shard, f"{shard}-{sender}", build), End(region, f"{shard}-{receiver}", "good-1")
        ),
    )


def demonstration(nodes=3, beats=range(10, 16)):
    """Two shards of three nodes, monitored from both regions, with `local-fanout` on two nodes of us-east."""
    ids = range(1, nodes + 1)
    places = [(shard, node, region) for shard in SHARDS for node in ids for region in SHARDS]
    yield from (attached(*place) for place in places)
    for seq in beats:
        for shard in SHARDS:
            for sender in ids:
                faulty = shard == "us-east" and sender <= 2
                yield sent(seq, float(seq))
                for receiver in ids:
                    for region in SHARDS:
                        live = Live.MISSED if faulty and sender != receiver else Live.ARRIVED
                        build = "local-fanout" if faulty else "good-1"
                        yield outcome(seq, live, shard, sender, receiver, region, build, at=seq + 5.0)
                build = "local-fanout" if faulty else "good-1"
                yield Acked(HeartbeatId("h"), seq + 5.0, f"{shard}-{sender}", build)
    yield alarm(Tier.SUSPECT, Tier.OK, at=19.0)
    yield alarm(at=20.0)
    yield incident_changed(at=20.2)


def leak(seq, failed):
    """Return the trial of an outsider for the heartbeat due at second `seq`.

    `failed`: the outsider received it.
    """
    tried = trial(Kind.MISDELIVERED if failed else None, OUTSIDER, Aspect.LEAK)
    return replace(tried, due_at=float(seq), at=seq + 1.0)
