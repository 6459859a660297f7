"""Findings about probes: whether a function worked for each user."""

from msgspec import Struct

from canary.events.errors import ErrorCode
from canary.events.facts import Excuse, ProbeStep, ReplyPart
from canary.events.heartbeats import CanaryName, End, HeartbeatId, Route
from canary.events.verdicts import Kind


class Observation(Struct, frozen=True, gc=False):
    """What one test client saw in the test of a chat function, such as whether an edit reached it.

    In some tests the client must see nothing, for example after it was removed from the channel.
    """

    receiver: End
    failed: Kind | None = None
    """The kind of failure. None if it worked, or if it was not judged."""
    latency_s: float | None = None
    reason: str = ""
    """The error text of a failure, or why it was not judged."""
    is_judged: bool = True
    """False if nothing can be concluded: the user had no session, or the agent had a fault."""
    cause: Excuse | None = None
    """Why it was not judged, for code. None for any other cause."""
    code: ErrorCode | None = None
    """The class of the error in `reason`, if it has one."""


class Probed(Struct, frozen=True, gc=False):
    """The result of one test of a chat function, such as editing.

    Each scheduled test has exactly one result.
    """

    id: HeartbeatId
    function: str
    shard: str
    sender: End
    due_at: float
    due_wall: float
    at: float
    observations: tuple[Observation, ...]
    """One for each route from the sender.

    If the chat refused the probe, all have failed. If it was skipped, none is judged.
    """
    steps: tuple[ProbeStep, ...] = ()
    remedy: str = ""
    """What the operator must change, if the function is switched off and has not worked before.

    No observation is judged then.
    """

    @property
    def has_failed(self) -> bool:
        """True if the probe failed for at least one user."""
        return any(observation.failed is not None for observation in self.observations)

    @property
    def is_judged(self) -> bool:
        """True if there is an observation, and all are judged."""
        return bool(self.observations) and all(observation.is_judged for observation in self.observations)

    @property
    def reply_times_s(self) -> dict[ReplyPart, float]:
        """The time of each part of an assistant's reply that has arrived, also if it was slow."""
        arrived = (step for step in self.steps if step.is_slow or not step.error)
        return {step.part: step.at - step.began_at for step in arrived if step.part}


class ProbesDue(Struct, frozen=True, gc=False):
    """A request for extra probes of a function, because it has failed or its incident is open."""

    function: str
    shard: str
    senders: tuple[CanaryName, ...]
    """The users that must each make one now."""
    at: float
    short_until_at: float | None = None
    """Until this time the regular probes of all users are as short as the extra ones.

    `senders` may then be empty.
    """
    routes: tuple[Route, ...] = ()
    """The routes that a probe with a single receiver prefers, because only they can show the end of the
    failure.
    """
