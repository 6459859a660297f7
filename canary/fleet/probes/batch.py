"""Holds the state that the probes of one round share, and cleans up after them.

A *batch* is the probes of one round that share a step. For example, one message is sent, the *target*, and
the probes of editing, searching and reacting all refer to it. What the clean-up misses is deleted by the
*sweep*, which runs every ten minutes.

A *team* is up to three addresses of a shard, whose users probe each other. A `TeamEntry` is one of them, and
holds what outlasts a round.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import count

import trio

from canary.drivers import DriverError
from canary.drivers.probes import Action, Delete, DeleteFile, FunctionOff, Performed, Post
from canary.events import UNKNOWN, HeartbeatId, trace_id
from canary.fleet.probes.chat import NotJudged, ProbedChat
from canary.fleet.probes.probe import Probe
from canary.fleet.probes.questions import Questioning
from canary.fleet.probes.signal_source import ListenerSource
from canary.fleet.probes.step_report import perform
from canary.fleet.probes.users import ProbeUser
from canary.functions import Role
from canary.probe_plan import Team

EXCUSED_ROUNDS = 2
"""A shared step belongs to no single function. If it fails, its probes are not judged. But if it fails in
more than so many rounds in a row, that counts as a failure."""

CLEAN_UP_ATTEMPTS = 3
"""How often an action of the clean-up is tried while a rate limit refuses it. Other agents use the same
limits."""


def action_fields(action_id: str, channel: str) -> tuple[str, str, str]:
    """Return the fields with which every `Action` begins: id, channel and trace context.

    The context is a W3C `traceparent`: version, trace id, span id, and the flag "sampled". The trace id is
    computed from the action's id as from a heartbeat's, so that all calls of a round are in one trace.
    """
    span_id = blake2b(action_id.encode(), digest_size=8).hexdigest()
    return action_id, channel, f"00-{trace_id(HeartbeatId(action_id))}-{span_id}-01"


@dataclass(slots=True, eq=False)
class TeamEntry:
    """One address of a team: the user of each role there, and the state that lasts from round to round."""

    team: Team
    users: Mapping[Role, ProbeUser]
    chat: ProbedChat
    part: str
    """The name under which `canary.supervision` reports and counts the bugs in its probes."""
    deletes: bool
    """Whether the driver can delete the messages of the probes (`Capabilities.deletes_probes`)."""
    is_brief: bool
    """True in a spot check, which has no time for long waits."""
    calls_per_min: float
    """The chat's limit for one user and one type of call."""
    questioning: Questioning
    """The same for all entries of the shard."""
    round_numbers: Iterator[int] = field(default_factory=count)
    failures: Counter[str] = field(default_factory=Counter)
    """How many times in a row each shared step has failed."""

    def name_nodes(self) -> None:
        """Give the users without a session the node name that a connected user of this entry has got.

        Otherwise one node could appear under two names: that of the chat, and that of the configuration.
        """
        connected = [user for user in self.users.values() if user.has_session]
        if connected:
            for user in self.users.values():
                user.adopt_node(connected[0])

    def used_share(self, user: ProbeUser, kind: type[Action]) -> float:
        """Return the share of its limit that a user has used in the last minute for this type of call."""
        return self.chat.calls_in_minute(user.canary, kind) / self.calls_per_min

    def count_failure(self, obstacle: str) -> bool:
        """Count a failure of the shared step named `obstacle`. Return True if it is no longer excused."""
        self.failures[obstacle] += 1
        return self.failures[obstacle] > EXCUSED_ROUNDS


class ProbeBatch:
    """The probes of one prober and round that share a step, or a single probe. Call `clean_up` after them."""

    def __init__(self, entry: TeamEntry, probes: Sequence[Probe]) -> None:
        self.entry = entry
        self.probes = probes
        self.began_at = trio.current_time()
        self.listener: ListenerSource | None = None
        """None unless the chat reports the result to the agent's listener."""
        self.is_regular = True
        """False in an extra round and in the opening round."""
        self.target_id = ""
        """The id of the `Post` of the target."""
        self.target = Performed(self.began_at, UNKNOWN)
        """The chat's answer to it."""
        self.without_target: set[ProbeUser] = set()
        """The users that have not received it."""
        self.added_key = ""
        """If the batch adds a user to a channel: the key of the signal that this user must get about it."""
        self.late_reads: list[Callable[[], Awaitable[None]]] = []
        """Tasks that keep looking for the target after a probe's deadline. They run before the clean-up."""
        self._numbers = count()
        self._undo: list[tuple[ProbeUser, Action]] = []

    def action_fields(self, channel: str = "") -> tuple[str, str, str]:
        """Return the first fields of a new `Action`, with a new id. `channel` defaults to `Team.common`."""
        action_id = f"{self.probes[0].id}.{next(self._numbers)}"
        return action_fields(action_id, channel or self.entry.team.common)

    async def call(self, user: ProbeUser, action: Action) -> Performed:
        """Make a call that is a step of all the probes. It comes before their main calls and deadlines."""
        await self.entry.chat.wait_turn(user.canary, action)
        return await perform(self.entry.chat, user, action, self.probes, self.probes[0].step_deadline_at)

    async def wait_for_others(self, probe: Probe) -> None:
        """Wait until no other probe of the batch needs the result of the shared step."""
        for sibling in self.probes:
            if sibling is not probe:
                await sibling.released.wait()

    def undo_later(self, user: ProbeUser, action: Action) -> None:
        """Add an action to the clean-up, which runs the last one first."""
        self._undo.append((user, action))

    def delete_later(self, user: ProbeUser, post: Action, posted: Performed) -> None:
        """Add the deletion of a message to the clean-up.

        A message with a file is deleted after the file, because the sweep finds a file only by its message.
        """
        if not self.entry.deletes:
            return
        deletion = Delete(*self.action_fields(post.channel), posted.ref)
        if isinstance(post, Post) and post.file:
            self._undo.insert(0, (user, deletion))  # it runs last
        else:
            self._undo.append((user, deletion))

    def drop_from_clean_up(self, is_done: Callable[[Action], bool]) -> None:
        """Remove actions from the clean-up, because a probe has made them."""
        self._undo = [(user, action) for user, action in self._undo if not is_done(action)]

    async def clean_up(self) -> None:
        """Make the actions of the clean-up. What a failed one leaves behind is for `ProbeDriver.sweep`.

        If this is cancelled, another call goes on with the action that was under way.
        """
        while self._undo:
            user, action = self._undo[-1]
            is_done = await self._perform_undo(user, action)
            self._undo.pop()
            if not is_done and isinstance(action, DeleteFile):
                # The sweep finds a file through its message, so that must stay.
                self.drop_from_clean_up(lambda later: isinstance(later, Delete))

    async def _perform_undo(self, user: ProbeUser, action: Action) -> bool:
        """Return False if the action has failed, and may succeed later."""
        chat = self.entry.chat
        for _ in range(CLEAN_UP_ATTEMPTS):
            try:
                await chat.wait_turn(user.canary, action)
                await chat.perform(user.canary, action)
                return True
            except FunctionOff:
                return True  # the chat does not permit this action, so no later attempt would succeed
            except DriverError, NotJudged:
                if not chat.is_held(user.canary, action):
                    break  # only the pause of a rate limit is worth another attempt
        return False
