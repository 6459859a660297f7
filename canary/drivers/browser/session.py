"""One open page, as the agent sees it."""

from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from math import inf
from uuid import uuid4

import trio

from canary.drivers import ClientFault, Receipt, SessionEnded
from canary.drivers.browser.failures import failure_code
from canary.drivers.browser.messages import (
    Cause,
    Ended,
    Examine,
    PageEvent,
    Request,
    Result,
    ScriptFailed,
    Shown,
    Submitted,
    WorkerFailure,
)
from canary.drivers.browser.process import LAG_S, Browser
from canary.drivers.browser.starvation import WaitStopwatch
from canary.drivers.codes import SCRIPT
from canary.drivers.net.tls import warn_once
from canary.drivers.text import clean_name, clean_text
from canary.events import UNKNOWN, Canary, HeartbeatId
from canary.wire import Recognised

NOTE_CHARS_MAX = 600


class PageSession:
    """Implements `canary.drivers.Session`. `observe` gets what the page submits and shows."""

    def __init__(
        self, canary: Canary, browser: Browser, observe: Callable[[PageSession, Submitted | Shown], None]
    ) -> None:
        self.canary = canary
        self.node, self.build, self.connection = clean_name(canary.node) or UNKNOWN, UNKNOWN, uuid4().hex
        self.alive_at = trio.current_time()
        """When the page last ran its scripts. A page that looks well to its user must show each message."""
        self.ready_at = inf
        """When the login was complete. What the page showed before is its history."""
        self.shown: dict[HeartbeatId, Recognised] = {}
        self.box_chars_max: int | None = None
        self.ending: SessionEnded | None = None
        self.may_be_broken = False
        """Whether a script has failed, and no heartbeat of another canary has appeared since."""
        self.stopwatch = WaitStopwatch(browser.waits)
        self.keyboard = trio.Lock()
        self.page = browser.add_page(self)
        self._browser, self._observe = browser, observe
        self._silent_s = 0.0
        self._arrived, self._unread = trio.open_memory_channel[Receipt](inf)

    async def receipts(self) -> AsyncGenerator[Receipt]:
        async for receipt in self._unread:
            yield receipt
        assert self.ending is not None
        raise self.ending

    def add_receipt(self, receipt: Receipt) -> None:
        if self.ending is None:
            self._arrived.send_nowait(receipt)

    def take(self, event: PageEvent) -> None:
        self.alive_at, self._silent_s = trio.current_time(), 0.0
        if isinstance(event, Ended):
            cause = event.failure.cause
            # The next page shows whether the chat works.
            is_own = cause in (Cause.BROWSER, Cause.RELOADED) or (
                cause is Cause.BOX_GONE and not self.may_be_broken
            )
            code = SCRIPT if cause is Cause.BOX_GONE and self.may_be_broken else failure_code(event.failure)
            self.end((ClientFault if is_own else SessionEnded)(event.failure.text, code=code))
        elif isinstance(event, ScriptFailed):
            self.may_be_broken = True
        elif isinstance(event, Submitted | Shown):
            self._observe(self, event)

    def watch(self, passed_s: float) -> None:
        if self.ready_at < inf:
            self._silent_s += passed_s
        if self._silent_s > LAG_S:
            self.end(ClientFault("canary's page lags: its machine is overloaded, or a script does not end"))

    def end(self, ending: SessionEnded) -> None:
        self.ending = self.ending or ending
        self._arrived.close()

    def close(self) -> None:
        self._browser.close_page(self.page)

    async def call(self, request: Request) -> Result:
        """Return the result of a request, and print the local note of a failure. Raises ClientFault."""
        result = await self._browser.call(request)
        if isinstance(result, WorkerFailure) and result.local_note:
            warn_once(f"canary: {clean_text(result.local_note, NOTE_CHARS_MAX)}")
        return result

    async def examine(self) -> WorkerFailure:
        """Return what has gone wrong in the page. The text is empty if nothing is known."""
        with suppress(ClientFault):
            if isinstance(failure := await self.call(Examine(self.page)), WorkerFailure):
                return failure
        return WorkerFailure(Cause.PAGE, "")
