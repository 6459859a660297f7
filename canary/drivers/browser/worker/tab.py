"""One page: loads it, logs in, types into it, and reports what it shows."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from importlib.resources import files
from math import inf
from pathlib import Path

from msgspec import structs
from playwright.async_api import BrowserContext, ConsoleMessage, Dialog, Error, Locator, Page

from canary.drivers.browser.messages import (
    PULSE_S,
    Cause,
    Ended,
    LoginStep,
    Opened,
    PageEvent,
    Proposed,
    Result,
    Script,
    ScriptFailed,
    Shown,
    Submitted,
    Ticked,
    Visitor,
    WorkerFailure,
)
from canary.drivers.browser.worker.box import BoxWatch
from canary.drivers.browser.worker.contexts import Contexts
from canary.drivers.browser.worker.controls import NOTE_LIVE
from canary.drivers.browser.worker.handshakes import Handshakes
from canary.drivers.browser.worker.obstacles import asks_for_login, has_replacement
from canary.drivers.browser.worker.proposal import Proposal
from canary.drivers.browser.worker.steps import (
    StepFailed,
    StepTimeout,
    attempt,
    find,
    perform,
    steps_to_skip,
    visible,
)
from canary.drivers.browser.worker.traffic import Traffic
from canary.drivers.tags import TAG, WORD

OPEN_STEPS = 2.5
"""The limit for all steps together, in step timeouts. By default that is less than the 30 s of an attach."""
PROPOSE_STEPS, PATIENCE_STEPS = 12, 2
"""The limits for a whole proposal and for each of its waits. It also measures how slow the page is."""
TYPE_S = 3.0
"""Longer than it takes the agent to notice that a page lags."""
LOOK_S = 2.0
"""The limit for a look at a page that has failed, which may hang."""

PREFIX = "canary observes "
"""Begins the observer's lines on the page's console, which cost less than a binding of Playwright."""
SETTINGS = {"prefix": PREFIX, "word": WORD, "pattern": TAG.pattern, "tickMs": PULSE_S * 1000}
OBSERVER = f"({files(__package__).joinpath('observer.js').read_text()})({json.dumps(SETTINGS)})"

CRASHED = WorkerFailure(Cause.BROWSER, "a page of canary's own browser has crashed")
EXPIRED = "the saved login in `state_file` has expired or is refused; save a new one"


class Tab:
    def __init__(
        self, number: int, visitor: Visitor, contexts: Contexts, report: Callable[[PageEvent], None]
    ) -> None:
        self._number, self._visitor, self._contexts, self._report = number, visitor, contexts, report
        self._traffic = Traffic(visitor.values["secret"], self._on_lost, lambda: report(ScriptFailed(number)))
        self._handshakes = Handshakes(visitor)
        self._script = Script((), "")
        self._context: BrowserContext
        self._page: Page
        self._is_ready = False
        self._watch: BoxWatch
        self._awaited: tuple[LoginStep, str] | None = None
        """What canary is doing in the page, and the key of the configuration that describes it."""
        self._has_crashed = self._has_given_secret = self._has_screenshot = False
        self._cleanup = AsyncExitStack()
        self._creating = asyncio.Lock()

    async def open(self, script: Script) -> Result:
        self._script = script
        was_logged_in = await self._create()
        result = await self._result_of(self._log_in(was_logged_in), OPEN_STEPS)
        if isinstance(result, WorkerFailure):
            self._contexts.forget(self._context)
        return result

    async def propose(self, script: Script) -> Result:
        self._script = script
        await self._create()
        return await self._result_of(self._propose(), PROPOSE_STEPS)

    async def type(self, text: str) -> Result:
        return await self._result_of(self._type(text), inf)

    async def examine(self, problem: str = "", cause: Cause | None = None) -> WorkerFailure:
        if self._has_crashed:
            return CRASHED
        troubles = [] if cause else self._traffic.troubles
        cause = cause or self._traffic.take_cause()
        if cause in (Cause.PAGE, Cause.SCRIPT):
            with suppress(Error, TimeoutError):
                async with asyncio.timeout(LOOK_S):
                    if await self._is_password_refused():
                        cause = Cause.PASSWORD
                    elif outdated := await self._what_is_outdated():
                        cause = outdated.cause
                        problem = f"{outdated.text} ({problem})" if problem else outdated.text
        text = "; ".join(dict.fromkeys(filter(None, [problem, *troubles])))
        return WorkerFailure(cause, text, await self._local_note())

    async def close(self) -> None:
        async with self._creating:
            await self._cleanup.aclose()

    async def _create(self) -> bool:
        """Create the empty page, and return whether its context has logged in before."""
        async with self._creating:
            self._context, was_logged_in = await self._contexts.acquire(self._visitor, self._script)
            # A page that hangs closes slowly. If its context were still offered meanwhile, the next page
            # would share its process and hang too.
            after_release = await self._cleanup.enter_async_context(AsyncExitStack())
            self._cleanup.push_async_callback(self._contexts.release, self._context)
            page = self._page = await after_release.enter_async_context(await self._context.new_page())
            page.on("crash", self._on_crash)
            page.on("dialog", self._on_dialog)
            page.on("console", self._on_console)
            self._watch = BoxWatch(page, self._script, self._traffic, self._end)
            page.set_default_timeout(PROPOSE_STEPS * self._script.step_s * 1000)  # `attempt` has the limits
            await page.add_init_script(OBSERVER)
            devtools = await self._context.new_cdp_session(page)
            self._handshakes.follow(page, devtools)
            await self._traffic.follow(page, devtools)
            # A cached script would hide a broken release.
            await devtools.send("Network.setCacheDisabled", {"cacheDisabled": True})
            await devtools.send("Network.setBypassServiceWorker", {"bypass": True})
        return was_logged_in

    async def _result_of(self, steps: Awaitable[Result], step_timeouts: float) -> Result:
        try:
            async with attempt("opening the chat", step_timeouts * self._script.step_s):
                return await steps
        except StepFailed as failed:
            failure = await self.examine(str(failed), failed.cause)
            return structs.replace(failure, is_timeout=isinstance(failed, StepTimeout))

    async def _load(self, within_s: float) -> None:
        async with attempt(f"loading {self._traffic.shown(self._visitor.url)}", within_s):
            response = await self._page.goto(self._visitor.url, wait_until="domcontentloaded")
        # Some sites answer with their login form and 401 or 403.
        if response is not None and response.status >= 400 and response.status not in (401, 403):
            raise StepFailed("the page does not load")

    async def _log_in(self, was_logged_in: bool) -> Opened:
        page, script = self._page, self._script
        await self._load(script.step_s)
        if script.login:
            await self._traffic.settle()  # a form may be visible before its script handles it
        skipped = await steps_to_skip(page, script) if was_logged_in else 0
        for number, step in enumerate(script.login[skipped:], skipped + 1):
            if step.uses_secret or (step.action == "call" and not self._has_given_secret):
                self._has_given_secret, self._traffic.has_login_answer = True, False
            self._awaited = step, "login"
            await perform(page, step, number, self._visitor.values, script.step_s)
        self._awaited = LoginStep("fill", script.box), "box"
        async with attempt(f"waiting for the message box `{script.box}`", script.step_s):
            box = await find(page, script.box)
            await box.fill("")  # waits until it is enabled
        await self._traffic.settle()
        chars_max = await box.evaluate("box => box.maxLength > 0 ? box.maxLength : null")
        self._cleanup.callback((await self._watch.start()).cancel)
        self._is_ready, self._awaited, self._traffic.is_denied = True, None, False
        await self._contexts.keep(self._visitor, script, self._context)
        handshakes = self._handshakes
        return Opened(chars_max, await handshakes.headers(self._context), handshakes.node, handshakes.build)

    async def _propose(self) -> Proposed:
        await self._page.add_init_script(NOTE_LIVE)
        began_at, patience_s = time.monotonic(), PATIENCE_STEPS * self._script.step_s
        await self._load(patience_s)
        loading_s = time.monotonic() - began_at
        proposal = Proposal(self._page, self._visitor.values, self._traffic, patience_s)
        proposed = await proposal.find(self._script.box)
        if not proposed.is_certain and self._script.state_file and await self._what_is_outdated():
            raise StepFailed("no message box has appeared")
        return structs.replace(proposed, longest_wait_s=max(loading_s, proposed.longest_wait_s))

    async def _type(self, text: str) -> None:
        script = self._script
        name = f"typing into `{script.box}`" + (f" and clicking `{script.button}`" if script.button else "")
        async with attempt(name, TYPE_S):
            # Without a limit of its own, Playwright would still type or click after the attempt has ended.
            await (await find(self._page, script.box)).fill(text, timeout=TYPE_S * 1000)
            if script.button:
                self._awaited = LoginStep("click", script.button), "button"
                await (await find(self._page, script.button)).click(timeout=TYPE_S * 1000)
            else:
                await self._page.keyboard.press("Enter")
        self._awaited = None

    async def _is_password_refused(self) -> bool:
        has_answer = not self._is_ready and self._has_given_secret and self._traffic.has_login_answer
        return has_answer and await visible(self._page, "[type=password]") is not None

    async def _what_is_outdated(self) -> WorkerFailure | None:
        """Return what the operator must renew if the page works for its users, and else None."""
        page, traffic = self._page, self._traffic
        if self._script.state_file and not self._has_given_secret:
            is_shown = not self._is_ready and not traffic.has_server_error
            if traffic.is_login_refused or (is_shown and await asks_for_login(page, self._visitor.url)):
                return WorkerFailure(Cause.EXPIRED, EXPIRED)
        if self._awaited and (traffic.is_live or not traffic.troubles):
            step, key = self._awaited
            if await has_replacement(page, step, is_in_chat=key != "login"):
                problem = f"the page has changed: `{key}` no longer fits it"
                return WorkerFailure(Cause.CHANGED, f"{problem}; `canary init` finds the new selectors")
        return None

    async def _local_note(self) -> str:
        """Save a screenshot, if one is wanted and this page has none, and return a line that names it."""
        if not self._visitor.screenshot or self._has_screenshot:
            return ""
        self._has_screenshot = True
        try:
            image = await self._page.screenshot(mask=self._secret_places(), timeout=LOOK_S * 1000)
            _write_private(Path(self._visitor.screenshot), image)
            note = f"a screenshot of the failing page is in {self._visitor.screenshot}"
        except OSError as error:
            note = f"cannot write {self._visitor.screenshot}: {error.strerror}"
        except Error:
            note = f"the page of {self._visitor.canary} gives no screenshot"
        script_error = self._traffic.whole_script_error
        return f"{note}; its last script error was {script_error}" if script_error else note

    def _secret_places(self) -> list[Locator]:
        if not (secret := self._visitor.values["secret"]):
            return []
        frames = self._page.frames
        return [place for frame in frames for place in (frame.locator("input"), frame.get_by_text(secret))]

    def _on_console(self, message: ConsoleMessage) -> None:
        if message.type == "debug" and message.text.startswith(PREFIX):
            with suppress(ValueError):
                self._on_observation(json.loads(message.text.removeprefix(PREFIX)))

    def _on_observation(self, observation: object) -> None:
        # Any script of the page can write to its console, so each value is checked.
        match observation:
            case {"tags": list(tags), "ms": int(ms)}:
                tags = [tag for tag in tags if isinstance(tag, str) and TAG.fullmatch(tag)]
                self._report(Shown(self._number, ms / 1000, tags, self._traffic.has_received))
            case {"submitted": True, "ms": int(ms)}:
                self._traffic.has_received = self._traffic.is_denied = False
                self._watch.submitted_at = time.monotonic()
                self._report(Submitted(self._number, ms / 1000))
            case {"error": [str(name), str(message), str(url), int(line)]}:
                self._traffic.add_script_error(name, message, url, line)
            case {"tick": True}:
                self._report(Ticked(self._number))

    def _end(self, failure: WorkerFailure) -> None:
        self._report(Ended(self._number, failure))

    def _on_lost(self, reason: str) -> None:
        if self._is_ready:
            self._end(WorkerFailure(Cause.NETWORK, reason))

    def _on_crash(self, _: Page) -> None:
        self._has_crashed = True
        self._end(CRASHED)

    async def _on_dialog(self, dialog: Dialog) -> None:
        with suppress(Error):  # the page has closed, or a function of the user's has answered
            if dialog.type == "prompt":  # simple chats ask for a name in this way
                await dialog.accept(self._visitor.values["guest"])
            else:
                await dialog.dismiss()


def _write_private(path: Path, data: bytes) -> None:
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    path.touch(0o600)
    path.write_bytes(data)
