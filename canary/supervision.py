"""Keeps a bug in one part of an agent from ending the others.

A *part* is a long-lived task or a step outside the judge, such as the probes of a shard or the export of
traces. Its name is shown to the operator and is the label of a metric, so it must come from the code or the
configuration, and never from a chat.

    nursery.start_soon(keep_running, "clean-up of us-east", remove_old_heartbeats, driver)

    with isolated("metrics"):
        count(event)

The supervisor is a context variable, as the handlers of `logging` are global: every task of the agent
inherits it, and no layer has to pass it on. Outside `supervising`, as in the test of a single part, these
functions catch nothing.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from math import inf
from random import Random

import trio

from canary.backoff import backoff_s
from canary.errors import bug_text, innermost_errors

RESTART_FIRST_S, RESTART_MAX_S = 1.0, 30.0
"""The first and the longest wait before a part that has failed starts again."""

RECOVERED_AFTER_S = 60.0
"""A part counts as failing for this time after a bug.

It is longer than any wait, so a part that fails at each start always counts.
"""

REPEAT_AFTER_S = 60.0
"""The same bug in the same part is reported at most once in this time."""


class Supervisor:
    """Counts the bugs in the parts of an agent, and calls `say` with a line for the operator about each."""

    def __init__(self, say: Callable[[str], None], random: Random) -> None:
        self.random = random
        self.bugs: Counter[str] = Counter()
        """The number of bugs so far, by part."""
        self._say = say
        self._failed_at: dict[str, float] = {}
        self._reported_at: dict[str, float] = {}

    def failing_parts(self) -> list[str]:
        """Return the parts that have had a bug within `RECOVERED_AFTER_S`, in alphabetical order."""
        since_at = trio.current_time() - RECOVERED_AFTER_S
        return sorted(part for part, failed_at in self._failed_at.items() if failed_at > since_at)

    def count(self, part: str) -> None:
        """Count a bug in a part that the caller reports itself."""
        self.bugs[part] += 1
        self._failed_at[part] = trio.current_time()

    def record(self, part: str, error: BaseException) -> None:
        """Count a bug in a part, and report it unless the same one was reported within `REPEAT_AFTER_S`."""
        self.count(part)
        now = trio.current_time()
        line = f"canary: {bug_text(error)}: a bug interrupted one part ({part}); the agent continues"
        if now >= self._reported_at.get(line, -inf) + REPEAT_AFTER_S:
            self._reported_at[line] = now
            self._say(line)


_supervisor: ContextVar[Supervisor | None] = ContextVar("supervisor", default=None)


def current_supervisor() -> Supervisor | None:
    """Return the supervisor of the calling task, or None outside `supervising`."""
    return _supervisor.get()


@contextmanager
def supervising(say: Callable[[str], None], random: Random) -> Iterator[Supervisor]:
    """Supervise the parts that run in the `with` block, also in tasks that are started there.

    Inside another such block, the outer supervisor stays. So its counts continue when a reload replaces the
    agent.
    """
    supervisor = current_supervisor() or Supervisor(say, random)
    token = _supervisor.set(supervisor)
    try:
        yield supervisor
    finally:
        _supervisor.reset(token)


class isolated:
    """A context manager that records any exception of its block as a bug in `part`, and then continues.

    A cancellation passes, also if it is in one group with a bug. So do the exceptions in `fatal`, which are
    meant to end the agent.
    """

    __slots__ = ("_fatal", "_part", "failed")

    def __init__(self, part: str, fatal: tuple[type[Exception], ...] = ()) -> None:
        self._part, self._fatal = part, fatal
        self.failed = False
        """True after the block if a bug has ended it."""

    def __enter__(self) -> isolated:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> bool:
        if error is None or (supervisor := current_supervisor()) is None:
            return False
        bugs = [inner for inner in innermost_errors(error) if self._is_bug(inner)]
        if not bugs:
            return False
        self.failed = True
        supervisor.record(self._part, bugs[0])
        if isinstance(error, BaseExceptionGroup) and (others := error.split(lambda inner: inner in bugs)[1]):
            raise others from None
        return True

    def _is_bug(self, error: BaseException) -> bool:
        return isinstance(error, Exception) and not isinstance(error, self._fatal)


async def keep_running[*Arguments](
    part: str,
    task: Callable[[*Arguments], Awaitable[object]],
    *arguments: *Arguments,
    fatal: tuple[type[Exception], ...] = (),
) -> None:
    """Run `task(*arguments)` until it returns. After each bug in it, wait and call it again.

    The task must be able to continue from whatever state the bug has left, and must not report what it has
    missed as a success. The exceptions in `fatal` pass.
    """
    failures = 0
    while True:
        started_at = trio.current_time()
        with isolated(part, fatal):
            await task(*arguments)
            return
        if trio.current_time() - started_at > RECOVERED_AFTER_S:
            failures = 0
        failures += 1
        supervisor = current_supervisor()
        assert supervisor is not None, "without a supervisor, the bug has passed"
        await trio.sleep(backoff_s(failures, RESTART_FIRST_S, RESTART_MAX_S, supervisor.random))
