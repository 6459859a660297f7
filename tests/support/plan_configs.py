"""Configurations from which tests make plans."""

from random import Random

from canary.config import Config, Detection, Entry, Heartbeats, Region, Secret, Shard, Traces
from canary.drivers.stream import CAPABILITIES
from canary.plan import Plan, make_plan


def shard(name: str, nodes: int = 3, region: str | None = None, **seen_from: str) -> Shard:
    nodes_named = [f"{name}-{number}" for number in range(1, nodes + 1)]
    entries = tuple(Entry(node, f"http://{node}", seen_from, node) for node in nodes_named)
    return Shard(
        name, region or name, CAPABILITIES, {"api_key": "key"}, Secret("secret"), "canary:heartbeats", entries
    )


def config(*shards: Shard, period_s: float = 1.0, **watches: tuple[str, ...]) -> Config:
    regions = tuple(Region(name, seen) for name, seen in watches.items())
    return Config("demo", Heartbeats(period_s=period_s), Detection(), Traces(), shards, regions)


TWO = config(shard("east", west="http://relay"), shard("west"), east=("east", "west"), west=("west", "east"))


def plan(of: Config, *regions: str, seed: int = 1, outsiders: bool = False) -> Plan:
    return make_plan(of, Random(seed), regions, outsiders)
