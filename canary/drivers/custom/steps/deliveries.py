"""Relates what the sessions of a shard receive to what its canaries have sent."""

import re
from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, NamedTuple

from canary.bounded import put_bounded
from canary.drivers.custom.quoting import text_of
from canary.drivers.custom.steps.backlog import KnownHeartbeats
from canary.drivers.tags import TAG, TEXT_MAX_MIN, tagged_strings
from canary.drivers.text import clean_text
from canary.events import HeartbeatId, sender_of
from canary.wire import Recognised

IDS_MAX = 2000
"""The number of ids that are remembered, of sent and of received messages."""
TEXTS_MAX = 16
"""The number of sent texts that are remembered."""
ACCEPTED_MAX = 64
QUOTED_CHARS = 60
PATIENCE_MIN_S, PATIENCE_FACTOR = 0.9, 4
"""The minimum ends before the next heartbeat of the default period."""


class _Arrived(NamedTuple):
    id: str
    at: float
    deliver: Callable[[HeartbeatId], None]


class MessageIds:
    """Finds the heartbeat of a delivery that has only the chat's id of the message.

    It may arrive before the sender has the id.
    """

    def __init__(self) -> None:
        self._heartbeats: dict[str, HeartbeatId] = {}
        self._arrived: deque[_Arrived] = deque(maxlen=IDS_MAX)
        """The newest first."""

    def add_sent(self, message_id: str, heartbeat: HeartbeatId, sent_at: float) -> None:
        """Record the id of a heartbeat, and deliver what has arrived with that id since it was sent."""
        put_bounded(self._heartbeats, message_id, heartbeat, IDS_MAX)
        for arrived in self._arrived:
            if arrived.at < sent_at:
                break
            if arrived.id == message_id:
                arrived.deliver(heartbeat)

    def add_arrived(self, message_id: str, at: float, deliver: Callable[[HeartbeatId], None]) -> None:
        """Call `deliver` with the heartbeat that has this id, as soon as that is known."""
        # Also if the id is known, because a chat that has restarted may use it again.
        self._arrived.appendleft(_Arrived(message_id, at, deliver))
        if message_id in self._heartbeats:
            deliver(self._heartbeats[message_id])


class FirstForms:
    """Remembers how each heartbeat first arrived, to distinguish a user's quotation from a duplicate.

    A description does not name the author of a message. But a duplicate has the same words around the tag,
    and names the sender as often. Digits do not count, because its id and time may differ.
    """

    def __init__(self) -> None:
        self._forms: dict[str, tuple[int, int | None]] = {}
        """A hash of the words, and how often the sender is named. That is None in a batch of heartbeats."""

    def __contains__(self, heartbeat: str) -> bool:
        return heartbeat in self._forms

    def add(self, heartbeats: Sequence[Recognised], event: Any) -> set[HeartbeatId]:
        """Record the heartbeats of an event, and return those that first arrived in another form."""
        words: dict[str, int] = {}
        for text in tagged_strings(event) if heartbeats else ():
            digest = hash(text.encode(errors="replace").translate(None, b"0123456789"))
            words |= {tag[1]: digest for tag in TAG.finditer(text)}
        mentions = text_of(event).count(sender_of(heartbeats[0].id)) if len(heartbeats) == 1 else None
        others = set()
        for name in (seen.id for seen in heartbeats):
            first_words, first_mentions = form = self._forms.get(name, (words[name], mentions))
            put_bounded(self._forms, name, form, IDS_MAX)
            if first_words != words[name] or len({first_mentions, mentions} - {None}) > 1:
                others.add(name)
        return others


class Patience:
    """Learns how long a confirmation may follow a refusal that nothing ties to a send.

    The whole timeout would be too long: a heartbeat that met an expired login or a rate limit would be
    overdue before it is excused.
    """

    def __init__(self) -> None:
        self._took_s: deque[float] = deque(maxlen=TEXTS_MAX)
        self._refused: dict[str, float] = {}
        """When each heartbeat that was taken as refused was sent."""

    @property
    def wait_s(self) -> float:
        return max(PATIENCE_MIN_S, PATIENCE_FACTOR * max(self._took_s, default=inf))

    def add_confirmed(self, took_s: float) -> None:
        self._took_s.append(took_s)

    def add_refused(self, heartbeat: str, sent_at: float) -> None:
        put_bounded(self._refused, heartbeat, sent_at, ACCEPTED_MAX)

    def add_delivered(self, heartbeat: str, at: float) -> None:
        if heartbeat in self._refused:  # the chat has become slow
            self.add_confirmed(at - self._refused.pop(heartbeat))


class ChangedTexts:
    """Describes the first text that the chat has changed, beside the text that was sent."""

    def __init__(self) -> None:
        self._sent: deque[tuple[HeartbeatId, str]] = deque(maxlen=TEXTS_MAX)
        self._remark = ""
        self._is_described = False

    def add_sent(self, heartbeat: HeartbeatId, text: str) -> None:
        self._sent.append((heartbeat, text))

    def add_changed(self, heartbeat: HeartbeatId, event: Any) -> None:
        """Record that an event has delivered a heartbeat that is not intact."""
        if self._is_described or (sent := dict(self._sent).get(heartbeat)) is None:
            return
        received = next((text for text in tagged_strings(event) if heartbeat in text), "")
        tags = [tag for tag in TAG.finditer(received) if tag[1] == heartbeat]
        if not tags:
            return
        tag = tags[0]
        # The same string may have the messages of users before and after the heartbeat.
        beginnings = re.finditer(re.escape(sent[:12]), received[: tag.end()], re.IGNORECASE)
        begins_at = max((found.start() for found in beginnings), default=tag.start())
        is_cut = sent.startswith(received[begins_at:])
        received = received[begins_at : len(received) if is_cut else tags[-1].end()]
        differences = (at for at, letter in enumerate(sent) if received[at : at + 1] != letter)
        start = max(next(differences, 0) - QUOTED_CHARS // 2, 0)
        sent_part, received_part = (clean_text(text[start:], QUOTED_CHARS) for text in (sent, received))
        remedy = "if it does so by design, write `verbatim = false`"
        if is_cut:
            remedy = f"write `text_max = {len(received)}`"
            if len(received) < TEXT_MAX_MIN:
                remedy = (
                    f"a heartbeat needs {TEXT_MAX_MIN} characters, so allow the test clients longer messages"
                )
        self._remark = f'the chat changed a text: sent "{sent_part}", received "{received_part}"; {remedy}'
        self._is_described = True

    def take_remark(self) -> str:
        """Return the description once. Empty before there is one, and afterwards."""
        remark, self._remark = self._remark, ""
        return remark


class StepDeliveries:
    def __init__(self, wall: Callable[[], float]) -> None:
        self.known = KnownHeartbeats(wall)
        self.accepted_at: dict[str | int, float] = {}
        """By room: when the latest heartbeat that the chat accepted was sent."""
        self.accepted: deque[tuple[HeartbeatId, str | int, float]] = deque(maxlen=ACCEPTED_MAX)
        """The latest of these heartbeats, each with its room and the time at which it was sent."""
        self.unreplayed_at: dict[str, deque[float]] = {}
        """By canary: when its resumed event streams last lacked a heartbeat."""
        self.unsubscribed_at: dict[str, deque[float]] = {}
        """By canary: when the chat last ended its subscriptions."""
        self.has_delivered_mark = False
        """Whether a mark has confirmed a subscription, which shows that the description is right."""
        self.ids = MessageIds()
        self.forms = FirstForms()
        self.patience = Patience()
        self.changes = ChangedTexts()
