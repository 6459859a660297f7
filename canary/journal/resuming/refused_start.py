"""The alert about a start that the chat has refused. It outlasts the run, so that it is sent once."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from canary.events import Attached, Blind, Event, EventHandlers


class RefusedStart:
    """Reports a refused start, and its end, to `outputs`. `last` is the alarm of the run before."""

    def __init__(self, last: Blind | None, outputs: Sequence[Callable[[Event], None]]) -> None:
        self._open = last if last is not None and last.is_start_refused else None
        self._outputs = outputs
        self.handlers = EventHandlers({Attached: self._observe_session, Blind: self._hand_over})

    def report(self, reason: str, now: float) -> None:
        """Report that the agent ends without watching, unless an earlier run has reported that."""
        if self._open is None:
            self._pass_on(Blind(now, now, reason, over=False, is_start_refused=True))

    def _observe_session(self, event: Attached) -> None:
        if self._open is not None:
            self._pass_on(replace(self._open, at=event.at, over=True))
            self._open = None

    def _hand_over(self, _: Blind) -> None:
        # Both have one alert, so the judge reports its end.
        self._open = None

    def _pass_on(self, alarm: Blind) -> None:
        for output in self._outputs:
            output(alarm)
