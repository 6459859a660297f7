"""Runs a whole fleet against a stand-in of `products.py`, in virtual time."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from random import Random

import httpx
import trio
from trio.testing import memory_stream_pair

from canary.config import Config, parse
from canary.drivers.plugins import Drivers
from canary.events import Event, Incident, IncidentId
from canary.events.fleet_memory import FleetMemory
from canary.fleet import Fleet, run_fleet
from canary.judge.watch import watch_of
from canary.plan import make_plan
from tests.drivers.custom.chats import SECRET
from tests.drivers.custom.products import NODE, NODES, Product

LISTED = 'nodes = { n1 = "http://n1", n2 = "http://n2", n3 = "http://n3" }\n'
ONE_ADDRESS = 'url = "http://balancer"\n'


def shard_of(lines: str) -> Config:
    return parse('[shards.chat]\nsecret_env = "S"\n' + lines, {"S": SECRET}, lambda _: "", Drivers())


class ProductNetwork:
    """Each host is a node of `chat`. Any other name is a load balancer that chooses one at random."""

    def __init__(self, chat: Product, nursery: trio.Nursery, seed: int) -> None:
        self._chat, self._nursery, self._random = chat, nursery, Random(seed)

    def _node(self, host: str) -> str:
        return host if host in NODES else self._random.choice(NODES)

    async def dial(self, host, port):
        near, far = memory_stream_pair()
        self._nursery.start_soon(self._serve, self._node(host), far)
        return near

    async def _serve(self, node, stream) -> None:
        NODE.set(node)
        await self._chat.serve(stream)

    def transport(self):
        async def answer(request: httpx.Request) -> httpx.Response:
            if self._chat.login_s and request.url.path.endswith("/login"):
                await trio.sleep(self._chat.login_s)
            NODE.set(self._node(request.url.host))
            return self._chat.rest(request)

        return httpx.MockTransport(answer)

    def for_shard(self, _):
        return self

    def wall(self) -> float:
        return 1.6e9 + trio.current_time()


async def play(
    chat: Product,
    config: Config,
    timeline: Callable[[], Awaitable[None]],
    regions: tuple[str, ...] = (),
    seed: int = 1,
    probe_rounds: int | None = None,
    memory: FleetMemory | None = None,
    carried: Sequence[Incident] = (),
) -> tuple[list[Event], list[str]]:
    """Run one agent until `timeline` returns. Return its events and the lines that it has printed."""
    events, said, stop, random = list[Event](), list[str](), trio.Event(), Random(seed)
    plan = replace(make_plan(config, random, regions), probe_rounds=probe_rounds)

    async def play_and_stop() -> None:
        await timeline()
        stop.set()

    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        network, (shard,) = ProductNetwork(chat, nursery, seed), config.shards
        period_s = config.heartbeat.of(shard.name).period_s
        driver = await stack.enter_async_context(Drivers().open(shard, config.fleet, period_s, network))
        nursery.start_soon(play_and_stop)
        offset_s = network.wall() - trio.current_time()
        watch = watch_of(plan, offset_s, lambda wall: IncidentId(f"{wall:.0f}"), carried)
        drivers = {shard.name: driver}
        await run_fleet(
            Fleet(
                plan,
                drivers,
                watch,
                [events.append],
                random,
                f"e{seed}",
                offset_s,
                network,
                stop=stop,
                say=said.append,
                memory=memory or FleetMemory(),
            )
        )
        await stack.aclose()
        nursery.cancel_scope.cancel()
    return events, said
