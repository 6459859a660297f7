"""Sends text through Apprise (https://github.com/caronc/apprise).

It reaches Teams, Google Chat, Discord, Telegram, ntfy and others.
Each URL, and each recipient in a URL, is an address with a queue of its own. So one that refuses neither
delays nor repeats what the others get. Apprise is an optional extra, so it is imported on use.
"""

import re
import sys
from collections import Counter
from dataclasses import dataclass, field, replace
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, ClassVar

from canary.config import Destination, Secret
from canary.config.table import Table
from canary.outputs.alerts.attempt import AttemptResult, attempt_in_thread
from canary.outputs.alerts.connecting import use_in_urllib3
from canary.outputs.alerts.peers import alert_key
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import (
    REPEAT_KEY,
    Receiver,
    ReceiverNeeds,
    Surroundings,
    on_this_host,
    read_repeat,
    secret_keys,
)
from canary.outputs.alerts.receivers.apprise_failures import failure_of
from canary.outputs.alerts.receivers.apprise_services import (
    ALWAYS_WAKE,
    BY_DEDUP,
    ID_PARAMETERS,
    AppriseTarget,
    UnusableUrl,
    if_unchanged,
    service_for,
    skip_delivered,
    targets_in,
    urls_in,
)
from canary.outputs.alerts.receivers.apprise_text import message_for

if TYPE_CHECKING:
    from apprise import NotifyBase

ATTEMPT_S = 90.0
"""Time limit of one attempt, which may be several requests."""

MISSING = "needs the package Apprise; install canary with its extra: pip install 'canary-fleet[apprise]'"

OWN_ACTIONS = re.compile(r"[?&](action=(?!map\b)|:)", re.IGNORECASE)
"""Matches a URL that chooses what each type of message does. An end may then open an alert."""

TYPES = {"opened": "failure", "updated": "info", "reminder": "info", "resolved": "success"}
"""Stage -> Apprise's type of message.

Chats show it as a colour; Opsgenie opens an alert, adds a note, or closes it. A ticket opens as a `warning`.
"""


@dataclass(frozen=True, slots=True)
class _AppriseDestination(Destination):
    gets_tickets: bool | None = None
    """None: it depends on the service."""


@dataclass(slots=True)
class _Delivery:
    """The attempts to send one notification to one target."""

    due: DueNotification
    delivered: set[Any] = field(default_factory=set)
    """Apprise's record of the requests that were accepted. A later attempt leaves them out."""

    def is_of(self, due: DueNotification) -> bool:
        """Return True if `due` is this notification, perhaps with newer failure rates."""
        return due.stage == self.due.stage and due.notice.reads_like(self.due.notice)


