"""What a kind of alert destination provides. `receivers/` has one file for each kind."""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from random import Random
from socket import gethostname
from typing import Any, ClassVar

from canary.config import Destination, Secret
from canary.config.table import Table
from canary.outputs.alerts.attempt import AttemptResult, HttpSender
from canary.outputs.alerts.memory import AlertMemory
from canary.outputs.alerts.notifications import Notification
from canary.outputs.alerts.queue import DueNotification, Refresh
from canary.outputs.alerts.standing import StandingKeys
from canary.outputs.alerts.times import AlertTimes
from canary.plan import Plan

REPEAT_MIN_S = 60.0

LOOPBACK = re.compile(r"//([^/]*@)?(localhost|127\.[0-9.]+|\[::1\])(?![\w.-])", re.IGNORECASE)

REPEAT_KEY = {
    "repeat": "Sends a reminder if an incident is still open this long after the last message about it, "
    'such as `"1h"`. At least `"1m"`. Default: no reminders.'
}


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What all receivers of an agent share."""

    sender: HttpSender
    random: Random
    say: Callable[[str], None]
    """Called with a message for the operator."""
    memory: AlertMemory = field(default_factory=AlertMemory)
    times: AlertTimes = field(default_factory=AlertTimes)
    has_collector: Callable[[], bool] = lambda: True
    standing: StandingKeys | None = None
    """Set in a scheduled run."""
    plan: Plan | None = None


@dataclass(frozen=True, slots=True)
class ReceiverNeeds:
    """What a service that opens and closes alerts needs. The default is that of a chat."""

    keys: bool = False
    """Each page has a new `DueNotification.key`, and each key gets an end. `CLOSED` must not resolve it."""
    updates_trigger: bool = False
    """An update opens a closed alert again, so the service gets none about a recovery."""
    acknowledgements: bool = False
    """It gets the stage `acknowledged`."""
    common_suffix: str = ""
    """If a key can be used again after its end: a dot and a digest of the account, with which its keys
    end.
    """
    standing_keys: bool = False
    """It ignores the end of a key that is not open, so scheduled runs can use those of `standing.py`."""


class Receiver(ABC):
    """Sends notifications to one destination. Each kind of destination, such as Slack, is a subclass.

    The notifier keeps a queue for each address, repeats failed attempts and reports them.
    """

    about: ClassVar[str]
    """One sentence for the reference."""
    keys: ClassVar[Mapping[str, str]]
    """Each key that `read` accepts -> its text in the reference, with the default if it has one."""
    events: ClassVar[tuple[type, ...]] = ()
    """The types of the agent's events that `observe` needs.

    For most successes, `observe_success` is called instead.
    """
    is_notified: ClassVar[bool] = True
    """False if `send` gets only test alerts."""
    is_paced: ClassVar[bool] = True
    """False if it gets every state from every agent, and decides itself what people read.

    See `fleet/messages.py`.
    """

    def __init__(self, destination: Destination, around: Surroundings) -> None:
        self.destination = destination
        self.around = around
        self.part = f"alerts to {destination.name}"
        """The name under which the supervisor reports a bug in this receiver."""

    @staticmethod
    @abstractmethod
    def read(table: Table, /) -> Destination:
        """Return the destination that a table `[alerts.NAME]` describes, and report its problems there.

        A setting that `Destination` has no field for belongs in a subclass of it.
        """

    @abstractmethod
    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        """Make one attempt, with the present content of all secrets. The result must contain no secret."""

    async def route_of_test(self, address: Secret, test: Notification) -> str:
        """Return where the service has passed on a test like this, as text. Empty if it has no routes."""
        return ""

    def continue_alert(self, address: Secret, earlier: Notification, notice: Notification) -> None:  # noqa: B027 - optional
        """Unless `is_paced`: send a new incident under the alert of the one that it has taken over."""

    def addresses(self) -> dict[str, Secret]:
        """Return the addresses that get every notification, each under a key that lasts across reloads.

        The only URL of a destination has an empty key, so that a renewed URL continues where the old one
        stopped.
        """
        return {"": self.destination.urls[0]}

    def refresh(self) -> Refresh:
        """Return when the same notification is sent again."""
        return Refresh(self.destination.repeat_s)

    def needs(self, address: Secret) -> ReceiverNeeds:
        return ReceiverNeeds()

    def identity(self, address: Secret) -> str:
        """Return a text that is equal for two agents only if their messages reach the same readers.

        It may be secret.
        """
        return on_this_host(address.reveal())

    def digest(self, address: Secret) -> str:
        """Return the name by which peers recognise an address.

        The status shows it, so it is too short to reveal a secret.
        """
        identity = f"{self.destination.kind} {self.identity(address)}"
        if self.needs(address).keys:
            identity += " with keys"
        return blake2b(identity.encode(errors="replace"), digest_size=6).hexdigest()

    def observe(self, event: Any) -> None:  # noqa: B027 - optional
        """Take an event of the agent, unless `events` is empty.

        It may be of another type than those listed there.
        """

    def observe_success(self, at: float) -> None:  # noqa: B027 - optional
        """Take the monotonic time of good deliveries, in place of their events: see `FailureHandler`."""

    async def run(self) -> None:  # noqa: B027 - optional
        """Do other work while the agent runs. It is called again after a bug, and cancelled at the end."""


def on_this_host(url: str) -> str:
    """Return the URL, with the name of this host if it leads to another server on each host."""
    return f"{url} {gethostname()}" if LOOPBACK.search(url) else url


def secret_keys(key: str, what: str) -> dict[str, str]:
    """Return the reference of the two keys that name a secret.

    `what` ends the sentence "The variable or file that contains".
    """
    return dict.fromkeys((f"{key}_env", f"{key}_file"), f"The variable or file that contains {what}.")


def url_keys(means: str) -> dict[str, str]:
    """Return the reference of the keys that `Table.url_or_secret` reads."""
    return {"url": means} | secret_keys("url", "the URL, in place of `url`")


def read_repeat(table: Table) -> float:
    """Return the key `repeat` in seconds, or infinity without it."""
    repeat_s = table.duration("repeat", float("inf"))
    if 0 < repeat_s < REPEAT_MIN_S:
        table.problem("repeat", "must be at least 1m")
    return repeat_s
