"""Limits the questions to the assistant of one shard, and learns how long its replies usually take."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from statistics import median

import trio

from canary.config.probes import DAY_S
from canary.config.records import ReplyLimits
from canary.events import CanaryName, Excuse, ReplyPart
from canary.events.fleet_memory import AskedQuestions
from canary.fleet.probes.chat import NotJudged

STORED_S = 1.5
"""An agent asks so long after it has counted the question. Its journal then has the count, even after a kill.
"""

TURN_S = 5.0
"""The longest time for which one question holds up the next.

A model may answer one at a time, so questions that began together would make each other slow.
"""

SLOW_FACTOR = 3
"""A part of a reply is slow if it takes this many times as long as usual."""

USUAL_REPLIES = 50
"""The usual time of a part is its median in so many replies."""


class Questioning:
    """The questions on `shard`. `memory` is `FleetMemory.questions`.

    `is_brief` is True in a spot check and a gate, which store nothing and know no usual times.
    """

    def __init__(
        self,
        limits: ReplyLimits,
        memory: dict[str, AskedQuestions],
        shard: str,
        wall_offset_s: float,
        is_brief: bool,
    ) -> None:
        self._limits = limits
        self._memory = memory
        self._shard = shard
        self._wall_offset_s = wall_offset_s
        self._is_brief = is_brief
        self._turn = trio.Lock()
        self._turn_ended = trio.Event()
        self._turn_ended.set()
        self._slow_askers: set[CanaryName] = set()
        """Those whose last reply was slow."""
        self._was_last_slow = False

    def allows_extra(self) -> bool:
        """Return whether a question outside the regular rounds may be asked now."""
        if self._shard not in self._memory:
            return self._limits.extra_per_day > 0
        today = self._today()
        return today.asked < self._limits.per_day and today.extra < self._limits.extra_per_day

    def require_allowance(self) -> None:
        """Raise NotJudged if all questions of the day have been asked."""
        if self._today().asked >= self._limits.per_day:
            limit = f"the {self._limits.per_day} questions of `per_day` in [probes.reply]"
            raise NotJudged(f"{limit} are used up until midnight UTC", Excuse.RATIONED)

    @asynccontextmanager
    async def turn(self, is_regular: bool) -> AsyncIterator[None]:
        """Count a question, and wait for its turn. Ask it in the block. Raises as `require_allowance`."""
        self.require_allowance()
        today = self._today()
        today.asked += 1
        today.extra += not is_regular
        if not self._is_brief:
            await trio.sleep(STORED_S)
        async with self._turn:
            with trio.move_on_after(TURN_S):
                await self._turn_ended.wait()
            ended = self._turn_ended = trio.Event()
        try:
            yield
        finally:
            ended.set()

    def _today(self) -> AskedQuestions:
        questions = self._memory.setdefault(self._shard, AskedQuestions())
        day = int((trio.current_time() + self._wall_offset_s) // DAY_S)
        if day != questions.day:
            questions.day, questions.asked, questions.extra = day, 0, 0
        return questions

    def judge_times(self, asker: CanaryName, times_s: Mapping[ReplyPart, float]) -> dict[ReplyPart, str]:
        """Return the slow parts of a right reply, each with its time in words. Learn from the others.

        A healthy model is slow now and then. So in an agent, a slow reply counts only if the one before it
        was slow too, on the shard or for this asker.
        """
        slow = {part: text for part in times_s if (text := self._slow_text(part, times_s[part]))}
        if self._is_brief:
            return slow
        is_repeated = self._was_last_slow or asker in self._slow_askers
        self._was_last_slow = bool(slow)
        if slow:
            self._slow_askers.add(asker)
            return slow if is_repeated else {}
        self._slow_askers.discard(asker)
        usual = self._today().times_s
        for part, took_s in times_s.items():
            usual[part] = [*usual.get(part, ()), round(took_s, 3)][-USUAL_REPLIES:]
        return {}

    def _slow_text(self, part: ReplyPart, took_s: float) -> str:
        slow_s = self._limits.slow_s
        if took_s <= slow_s:
            return ""
        if self._is_brief:
            # The total depends on the length of the reply, so no fixed limit fits it.
            limit = f"more than the {slow_s:g} s of `slow` in [probes.reply]"
            return "" if part is ReplyPart.TOTAL else f"{took_s:.1f} s, {limit}"
        usual_s = median(self._today().times_s.get(part) or [took_s])
        return f"{took_s:.1f} s, usually {usual_s:.1f} s" if took_s > SLOW_FACTOR * usual_s else ""
