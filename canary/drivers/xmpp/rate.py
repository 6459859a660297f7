"""Measures how fast an XMPP server reads from one client, because most servers limit that.

Prosody's module `limits` and ejabberd's `c2s_shaper` pause reading from a client that sends more than a few
kilobytes a second. Its messages then wait in the server's socket, arrive late, and look like a fault of the
chat.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import takewhile

import trio

from canary.drivers.xmpp.xmlstream import CLIENT, XmlStream, element

STANZA_BYTES = 4096
"""The size of one padding stanza. Prosody pauses after each read in proportion to its size."""
STANZAS = 10
"""Together 40 KiB. ejabberd's default lets the first 20 kB pass at full speed, and 3 kB more for each second
that this takes.
"""
STEADY = 2
"""The rate is taken from this many last stanzas."""
PAUSE_S = 0.01
"""Below this time for a padding stanza, which is 400 kB/s, a limit does not matter."""
QUICK = 4
"""A server that limits one client answers another one at least this many times as fast."""


@dataclass(frozen=True, slots=True)
class ByteRateLimit:
    """The rate limit of an XMPP server for the data that it reads from one client, in bytes per second."""

    rate: float
    """Bytes per second."""
    burst: int
    """The number of bytes that it reads at full speed after a pause."""

    def delay_s(self, size: int) -> float:
        """Calculate how many seconds the server takes to read `size` bytes that a client sends at once."""
        return max(0, size - self.burst) / self.rate


async def measure_limit(busy: XmlStream, quiet: XmlStream, domain: str) -> ByteRateLimit | None:
    """Measure how many bytes per second the server of `domain` reads from one client.

    Return None if it has no limit. `busy` sends 40 KiB, and the time until the server has read them is
    measured. Meanwhile `quiet` sends a small request. If that is slow too, the whole server is slow, and the
    result is None. A limit above 400 kB/s does not matter and gives None too. Raises SessionEnded if a
    session ends.
    """
    padding = element("padding", {"xmlns": "urn:x-canary:padding"}, "." * STANZA_BYTES)
    # Servers ignore a result that they did not ask for.
    stanza = element("iq", {"xmlns": CLIENT, "type": "result", "id": "padding", "to": domain}, padding)
    first_s = [await _duration_s(busy, [stanza]) for _ in range(STANZAS - STEADY)]
    began_at = trio.current_time()
    await busy.say(stanza)
    quiet_s = await _duration_s(quiet, [])
    await busy.deliver([])
    for _ in range(
        STEADY - 1
    ):  # one after the other, since a server may read several at once and pause afterwards
        await busy.deliver([stanza])
    steady_s = (trio.current_time() - began_at) / STEADY
    if steady_s < max(PAUSE_S, QUICK * quiet_s):
        return None
    unpaused = takewhile(lambda each_s: each_s < steady_s / 2, first_s)
    return ByteRateLimit(len(stanza) / steady_s, len(stanza) * len(list(unpaused)))


async def _duration_s(stream: XmlStream, stanzas: Sequence[str]) -> float:
    began_at = trio.current_time()
    return await stream.deliver(stanzas) - began_at
