"""A scene: the probes of one round that share steps, such as all that refer to the target, and the clean-up after them."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import count

import trio

from canary.drivers import DriverError
from canary.drivers.probes import Action, Delete, Performed
from canary.events import UNKNOWN, HeartbeatId, trace_id
from canary.fleet.probes.chat import Chat, NotJudged
from canary.fleet.probes.probe import Probe, perform
from canary.fleet.probes.users import ListenerWitness, User
from canary.functions import Role
from canary.probe_plan import Team

EXCUSED_ROUNDS = 2
"""For so many rounds in a row, a failed step that belongs to no function only keeps probes from being judged. Then it counts."""


def head_of(action: str, channel: str) -> tuple[str, str, str]:
    """Return the first arguments of an `Action` with this id: id, channel and trace context."""
    span = blake2b(action.encode(), digest_size=8).hexdigest()
    return action, channel, f"00-{trace_id(HeartbeatId(action))}-{span}-01"


@dataclass(slots=True, eq=False)
class Lane:
    """One entry of a team: the user of each role, and what its rounds remember."""

    team: Team
    users: Mapping[Role, User]
    chat: Chat
    deletes: bool
    """As `Capabilities.deletes_probes`."""
    is_brief: bool
    """True in a spot check, which has no time for long waits."""
    rounds: Iterator[int] = field(default_factory=count)
    failures: Counter[str] = field(default_factory=Counter)
    """How many times in a row each shared step has failed."""

    def name_nodes(self) -> None:
        """Give the users without a session the node of those with one. The chat may name it otherwise than the configuration."""
        if connected := next((user for user in self.users.values() if not user.trouble), None):
            for user in self.users.values():
                user.adopt_node(connected)

    def has_lasted(self, obstacle: str) -> bool:
        """Count a failure of a shared step. Return True if it is no longer excused."""
        self.failures[obstacle] += 1
        return self.failures[obstacle] > EXCUSED_ROUNDS


class Scene:
    """Probes of one round that share steps, or a single one. Call `clean_up` after them."""

    def __init__(self, lane: Lane, probes: Sequence[Probe]) -> None:
        self.lane = lane
        self.probes = probes
        self.began_at = trio.current_time()
        self.listener: ListenerWitness | None = None
        """None unless the chat reports the result to the agent's listener."""
        self.target_id = ""
        """The id of the `Post` of the target."""
        self.target = Performed(self.began_at, UNKNOWN)
        """The chat's answer to it."""
        self.without_target: set[User] = set()
        """The users that have not received it."""
        self.added_key = ""
        """The key of the signal that tells the guest that it was added."""
        self._numbers = count()
        self._undo: list[tuple[User, Action]] = []

    def head(self, channel: str = "") -> tuple[str, str, str]:
        """Return the first arguments of a new `Action`. The default is the team's common channel."""
        return head_of(f"{self.probes[0].id}.{next(self._numbers)}", channel or self.lane.team.common)

    async def call(self, user: User, action: Action) -> Performed:
        """Make a call that is a step of all the probes, before any of them is sent."""
        await self.lane.chat.wait_turn(user.canary, action)
        return await perform(self.lane.chat, user, action, self.probes, self.probes[0].until)

    async def wait_for_others(self, probe: Probe) -> None:
        for other in self.probes:
            if other is not probe:
                await other.released.wait()

    def undo(self, user: User, action: Action) -> None:
        """Add an action to the clean-up, which runs the last one first."""
        self._undo.append((user, action))

    def delete_later(self, user: User, post: Action, posted: Performed) -> None:
        if self.lane.deletes:
            self.undo(user, Delete(*self.head(post.channel), posted.ref))

    def forget(self, is_done: Callable[[Action], bool]) -> None:
        """Remove actions from the clean-up, because a probe has made them."""
        self._undo = [(user, action) for user, action in self._undo if not is_done(action)]

    async def clean_up(self) -> None:
        """Make each action of the clean-up once. What a failed one leaves behind is for `ProbeDriver.sweep`.

        If this is cancelled, another call goes on with the action that was under way.
        """
        while self._undo:
            user, action = self._undo[-1]
            with suppress(DriverError, NotJudged):
                await self.lane.chat.wait_turn(user.canary, action)
                await self.lane.chat.perform(user.canary, action)
            self._undo.pop()
