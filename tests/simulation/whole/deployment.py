"""The configuration file of a simulated fleet, and the changes that an operator makes to it."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import count
from random import Random
from typing import Literal

from canary.capabilities import Support
from canary.config import Config, parse
from canary.drivers.stream import CAPABILITIES
from canary.functions import FUNCTIONS, Trait
from canary.outputs.alerts.receivers.pagerduty import ALERTS_PATH

SHARDS, NODES = ("s0", "s1"), 4
"""What exists in the chat at least. The configuration lists a part of it, under names of its own."""

DRIVER = replace(CAPABILITIES, functions=dict.fromkeys(FUNCTIONS, Support()), gaps={})
PROBE_PERIOD_S = 20.0
"""The period of all functions that have no long wait of their own.

It is shorter than by default, so that a run can be short.
"""
RENEW_MIN_S = 60.0
CHANNEL = "canary:heartbeats"
HOOK_KEYS = 'kind = "webhook"', 'secret_env = "HOOK_KEY"'
PAGER_KEYS = 'kind = "pagerduty"', 'routing_key_env = "ROUTING_KEY"', "tickets = true"
ENVIRONMENT = {"SECRET": "s" * 32, "HOOK_KEY": "whsec_" + "a" * 44, "ROUTING_KEY": "r" * 32}
ENVIRONMENT |= {f"ROUTING_KEY_{shard}": shard * 16 for shard in SHARDS}
"""Destinations with one routing key are one service at PagerDuty, and would share their alerts."""


@dataclass(frozen=True)
class ChatShape:
    """How the chat is reached, and what it shows of itself."""

    access: Literal["nodes", "balancer", "pods"] = "nodes"
    names_nodes: bool = True
    names_builds: bool = True
    has_history: bool = True
    users: int = 0
    """The key `users`, or 0 without it."""
    policy: str = "random"
    """How the load balancer chooses: a key of `balancer.POLICIES`."""
    others: int = 0
    """The mean number of other clients that come and go through the load balancer."""
    states_min_nodes: bool = False
    """True: the key `min_nodes` has the number of nodes in service."""
    keys: tuple[str, ...] | None = None
    """The lines of a shard beside its one `url`. None: those that give it a canary for each node."""


@dataclass(frozen=True)
class Sending:
    """Who sends to the shard `s0`, and how its timing differs from that of `s1`."""

    all_regions: bool = False
    general_period_s: float | None = None
    """If set, `[heartbeat]` has this period, and `Deployment.period_s` is a key of `s0`."""


def shard_in_chat(name: str) -> str:
    """Return the chat's name of a shard. Each name that the configuration gives it begins with that."""
    return name[:2]


@dataclass
class ShardEntry:
    name: str
    home: int
    """The number of the machine whose first region sends to it."""
    nodes: dict[str, str]
    """The name in the chat -> the name in the configuration."""
    functions: set[str]
    address_per_node: bool = False
    """True: the shard has as many canaries as `nodes`, on the addresses that `World.listed` has."""

    def address_lines(self, chat: ChatShape) -> list[str]:
        if chat.access == "nodes" and not self.address_per_node:
            return [f'nodes.{name} = "http://{node}"' for node, name in self.nodes.items()]
        # The name is that of a node, so that the stores answer at this URL.
        return [
            f'url = "http://{min(self.nodes)}"',
            *([f"canaries = {len(self.nodes)}"] if chat.keys is None else chat.keys),
            f"min_nodes = {len(self.nodes)}" if chat.states_min_nodes else "",
            "unnamed_nodes = true" if chat.access == "balancer" and not chat.names_nodes else "",
            f"address_per_node = {'false' if chat.access == 'balancer' else 'true'}",
        ]


