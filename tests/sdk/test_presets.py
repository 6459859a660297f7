"""The official clients `phoenix` and `pusher-js` work with the servers on which the presets are tested, and
send what canary sends.
"""

import json
import re
import time
from functools import partial
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from canary.drivers.custom import open_driver
from canary.events import Heartbeat, HeartbeatId
from tests.drivers.custom.chats import ONE, PHOENIX, PUSHER, SECRET, PhoenixServer, PusherServer, described

pytestmark = pytest.mark.sdk

SCRIPT = Path(__file__).with_name("presets.mjs")

VARYING = {r'"heartbeat \d+ of[^"]*"': '"TEXT"', r'"(ping-)?\d+"': '"REF"', r":[0-9a-f]{64}": ":SIGNATURE"}


def forms(frames: list[object]) -> set[str]:
    """Return the frames without the parts that differ between two clients."""
    texts = {json.dumps(frame, sort_keys=True) for frame in frames}
    for pattern, name in VARYING.items():
        texts = {re.sub(pattern, name, text) for text in texts}
    return texts


async def listen(server, nursery) -> int:
    (listener,) = await nursery.start(partial(trio.serve_tcp, server.serve, 0, host="127.0.0.1"))
    return listener.socket.getsockname()[1]


@pytest.mark.parametrize(
    ("preset", "kind", "description"),
    [("phoenix", PhoenixServer, PHOENIX), ("pusher", PusherServer, PUSHER)],
    ids=["phoenix", "pusher"],
)
async def test_the_official_client_and_canary_send_the_same_frames(
    javascript_sdk, nursery, preset, kind, description
):
    theirs, ours = kind(), kind()
    shard = described('rooms = ["lobby"]\n' + description).shards[0]
    with trio.fail_after(60):
        command = ["node", SCRIPT, preset, str(await listen(theirs, nursery)), SECRET, "lobby", "TEXT"]
        assert (await trio.run_process(command, capture_stdout=True)).stdout == b"TEXT"

        canary = replace(ONE, url=f"http://127.0.0.1:{await listen(ours, nursery)}")
        heartbeat = Heartbeat(HeartbeatId("e1.a.1"), canary.name, "chat", 1, trio.current_time(), time.time())
        async with open_driver(shard, "drill", 1.0) as driver, driver.attach(canary) as session:
            await driver.send(canary, heartbeat)
            while len(forms(ours.heard)) < 3:  # subscription, message and ping
                with trio.move_on_after(0.6):
                    async for _ in session.receipts():
                        pass
    assert forms(ours.heard) == forms(theirs.heard)
    (path, query), (their_path, their_query) = ours.asked[0], theirs.asked[0]
    assert path == their_path
    assert query.items() <= their_query.items()
