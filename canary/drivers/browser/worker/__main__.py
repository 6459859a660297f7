"""Starts the browser, answers the agent's calls, and ends when its standard input does.

The arguments are a folder for all temporary files, the browser's program, and `sandbox` or `no-sandbox`.
"""

import asyncio
import os
import shutil
import signal
import sys
import threading
from contextlib import suppress

import msgspec
from playwright.async_api import Browser, Error, Playwright, async_playwright

from canary.drivers.browser.messages import (
    PULSE_S,
    Call,
    Cause,
    Close,
    Examine,
    Failure,
    Open,
    Propose,
    Pulse,
    Reply,
    Report,
    Request,
    Result,
    Type,
)
from canary.drivers.browser.worker.contexts import Contexts
from canary.drivers.browser.worker.tab import Tab
from canary.errors import bug_text

BROWSER_VARIABLES = ("PATH", "HOME", "LANG", "TZ", "LD_LIBRARY_PATH", "FONTCONFIG_FILE", "TMPDIR")
"""The browser gets no others, because they may have secrets, or name a proxy that the shard does not use."""

UNUSED_FEATURES = (
    # Each keeps a process ready for a person.
    "SpareRendererForSitePerProcess",
    "PreloadTopChromeWebUI",
    "WebUIOmniboxPopup",
    "WebUIOmniboxAimPopup",
    # Chromium reads only the last list, so this one repeats the features in Playwright's that make requests
    # of their own or hold back input.
    "AimEnabled",
    "HttpsUpgrades",
    "MediaRouter",
    "NetworkTimeServiceQuerying",
    "OptimizationHints",
    "PaintHolding",
    "PreconnectToSearch",
)
FLAGS = (
    "--disable-gpu",
    "--force-prefers-reduced-motion",
    "--disable-smooth-scrolling",
    "--process-per-site",  # a new page of a context needs no new process
    f"--disable-features={','.join(UNUSED_FEATURES)}",
)

START_REMEDIES = {
    "Executable doesn't exist": (
        "there is no Chromium or Chrome; install one, as with `apt-get install chromium`, "
        "or set `browser` to its path"
    ),
    "sandboxing failed": (
        "Chromium cannot use its sandbox on this machine; allow user namespaces, or set `sandbox = false`"
    ),
}
"""Words in Playwright's error -> the error for the operator."""


class Worker:
    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._to_agent = os.fdopen(os.dup(1), "wb")
        os.dup2(2, 1)  # a function of the user's may print
        self._browser_group = 0
        self._calls = asyncio.Queue[Call]()
        self._tabs: dict[int, Tab] = {}

    async def run(self, executable: str, has_sandbox: bool) -> None:
        threading.Thread(target=self._read_calls, args=[asyncio.get_running_loop()], daemon=True).start()
        try:
            browser = await self._launch(await async_playwright().start(), executable, has_sandbox)
        except Error as error:
            remedies = (remedy for words, remedy in START_REMEDIES.items() if words in error.message)
            usual = f"the browser does not start; run `{executable or 'chromium'} --headless` to see why"
            self._report(Failure(Cause.BROWSER, next(remedies, usual)))
            return
        browser.on("disconnected", lambda _: self.end())
        contexts = Contexts(browser)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_pulsing(browser))
            while True:
                tasks.create_task(self._answer(await self._calls.get(), contexts))

    def end(self) -> None:
        """Kill the browser, delete its files, and kill this process with Playwright's."""
        if self._browser_group:
            with suppress(ProcessLookupError):
                os.killpg(self._browser_group, signal.SIGKILL)
        shutil.rmtree(self._folder, ignore_errors=True)
        os.killpg(os.getpid(), signal.SIGKILL)

    def _read_calls(self, loop: asyncio.AbstractEventLoop) -> None:
        # In a thread, so that the agent's end is noticed also while a function of the user's blocks.
        try:
            for line in sys.stdin.buffer:
                loop.call_soon_threadsafe(self._calls.put_nowait, msgspec.json.decode(line, type=Call))
        finally:
            self.end()

    def _report(self, report: Report) -> None:
        self._to_agent.write(msgspec.json.encode(report) + b"\n")
        self._to_agent.flush()

    async def _launch(self, playwright: Playwright, executable: str, has_sandbox: bool) -> Browser:
        variables = {name: os.environ[name] for name in BROWSER_VARIABLES if name in os.environ}
        return await playwright.chromium.launch(
            executable_path=executable or None,  # None: the one from `playwright install`
            args=FLAGS,
            chromium_sandbox=has_sandbox and os.geteuid() != 0,  # Chromium has none for root
            env={**variables, "XDG_CONFIG_HOME": self._folder, "XDG_CACHE_HOME": self._folder},
        )

    async def _keep_pulsing(self, browser: Browser) -> None:
        devtools = await browser.new_browser_cdp_session()
        while True:
            processes = (await devtools.send("SystemInfo.getProcessInfo"))["processInfo"]
            self._browser_group = os.getpgid(next(one["id"] for one in processes if one["type"] == "browser"))
            self._report(Pulse(self._browser_group, [os.getpid(), *(one["id"] for one in processes)]))
            await asyncio.sleep(PULSE_S)

    async def _answer(self, call: Call, contexts: Contexts) -> None:
        try:
            result = await self._perform(call.request, contexts)
        except Exception as error:  # noqa: BLE001 - a failure in one page must not end the others
            result = Failure(Cause.BROWSER, f"canary's own browser has failed: {bug_text(error)}")
        self._report(Reply(call.number, result))

    async def _perform(self, request: Request, contexts: Contexts) -> Result:
        if isinstance(request, Open | Propose):
            self._tabs[request.page] = Tab(request.page, request.visitor, contexts, self._report)
        if (tab := self._tabs.get(request.page)) is None:
            return None
        match request:
            case Open():
                return await tab.open(request.script)
            case Propose():
                return await tab.propose()
            case Type():
                return await tab.type(request.text)
            case Examine():
                return await tab.examine()
            case Close():
                await self._tabs.pop(request.page).close()
                return None


def main(folder: str, executable: str, sandbox: str) -> None:
    os.environ["TMPDIR"] = folder
    for name in ("DEBUG", "DEBUG_FILE", "PWDEBUG"):  # Playwright would log secrets, or open its debugger
        os.environ.pop(name, None)
    worker = Worker(folder)
    try:
        asyncio.new_event_loop().run_until_complete(worker.run(executable, sandbox == "sandbox"))
    finally:
        worker.end()


if __name__ == "__main__":
    main(*sys.argv[1:])