@dataclass
class Deployment:
    """What the configuration says at present. All agents read the same file."""

    period_s: float
    renew_s: float
    regions: list[list[str]]
    """The regions of the agent on each machine."""
    shards: dict[str, ShardEntry]
    """By the name in the chat."""
    probe_period_s: float = PROBE_PERIOD_S
    chat: ChatShape = field(default_factory=ChatShape)
    resolve_hold_s: float = 10.0
    sending: Sending = field(default_factory=Sending)
    pager_keys: tuple[str, ...] = ()
    slow_pages: bool = True
    routes_by_shard: bool = False
    has_peers: bool = True
    _numbers: count = field(default_factory=lambda: count(1))

    def config(self) -> Config:
        return _parsed(self._text(), self.chat.has_history)

    def new_name(self, stem: str) -> str:
        return f"{stem}n{next(self._numbers)}"

    def period_of(self, shard: str) -> float:
        """Return the period of a shard, by its name in the chat."""
        return self.period_s if shard == "s0" else self.sending.general_period_s or self.period_s

    def sending_regions(self, shard: str) -> int:
        """Return how many regions send to a shard, by its name in the chat."""
        return sum(map(len, self.regions)) if shard == "s0" and self.sending.all_regions else 1

    def _own_lines(self) -> list[str]:
        return [
            'send_from = "all"' if self.sending.all_regions else "",
            f'period = "{self.period_s}s"' if self.sending.general_period_s else "",
        ]

    def _alert_lines(self) -> Iterator[str]:
        for name, keys in ("hook", HOOK_KEYS), ("pager", (*PAGER_KEYS, *self.pager_keys)):
            path = ALERTS_PATH if name == "pager" else ""
            tables = {name: [*keys, f'url = "https://{name}.example{path}"']}
            if self.routes_by_shard:
                tables = {
                    f"{name}-{shard}": [
                        *(key.replace("ROUTING_KEY", f"ROUTING_KEY_{shard}") for key in keys),
                        f'url = "https://{name}.example/{shard}{path}"',
                        f'shards = ["{entry.name}"]',
                    ]
                    for shard, entry in self.shards.items()
                }
            yield from (f"alerts.{table}.{key}" for table, own in tables.items() for key in own)

    def _text(self) -> str:
        general_s = self.period_of("s1")
        keep_s = max(200, 10 * (max(self.period_s, general_s) + 15))  # about the least that is allowed
        peers = [f"http://m{number}:9464" for number in range(len(self.regions))]
        lines = [
            'fleet = "simulated"',
            f'heartbeat = {{ period = "{general_s}s", renew = "{self.renew_s}s" }}',
            f'detection.resolve_hold = "{self.resolve_hold_s}s"',
            f"detection.slow_pages = {str(self.slow_pages).lower()}",
            'agent.control = ["http://control.example"]',
            f"agent.peers = {peers}" if self.has_peers else "",
            *self._alert_lines(),
        ]
        for name in FUNCTIONS:
            if name not in ("catch_up", "idle_session"):
                lines.append(f'probes.{name} = {{ period = "{self.probe_period_s}s" }}')
        watched = [shard.name for shard in self.shards.values()]
        for regions in self.regions:
            lines += [f"regions.{region} = {{ watches = {watched} }}" for region in regions]
        for shard in self.shards.values():
            lines += [
                f"[shards.{shard.name}]",
                (
                    'driver = "stream"\napi_key = "key"\nsecret_env = "SECRET"\n'
                    f'region = "{self.regions[shard.home][0]}"'
                ),
                f'channel = "{CHANNEL}"\nkeep_heartbeats = "{keep_s}s"',
                f"functions = {sorted(shard.functions)}",
                f"users = {self.chat.users}" if self.chat.users else "",
                *(self._own_lines() if shard_in_chat(shard.name) == "s0" else ()),
                *shard.address_lines(self.chat),
            ]
        return "\n".join(lines)


@cache
def _parsed(text: str, has_history: bool) -> Config:
    return parse(
        text, ENVIRONMENT, str, {DRIVER.name: DRIVER if has_history else replace(DRIVER, oracles=())}
    )


def nodes_of(shard: str, number: int = NODES) -> dict[str, str]:
    return {f"{shard}-{node}": f"{shard}-{node}" for node in range(1, number + 1)}


def whole_chat(period_s: float, nodes: int) -> Config:
    """Return a configuration with all that exists in the chat."""
    shards = {shard: ShardEntry(shard, 0, nodes_of(shard, max(NODES, nodes)), set()) for shard in SHARDS}
    return Deployment(period_s, max(180.0, 10 * period_s), [["r0"]], shards).config()


def some_functions(random: Random) -> set[str]:
    # The disruptions expect that a function is probed without a limit on the number.
    free = [name for name, function in FUNCTIONS.items() if Trait.COSTS_MONEY not in function.traits]
    return set(random.sample(sorted(free), random.choice([1, 2, 3, 3, 6])))


# --- changes ------------------------------------------------------------------------------------------------


def _add_or_remove_shard(deployment: Deployment, random: Random) -> None:
    if absent := [shard for shard in SHARDS if shard not in deployment.shards]:
        home = random.randrange(len(deployment.regions))
        deployment.shards[absent[0]] = ShardEntry(
            absent[0], home, nodes_of(absent[0], 2), some_functions(random)
        )
    else:
        del deployment.shards[random.choice(SHARDS)]


def _rename_shard(deployment: Deployment, random: Random) -> None:
    shard = random.choice(sorted(deployment.shards))
    deployment.shards[shard].name = deployment.new_name(shard)


def _add_or_remove_node(deployment: Deployment, random: Random) -> None:
    shard = random.choice(sorted(deployment.shards))
    node, nodes = random.choice(sorted(nodes_of(shard))), deployment.shards[shard].nodes
    if node not in nodes:
        nodes[node] = node
    elif len(nodes) > 2:
        del nodes[node]


def _rename_node(deployment: Deployment, random: Random) -> None:
    nodes = deployment.shards[random.choice(sorted(deployment.shards))].nodes
    node = random.choice(sorted(nodes))
    nodes[node] = deployment.new_name(node)


def _add_or_remove_region(deployment: Deployment, random: Random) -> None:
    regions = random.choice(deployment.regions)
    if len(regions) > 1:
        regions.pop(random.randrange(len(regions)))
    else:
        regions.append(deployment.new_name("r"))


def _rename_region(deployment: Deployment, random: Random) -> None:
    regions = random.choice(deployment.regions)
    regions[random.randrange(len(regions))] = deployment.new_name("r")


def _change_functions(deployment: Deployment, random: Random) -> None:
    shard = deployment.shards[random.choice(sorted(deployment.shards))]
    kept = {name for name in sorted(shard.functions) if random.random() < 0.5}
    shard.functions = kept | (some_functions(random) if random.random() < 0.7 else set())


CHANGES: dict[str, Callable[[Deployment, Random], None]] = {
    "reload": lambda deployment, random: None,
    "shard added or removed": _add_or_remove_shard,
    "shard renamed": _rename_shard,
    "node added or removed": _add_or_remove_node,
    "node renamed": _rename_node,
    "region added or removed": _add_or_remove_region,
    "region renamed": _rename_region,
    "functions changed": _change_functions,
}
