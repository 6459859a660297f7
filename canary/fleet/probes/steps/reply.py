"""The steps of `reply`: a user asks the assistant, and follows the reply to its end.

    the reply                                           the probe is
    does not begin, or does not end, by the deadline    undelivered
    lacks a chunk or the expected text, breaks off,     corrupted
    or exceeds a limit
    has a part that is slow (`questions.py`)            late

Each `ReplyPart` is reported as a step, and the error of that step states what was wrong. No error quotes the
reply.
"""

from dataclasses import dataclass, field
from typing import NoReturn

import trio

from canary.drivers import probes as do
from canary.drivers.probes import Chunk, IncomingReply, ReplyEnd
from canary.events import Alive, ProbeStep, ReplyPart
from canary.fleet.probes.batch import ProbeBatch
from canary.fleet.probes.probe import Probe, Seen
from canary.fleet.probes.signal_wait import ALIVE_EVERY_S
from canary.fleet.probes.steps.parts import needed_session
from canary.fleet.probes.steps.table import steps_of
from canary.lists import number_text

CHARS_MAX, CHUNKS_MAX = 100_000, 10_000
"""A longer reply is cut off, and fails."""

SLOW_WORDS = {
    ReplyPart.FIRST_CHUNK: "the first chunk took",
    ReplyPart.LONGEST_PAUSE: "the reply stalled for",
    ReplyPart.TOTAL: "the whole reply took",
}


@dataclass(slots=True)
class ReplyProgress:
    """What has arrived of one reply. Pass each event to `add`, until `ended_at` is set."""

    asked_at: float
    expected: str
    first_at: float | None = None
    """When the first text arrived."""
    ended_at: float | None = None
    pause: tuple[float, float] | None = None
    """The begin and the end of the longest pause after the first text."""
    problem: str = ""
    """The first thing that was wrong."""
    chunks: int = 0
    _text: str = field(default="", repr=False)
    _grown_at: float = 0.0
    _number: int | None = None
    _is_joined: bool = False
    """Whether `_text` consists of chunks, so that a missing one shows in it."""

    def add(self, event: Chunk | ReplyEnd) -> None:
        if isinstance(event, ReplyEnd):
            self._end(event)
            return
        self.chunks += 1
        self._check_number(event.number)
        self._is_joined = not event.is_whole
        self._set_text(event.text if event.is_whole else self._text + event.text, event.at)
        if len(self._text) > CHARS_MAX or self.chunks > CHUNKS_MAX:
            self._cut_off(event.at)

    def _set_text(self, text: str, at: float) -> None:
        if text != self._text:
            self._note_pause(at)
            self._text, self._grown_at = text, at
            if self.first_at is None:
                self.first_at = at

    def _note_pause(self, until: float) -> None:
        longest_s = self.pause[1] - self.pause[0] if self.pause else -1.0
        if self.first_at is not None and until - self._grown_at > longest_s:
            self.pause = self._grown_at, until

    def _check_number(self, number: int | None) -> None:
        if number is None:
            return
        if self._number is None and number > 1:
            self._fail(f"chunks are missing: the first has the number {number}")
        elif self._number is not None and number != self._number + 1:
            self._fail(f"chunks are missing or out of order: number {number} followed {self._number}")
        self._number = number

    def _end(self, end: ReplyEnd) -> None:
        if end.problem:
            self._fail(f"the reply broke off after {number_text(self.chunks, 'chunk')}: {end.problem}")
        if end.count is not None and end.count != self.chunks:
            self._fail(f"the chat sent {number_text(end.count, 'chunk')}, and {self.chunks} arrived")
        if end.text is not None:
            # A chat may trim the text at the end, or remove the model's markup from it.
            if self._is_joined and "".join(end.text.split()) not in "".join(self._text.split()):
                self._fail("chunks are missing: together they lack a part of the text at the reply's end")
            self._set_text(end.text, end.at)
        self._note_pause(end.at)
        self.ended_at = end.at
        if len(self._text) > CHARS_MAX:
            self._cut_off(end.at)
        if not self._text:
            self._fail("the reply is empty")
        if self.expected.casefold() not in self._text.casefold():
            size = number_text(len(self._text), "character")
            self._fail(f"the reply of {size} lacks the expected text `{self.expected}`")

    def _cut_off(self, at: float) -> None:
        self._fail(f"the reply was cut off at the limit of {CHARS_MAX} characters or {CHUNKS_MAX} chunks")
        self.ended_at = at

    def _fail(self, problem: str) -> None:
        self.problem = self.problem or problem

    def spans(self) -> dict[ReplyPart, tuple[float, float]]:
        """Return the begin and the end of each part that has arrived."""
        spans = {}
        if self.first_at is not None:
            spans[ReplyPart.FIRST_CHUNK] = self.asked_at, self.first_at
        if self.ended_at is not None:
            if self.pause is not None:
                spans[ReplyPart.LONGEST_PAUSE] = self.pause
            spans[ReplyPart.TOTAL] = self.asked_at, self.ended_at
        return spans


