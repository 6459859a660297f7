"""Gives each new incident of an agent an id of its own."""

from collections.abc import Callable, Sequence
from math import inf

from canary.events import FailureRecord, IncidentId

NewId = Callable[[float], IncidentId]
"""Returns the id of an incident, given the Unix time at which it opens.

Times that are a second apart must give different ids."""


class DistinctIds:
    """A `NewId` that returns a new id at each call, also within one second.

    It calls `new_id` with times that are at least a second apart. `carried` are the open incidents of an
    earlier run.
    """

    def __init__(self, new_id: NewId, carried: Sequence[FailureRecord]) -> None:
        self._new_id = new_id
        last_opened_wall = max((failure.opened_wall for failure in carried), default=-inf)
        # If the carried incidents opened together, their ids are up to a second each ahead of that time.
        self._used_wall = last_opened_wall + len(carried)

    def __call__(self, wall: float) -> IncidentId:
        self._used_wall = max(wall, self._used_wall + 1)
        return self._new_id(self._used_wall)
