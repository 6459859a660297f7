"""Sends text through Apprise (https://github.com/caronc/apprise) to Teams, Google Chat, Discord, Telegram, ntfy and others.

Apprise is an optional extra, so it is imported on use. Its log and its errors may contain the URL, which is a secret, so
only the HTTP status is taken from them.
"""

import logging
import re
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar

import trio

from canary.config import Destination, Secret
from canary.config.table import Table
from canary.outputs.alerts.attempt import AttemptResult
from canary.outputs.alerts.notifications import Notification, headline_of
from canary.outputs.alerts.peers import alert_key
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import REPEAT_KEY, Receiver, Surroundings, read_repeat, secret_keys

if TYPE_CHECKING:
    from apprise import NotifyBase

ATTEMPT_S = 60.0
"""Time limit of one attempt, which may be several requests."""

MISSING = "needs the package Apprise; install canary with its extra: pip install 'canary-fleet[apprise]'"

UNUSABLE = "Apprise cannot use the URL; see https://github.com/caronc/apprise#supported-notifications"

TYPES = {"opened": "failure", "updated": "info", "reminder": "info", "resolved": "success"}
"""Stage -> Apprise's type of message. Chats show it as a colour; Opsgenie opens an alert, adds a note, or closes it.

A ticket opens as a `warning`.
"""

WITH_ALERTS = ("opsgenie", "jira")
"""The services at which Apprise closes an alert. It finds the alert by its `alias` in a store of its own."""


class Apprise(Receiver):
    about = "A service that Apprise supports. It needs the extra `apprise`."
    keys: ClassVar = {**secret_keys("url", "one URL of Apprise, such as `ntfys://HOST/TOPIC`"), **REPEAT_KEY}

    def __init__(self, destination: Destination, around: Surroundings) -> None:
        super().__init__(destination, around)
        self._services: dict[tuple[str, str], NotifyBase] = {}
        """By URL and subject, while that is open. Each has its store in memory too, in case the disk is full."""

    @staticmethod
    def read(table: Table) -> Destination:
        url = table.secret("url")
        if find_spec("apprise") is None:
            table.problem("kind", MISSING)
        elif url.reveal() and _service(url.reveal()) is None:
            table.problem("url_env" if table.has("url_env") else "url_file", UNUSABLE)
        return Destination(table.key, "apprise", (url,), repeat_s=read_repeat(table))

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        # A limiter of its own: DNS lookups that hang may occupy all threads of the shared one.
        thread = trio.CapacityLimiter(1)
        with trio.move_on_after(ATTEMPT_S):
            return await trio.to_thread.run_sync(
                self._send, address.reveal(), due, limiter=thread, abandon_on_cancel=True
            )
        return AttemptResult("retry", f"not sent within {ATTEMPT_S:.0f} s")

    def _send(self, url: str, due: DueNotification) -> AttemptResult:
        import apprise

        notice = due.notice
        name = url, notice.subject
        if name not in self._services:
            service = self._service_for(url, notice)
            if service is None:
                return AttemptResult("retry", UNUSABLE)  # its file may be corrected
            self._services[name] = service
        title = _inert(f"{headline_of(notice, due.stage)} {notice.summary}")
        sender = apprise.Apprise(self._services[name])
        kind = "warning" if notice.is_ticket and due.stage == "opened" else TYPES[due.stage]
        with sender.notify(_text(notice), title, kind, apprise.NotifyFormat.TEXT) as result:
            if not result:
                return AttemptResult("retry", _why(" ".join(entry.message for entry in result.logs())))
        if notice.over:
            del self._services[name]
        return AttemptResult()

    def _service_for(self, url: str, notice: Notification) -> "NotifyBase | None":
        if not url.lower().startswith(WITH_ALERTS):
            return _service(url)
        separator = "&" if "?" in url else "?"
        journal = self.around.journal
        store = journal.with_name(f"{journal.name}-apprise") if journal else None
        return _service(f"{url}{separator}alias={alert_key(notice.thread)}", store)


def _service(url: str, store: Path | None = None) -> "NotifyBase | None":
    import apprise

    for library in ("apprise", "urllib3"):  # both log URLs
        logging.getLogger(library).propagate = False
    asset = apprise.AppriseAsset(
        app_id="canary",
        app_desc="canary",
        image_url_mask="",  # else chats load Apprise's pictures
        image_url_logo="",
        http_redirects=False,
        async_mode=False,
        storage_path=str(store) if store else None,
        storage_mode=apprise.PersistentStoreMode.FLUSH,
    )
    if len(url.split()) != 1:
        return None
    try:
        return apprise.Apprise.instantiate(url, asset)
    except Exception:  # noqa: BLE001 - each service parses its own URLs, and the error may contain the URL
        return None


def _text(notice: Notification) -> str:
    return "\n".join([_inert(notice.description), *notice.link_lines, _inert(notice.signature)])


def _inert(text: str) -> str:
    # Some of the text comes from the shard, and must not become a mention such as @everyone or <users/all>, or a link.
    return re.sub(r"[@<\]]", "\\g<0>\u200b", text)


def _why(log: str) -> str:
    if status := re.search(r"error=(\d{3})\b", log):
        return f"HTTP {status[1]}"
    return "the connection failed" if "connection error" in log.lower() else "Apprise could not send it"