@steps_of("reply", actions=[do.Ask, do.EndConversation], notices=[])
async def reply(probe: Probe, batch: ProbeBatch) -> None:
    asker, questioning = probe.actor, batch.entry.questioning
    questioning.require_allowance()  # before a session is opened for nothing
    ask = do.Ask(*batch.action_fields(batch.entry.team.own_channel(asker.canary)))
    async with needed_session(probe, asker):
        async with questioning.turn(batch.is_regular):
            batch.undo_later(asker, do.EndConversation(*batch.action_fields(ask.channel), ask.id))
            asked = await probe.send(ask)
            assert asked.reply is not None
            progress = await _follow(probe, asked.reply)
        if progress.ended_at is None:
            _report_missing(probe, progress)
        else:
            _report_ended(probe, batch, progress, progress.ended_at)
        await batch.clean_up()  # it may need the session


async def _follow(probe: Probe, incoming: IncomingReply) -> ReplyProgress:
    """Read a reply until it ends, or until the probe's deadline."""
    progress = ReplyProgress(incoming.asked_at, incoming.expected)
    try:
        with trio.move_on_at(probe.step_deadline_at):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_keep_reporting_life, probe)
                while progress.ended_at is None:
                    progress.add(await incoming.receive())
                nursery.cancel_scope.cancel()
    finally:
        await incoming.aclose()
    return progress


async def _keep_reporting_life(probe: Probe) -> NoReturn:
    # The judge counts a missing result only if its session is alive.
    while True:
        await trio.sleep(min(ALIVE_EVERY_S, probe.function.deadline_s / 4))
        probe.report(Alive(probe.actor.name, probe.actor.sign_of_life(probe.sent_at)))
        probe.actor.ping()


def _report_missing(probe: Probe, progress: ReplyProgress) -> None:
    limit = f"within {probe.function.deadline_s:g} s"
    if progress.first_at is None:
        part, error = ReplyPart.FIRST_CHUNK, f"the reply did not begin {limit}"
    else:
        chunks = number_text(progress.chunks, "chunk")
        part, error = ReplyPart.TOTAL, f"the reply began, and did not end {limit}; {chunks} arrived"
    _report_parts(probe, progress.spans() | {part: (progress.asked_at, trio.current_time())}, {part: error})


def _report_ended(probe: Probe, batch: ProbeBatch, progress: ReplyProgress, ended_at: float) -> None:
    spans = progress.spans()
    if progress.problem:
        _report_parts(probe, spans, {ReplyPart.TOTAL: progress.problem})
    else:
        times_s = {part: at - began_at for part, (began_at, at) in spans.items()}
        slow = batch.entry.questioning.judge_times(probe.actor.name, times_s)
        _report_parts(probe, spans, {part: f"{SLOW_WORDS[part]} {slow[part]}" for part in slow}, is_slow=True)
    probe.receive(probe.actor, Seen(ended_at, intact=not progress.problem))


def _report_parts(
    probe: Probe,
    spans: dict[ReplyPart, tuple[float, float]],
    errors: dict[ReplyPart, str],
    is_slow: bool = False,
) -> None:
    for part, (began_at, at) in spans.items():
        name = "whole reply" if part is ReplyPart.TOTAL else part.value
        error = errors.get(part, "")
        probe.report(
            ProbeStep(name, probe.actor.name, began_at, at, error, is_slow=is_slow and bool(error), part=part)
        )
