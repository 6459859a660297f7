"""The faults of an agent that outlast a run, so that each of them alerts once."""

from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from canary.events import Attached, Blind, ClockWrong, Event, EventHandlers


def is_refused_start(fault: Blind | ClockWrong | None) -> bool:
    return isinstance(fault, Blind) and fault.is_start_refused


class OwnFaults:
    """Ends the `carried` faults of the run before, and reports a refused start. `outputs` get the events."""

    def __init__(
        self, carried: Iterable[Blind | ClockWrong], outputs: Sequence[Callable[[Event], None]]
    ) -> None:
        self._carried = {type(fault): fault for fault in carried}
        self._outputs = outputs
        self.handlers = EventHandlers(
            {Attached: self._observe_session, Blind: self._hand_over, ClockWrong: self._hand_over}
        )

    def report_refused_start(self, reason: str, now: float) -> None:
        """Report that the agent ends without watching, unless an earlier run has reported that."""
        if not is_refused_start(self._carried.get(Blind)):
            self._report(Blind(now, now, reason, over=False, is_start_refused=True))

    def end_unseen(self, now: float) -> None:
        """After a whole scheduled run, end the faults that it has not had."""
        for fault in self._carried.values():
            if not is_refused_start(fault):
                self._report(replace(fault, at=now, over=True))

    def _observe_session(self, event: Attached) -> None:
        if is_refused_start(self._carried.get(Blind)):
            self._report(replace(self._carried.pop(Blind), at=event.at, over=True))

    def _hand_over(self, fault: Blind | ClockWrong) -> None:
        # This run has the fault too, so the part that has found it reports its end.
        self._carried.pop(type(fault), None)

    def _report(self, fault: Blind | ClockWrong) -> None:
        for output in self._outputs:
            output(fault)