class Apprise(Receiver):
    about = "Canary sends alerts through the library Apprise. Install canary with the Python extra `apprise`."
    keys: ClassVar = {
        **secret_keys("url", "one or more URLs of Apprise, such as `ntfys://HOST/TOPIC`"),
        **REPEAT_KEY,
        "tickets": (
            "`false` leaves out tickets and warnings. "
            "Default: `false` for GoAlert, incident.io and SIGNL4, else `true`."
        ),
    }

    def __init__(self, destination: Destination, around: Surroundings) -> None:
        super().__init__(destination, around)
        self._gets_tickets = (
            destination.gets_tickets if isinstance(destination, _AppriseDestination) else None
        )
        (urls,) = destination.urls
        targets = targets_in(urls.reveal())
        self._first_targets = {Secret(f"{target.url} {target.recipient}"): target for target in targets}
        """Address -> its target when the agent started."""
        if len(targets) == 1:
            self._first_targets = {urls: targets[0]}
        self._services: dict[tuple[AppriseTarget, str], NotifyBase] = {}
        """By target and key, while that is open. Some log in for their first message."""
        self._deliveries: dict[tuple[AppriseTarget, str], _Delivery] = {}
        """By target and key, until all targets of the address have accepted the notification."""

    @staticmethod
    def read(table: Table) -> Destination:
        urls = table.secret("url")
        if find_spec("apprise") is None:
            table.problem("kind", MISSING)
        elif urls.reveal() and (problem := _problem_in(urls.reveal())):
            table.problem("url_env" if table.has("url_env") else "url_file", problem)
        repeat_s, tickets = read_repeat(table), table.flag("tickets", True)
        chosen = tickets if table.has("tickets") else None
        return _AppriseDestination(table.key, "apprise", (urls,), repeat_s=repeat_s, gets_tickets=chosen)

    def addresses(self) -> dict[str, Secret]:
        if len(self._first_targets) == 1:
            return super().addresses()
        # A key omits the rest of the URL, so that an address continues with a renewed token.
        addresses, numbers = {}, Counter[str]()
        for address, target in self._first_targets.items():
            name = f"{target.url.partition(':')[0]} {target.recipient}"
            numbers[name] += 1
            addresses[f"{name} {numbers[name]}"] = address
        return addresses

    def needs(self, address: Secret) -> ReceiverNeeds:
        target = self._first_targets[address]
        has_keys = target.scheme in ID_PARAMETERS
        return ReceiverNeeds(
            keys=has_keys,
            updates_trigger=target.scheme in BY_DEDUP,
            standing_keys=has_keys and not OWN_ACTIONS.search(target.url),
        )

    def identity(self, address: Secret) -> str:
        return "\n".join(
            f"{on_this_host(target.url)} {target.recipient}" for target in self._targets_of(address)
        )

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        if self._is_left_out(address, due):
            return AttemptResult("unneeded")
        due = replace(due, key=due.key or alert_key(due.notice.thread))
        return await attempt_in_thread(partial(self._send, address, due), ATTEMPT_S)

    def _is_left_out(self, address: Secret, due: DueNotification) -> bool:
        notice, needs = due.notice, self.needs(address)
        if needs.keys and notice.over:
            # Some services have only triggers and ends, and `CLOSED` must be neither. The end of a ticket is
            # always sent, because `tickets` may have been set at its beginning.
            return notice.is_unobserved and needs.updates_trigger
        if self._gets_tickets is None:
            return notice.is_mild and self._first_targets[address].scheme in ALWAYS_WAKE
        return notice.is_mild and not self._gets_tickets

    def _send(self, address: Secret, due: DueNotification) -> AttemptResult:
        targets = self._targets_of(address)
        results = [self._deliver(target, due) for target in targets]
        if failures := [result for result in results if result.status != "accepted"]:
            return failures[0]
        for target in targets:
            self._deliveries.pop((target, due.key), None)
            if due.notice.over:
                self._services.pop((target, due.key), None)
        return AttemptResult()

    def _targets_of(self, address: Secret) -> list[AppriseTarget]:
        """Return the targets that an address has now. It has one, unless the file of the URLs has changed.

        New targets replace the removed ones in their order, and the last address also gets those that are
        left over.
        """
        present = targets_in(self.destination.urls[0].reveal())
        added = [target for target in present if target not in self._first_targets.values()]
        targets: list[AppriseTarget] = []
        for first_address, first_target in self._first_targets.items():
            if first_target in present:
                targets = [first_target]
            else:
                targets, added = added[:1], added[1:]
            if first_address == address:
                break
        *_, last_address = self._first_targets
        return targets + added if address == last_address else targets

    def _deliver(self, target: AppriseTarget, due: DueNotification) -> AttemptResult:
        name = target, due.key
        if name not in self._services:
            try:
                self._services[name] = service_for(target, due.key, due.notice.is_mild)
            except UnusableUrl as error:
                return AttemptResult("retry", str(error))  # its file may be corrected
        if name not in self._deliveries or not self._deliveries[name].is_of(due):
            self._deliveries[name] = _Delivery(due)
        with if_unchanged():
            skip_delivered(self._deliveries[name].delivered)
        with if_unchanged():
            use_in_urllib3()
        return _notify(self._services[name], due, keeps_alerts=target.scheme in ID_PARAMETERS)


def _problem_in(text: str) -> str:
    urls = urls_in(text)
    for number, url in enumerate(urls, 1):
        try:
            service_for(AppriseTarget(url))
        except UnusableUrl as error:
            return f"URL {number} of {len(urls)}: {error}" if len(urls) > 1 else str(error)
    return ""


def _notify(service: NotifyBase, due: DueNotification, keeps_alerts: bool) -> AttemptResult:
    import apprise

    notice = due.notice
    title, body, body_format = message_for(service, notice, due.stage)
    kind = "warning" if notice.is_mild and due.stage == "opened" else TYPES[due.stage]
    if notice.is_unobserved:  # a warning would open an alert that a person has resolved
        kind = "info" if keeps_alerts else "warning"
    errors: list[BaseException] = []

    def keep_error(*_: object) -> None:
        # A service returns only False, but it logs while it handles the exception.
        if error := sys.exception():
            errors.append(error)

    with apprise.Apprise(service).notify(body, title, kind, body_format, log_callback=keep_error) as result:
        if result:
            return AttemptResult()
        return failure_of(" ".join(entry.message for entry in result.logs()), errors)
