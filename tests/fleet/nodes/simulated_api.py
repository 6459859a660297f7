"""Lets the simulated chat also be the Kubernetes API, for a shard with `kubernetes_service`."""

import trio

from canary.fleet.nodes.kubernetes_api import Conditions, Endpoint, EndpointSlice, Metadata, SliceList, Target
from canary.fleet.nodes.node_list import SourceFailed
from tests.fleet.nodes.story import Story, play
from tests.simulation.chat import World

KEY = 'kubernetes_service = "chat/nodes"'


class SimulatedApi:
    """Lists the addresses of `world`. The pod at 10.0.0.1 is `chat-1`, unless `names` has another name."""

    prefers_ipv6 = False
    world: World

    def __init__(self) -> None:
        self.names: dict[str, str] = {}
        self.conditions: dict[str, Conditions] = {}
        """By address, for the pods that are not ready."""
        self.is_down = False

    def name_at(self, address: str) -> str:
        return self.names.get(address, f"chat-{address.rpartition('.')[2]}")

    def _slice(self) -> EndpointSlice:
        if self.is_down:
            raise SourceFailed("the Kubernetes API does not list the pods")
        endpoints = []
        for address in sorted(self.world.listed):
            name = self.name_at(address)
            endpoints.append(
                Endpoint([address], self.conditions.get(address), Target("Pod", name, f"uid-{address}"))
            )
        return EndpointSlice(Metadata("nodes-abcde"), "IPv4", endpoints)

    async def list(self) -> SliceList:
        return SliceList(Metadata(), [self._slice()])

    async def check_watch(self, version) -> None:
        self._slice()

    async def watch(self, version, take) -> None:
        while True:
            await trio.sleep(0.2)
            take(self._slice(), False)


def play_pods(api: SimulatedApi, script, line: str = "", **options) -> Story:
    return play(script, line=f"{KEY}\n{line}", before=lambda world: setattr(api, "world", world), **options)
