"""Runs the proving ground's relays between real servers: `python -m tests.servers.relay PORT LISTEN=TARGET
...`.

With `delay_s=SECONDS` among the arguments every byte is delayed by that time in each direction. The relay is
a process of its own: SIGSTOP holds all data on its way without closing a connection, and SIGCONT lets it
continue. This needs no root permissions. `later_delay_s=SECONDS` replaces the delay at SIGUSR1.
"""

import asyncio
import signal
import sys
from random import Random

from cluster.wan import Link


async def main(port: str, *words: str) -> None:
    pairs = dict(word.split("=") for word in words)
    delay_s = float(pairs.pop("delay_s", 0.0))
    later_delay_s = float(pairs.pop("later_delay_s", delay_s))
    link = Link(tuple(pairs.items()), delay_s, jitter_s=0.0, random=Random(0), port=int(port))
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, setattr, link, "delay_s", later_delay_s)
    await link.open()
    print("ready", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
