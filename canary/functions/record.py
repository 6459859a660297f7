"""The record of a function. No field has a default, so mypy reports a record that leaves one out."""

from dataclasses import dataclass
from enum import Enum, Flag, auto


class Role(Enum):
    """What a user of the probes is for. The value is a part of its name: `REGION-ROLE-ENTRY`."""

    PROBER = "probe"
    PEER = "peer"
    """Sees what the probers do.

    It also acts, so that the two share the load within the rate limits of a user.
    """
    STARTER = "start"
    """Opens a session and closes it at once."""
    VISITOR = "visit"
    """Changes its presence."""
    READER = "read"
    """Gets no other messages than those whose unread count is probed."""
    AWAY = "away"
    """Is offline, and then catches up."""
    OFFLINE = "push"
    """Is always offline, and gets push notifications."""
    IDLE = "idle"
    """Has a session that gets no event between two probes."""
    LONG_IDLE = "rest"
    """Has a session that gets no event for many minutes."""
    ASKER = "ask"
    """Opens a session, and asks the assistant a question in a channel of its own."""


class Reach(Enum):
    """The entries of its team at which the result of one probe must be seen."""

    ALL = "all"
    NEXT = "next"
    """One, and another one in each round, because each would need calls of its own."""
    OWN = "own"


class SharedStep(Enum):
    """A step that is made once in a round.

    It comes before the probes of all functions that name it and have the same period.
    """

    TARGET = "target"
    """The prober sends a message to which the probes refer."""
    MEMBERSHIP = "membership"
    """The prober adds a guest to its own channel, and the guest joins.

    The guest is removed before the round ends.
    """


class Trait(Flag):
    """What other code must know about a function. Test with `Trait.NAME in function.traits`."""

    NONE = 0
    NEEDS_NEW_SESSION = auto()
    """It logs in or opens a session, so it fails while the shard is `unconnectable`."""
    NEEDS_STORE = auto()
    """It reads stored messages, so it fails while the shard is `unreadable`."""
    TESTS_CONNECTING = auto()
    """It tests what a canary's renewal tests.

    After a failed probe the canaries renew their sessions, so that one fault pages once.
    """
    OCCUPIES_RECEIVER = auto()
    """A probe needs its receiver for most of a period.

    The probers of a team begin together, so that each finds its receiver free.
    """
    HAS_SHORT_FORM = auto()
    """Its extra probes leave out the long wait of a regular one.

    They count only if they show the failure too.
    """
    EXPECTS_NO_DELIVERY = auto()
    """The receivers must get nothing.

    The actor's own session proves that the message was delivered to members.
    """
    DELETES_TARGET = auto()
    """A probe deletes the message of `SharedStep.TARGET`, which saves the clean-up a call."""
    TESTS_SHARED_STEP = auto()
    """Its shared step is the function itself, so the first failure of that step counts."""
    READS = auto()
    """Its result is the answer to a call, and not an event. So a late result is a slow answer."""
    EXCLUSIVE = auto()
    """A probe changes a state of its users, such as typing.

    So the next probe of the same prober must wait for its end.
    """
    DIRECT = auto()
    """Each of its routes is a direct chat of two users."""
    LOGS_IN = auto()
    """A probe presents the credentials of its account, which makes only one login at a time."""
    BY_DEFAULT = auto()
    """The configuration sets this for a function that the shard does not list. Its user has no session and no
    channel, and a check or a gate leaves it out. Without a result it is named as not tested, and the agent is
    still green."""
    COSTS_MONEY = auto()
    """A probe is a question to a model. It is made only on request, and counts against `per_day`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Participants:
    """The users of a probe: the one that acts, and those that must see the result."""

    actor: Role
    receivers: tuple[Role, ...]
    reach: Reach

    @property
    def roles(self) -> tuple[Role, ...]:
        """Each role once, the actor's first."""
        return tuple(dict.fromkeys((self.actor, *self.receivers)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """The calls of one probe, without its shared step. A fraction is an average."""

    calls: float
    """Those that no other field counts. Opening a session is one."""
    messages: float
    deletions: float
    """The messages that the clean-up deletes."""
    reads: int
    """The calls of each receiver."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FunctionWording:
    """The words of a briefing about a function.

    `[do|did]` gives a verb for an incident that lasts and for one that is over.
    """

    noun: str
    """What users do or get, in the plural."""
    check: str
    """Where to look if the failure is not limited to a build or to some nodes."""
    missing: str
    """What happens if the call succeeds and its result does not come."""
    wrong: str
    """What happens if the result comes and is wrong."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Function:
    """A function of a chat, and how it is probed.

    The configuration can change `period_s`, `deadline_s` and `pages`.
    """

    name: str
    """As in the configuration, in labels and in JSON."""
    title: str
    """For people, as a noun in lower case."""
    works: str
    """What a probe proves, as a clause for people."""
    period_s: float
    """The time between two probes of one prober."""
    deadline_s: float
    """The time within which the result of the last step must arrive."""
    pages: bool
    """False: an incident makes a ticket instead of a page."""
    quick: bool
    """Whether `canary check` and `canary gate` have the time to probe it."""
    users: Participants
    shared_step: SharedStep | None
    cost: Cost
    wording: FunctionWording
    traits: Trait

    @property
    def is_default(self) -> bool:
        return Trait.BY_DEFAULT in self.traits

    @property
    def is_local(self) -> bool:
        """Whether a probe uses only one node."""
        return self.users.reach is Reach.OWN

    @property
    def needs_long_wait(self) -> bool:
        """Whether a probe proves nothing unless it takes most of a period."""
        return Trait.OCCUPIES_RECEIVER in self.traits and Trait.HAS_SHORT_FORM not in self.traits
