"""A probing user's connection to Centrifugo: keeps its positions, and turns pushes into signals."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from canary.drivers import SessionEnded
from canary.drivers.centrifugo.connection import CentrifugoConnection
from canary.drivers.centrifugo.messages import PAGE, Publication, Push, result_of
from canary.drivers.net.arrival import Arrival
from canary.drivers.probes import FIELD, Notice, Signal
from canary.drivers.signals import Signals
from canary.drivers.websocket import DatedConnection
from canary.events import Canary

MATCHERS: dict[Notice, Callable[[Push], str | None]] = {
    Notice.MESSAGE: lambda push: _text(push.pub, FIELD),
    Notice.WEBHOOK: lambda push: _text(push.pub, "proxied"),
    Notice.ADDED: lambda push: _text(push.subscribe, FIELD),
    Notice.PRESENT: lambda push: presence_key(push.channel, push.join.info.user) if push.join else None,
}
"""Notice -> the function that returns the key of a push with this notice, and None for any other push."""


def presence_key(channel: str, user: str) -> str:
    """Return the key of a user's arrival in a channel.

    It cannot carry an id, because `token_command` may issue the user's token.
    """
    return f"{channel} {user}"


class CentrifugoProbeSession(CentrifugoConnection):
    """Implements `canary.drivers.probes.ProbeSession`. Its commands raise CommandError and SessionEnded."""

    def __init__(self, websocket: DatedConnection, user: Canary) -> None:
        self.channels: set[str] = set()
        """The channels to which it is subscribed."""
        self.needs: frozenset[str] = frozenset()
        """The channels whose loss ends the session."""
        self._positions: dict[str, dict[str, Any]] = {}
        """Channel -> the `epoch` and `offset` of its last publication."""
        self._signals = Signals()
        super().__init__(websocket, user, fleet="")

    @property
    def position(self) -> Mapping[str, Mapping[str, Any]]:
        return dict(self._positions)

    async def pass_signals(self, take: Callable[[Signal], None]) -> None:
        with self._signals.passed_to(take):
            await self.pass_receipts(lambda _: None)

    async def enter(self, channels: Sequence[str], position: object = None) -> None:
        """Subscribe to those of the channels to which it is not subscribed.

        Also recover what was published after a `position`.
        """
        before = position if isinstance(position, Mapping) else {}
        missing = [channel for channel in channels if channel not in self.channels]
        commands = []
        for channel in missing:
            recovery = {"recover": True, **before[channel]} if channel in before else {}
            commands.append({"subscribe": {"channel": channel, **recovery}})
        self.channels.update(missing)  # at once, because the server refuses a second subscription
        try:
            replies = await self._ask_together(*commands)
        except BaseException:
            self.channels.difference_update(missing)
            raise
        for channel, (reply, at) in zip(missing, replies, strict=True):
            subscribed = result_of(reply.subscribe)
            self._positions[channel] = {"epoch": subscribed.epoch, "offset": subscribed.offset}
            for publication in subscribed.publications:
                self._take_signals(Push(channel, publication), at)

    async def wait_removed(self, channel: str) -> None:
        """Wait until the server has ended the subscription to a channel."""
        await self._wait(lambda: None if channel in self.channels else True)

    async def newest(self, channel: str) -> frozenset[str]:
        """Return the ids of the probes' messages in the newest page of a channel's history."""
        reply, _ = await self.ask("history", channel=channel, limit=PAGE, reverse=True)
        probe_ids = (_text(publication, FIELD) for publication in result_of(reply.history).publications)
        return frozenset(probe_id for probe_id in probe_ids if probe_id)

    def _handle_push(self, push: Push, arrival: Arrival) -> None:
        if push.subscribe is not None:
            self.channels.add(push.channel)
        if push.unsubscribe is not None:
            if push.channel in self.needs:
                raise SessionEnded(f"the chat cancelled the subscription: {push.unsubscribe.reason}")
            self.channels.discard(push.channel)
            self._news.unpark_all()
        self._take_signals(push, arrival.at)

    def _take_signals(self, push: Push, at: float) -> None:
        if push.pub is not None and (position := self._positions.get(push.channel)):
            self._positions[push.channel] = position | {"offset": push.pub.offset}
        for notice, key_of in MATCHERS.items():
            if key := key_of(push):
                self._signals.add(Signal(notice, key, at, _text(push.pub, "text")))


def _text(publication: Publication | None, field: str) -> str | None:
    value = None if publication is None else publication.message.get(field)
    return value if isinstance(value, str) else None
