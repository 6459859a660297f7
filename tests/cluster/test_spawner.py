"""The process that nodes are forked from."""

import asyncio
import os
import signal
from dataclasses import asdict
from random import Random

import pytest

from cluster.children import Spawner
from cluster.node import NodeSettings

ROUNDS = 400
HANG_S = 60.0


@pytest.mark.slow
def test_an_exit_is_reported_also_if_it_comes_while_another_node_is_started(tmp_path):
    """A deploy that is not told of an exit leaves that node down."""
    # A node blocks when it opens this as its standard error, so it needs no cluster.
    os.mkfifo(pipe := tmp_path / "unread")
    settings = asdict(NodeSettings("", "node", "", 0, "", "", 1, "", ""))
    random = Random(1)

    async def replace_nodes():
        spawner = await Spawner.start(tmp_path / "errors", otlp=False)
        try:
            old = await spawner.spawn("node", settings, pipe)
            for _ in range(ROUNDS):
                starting = asyncio.create_task(spawner.spawn("node", settings, pipe))
                await asyncio.sleep(random.uniform(0.0, 0.003))
                old.send_signal(signal.SIGKILL)
                assert await asyncio.wait_for(asyncio.shield(old.exit), HANG_S) == -signal.SIGKILL
                old = await starting
        finally:
            await spawner.close()

    asyncio.run(replace_nodes())
