"""Performs the steps of `login` in a page."""

import asyncio
import inspect
import re
import runpy
import traceback
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from playwright.async_api import Error, Locator, Page
from playwright.async_api import TimeoutError as PlaywrightTimeout

from canary.drivers.browser.messages import Cause, LoginStep, Script, filled

POLL_S = 0.25

INVALID = re.compile(r"while parsing|Unknown engine|not a valid (selector|XPath)|Unknown key")
"""Playwright's errors for a selector or a key that cannot exist."""


class StepFailed(Exception):
    """Its text names the step, and has nothing from the page. `cause` is None if the traffic must show it."""

    def __init__(self, text: str, cause: Cause | None = None) -> None:
        super().__init__(text)
        self.cause = cause


class StepTimeout(StepFailed):
    """A browser that lacks CPU time can cause it too."""


@asynccontextmanager
async def attempt(name: str, within_s: float) -> AsyncIterator[None]:
    """Limit the time of a block, and replace Playwright's errors, which quote the page and the secret."""
    try:
        async with asyncio.timeout(within_s):
            yield
    except TimeoutError, PlaywrightTimeout:
        raise StepTimeout(f"{name} did not succeed within {within_s:g} s") from None
    except Error as error:
        summary = error.message.partition("\n")[0]
        if INVALID.search(summary):
            raise StepFailed(f"{name} has an invalid selector or key", Cause.DESCRIPTION) from None
        if code := re.search(r"net::ERR_[A-Z0-9_]+", summary):
            raise StepFailed(f"{name} failed with {code[0]}", Cause.NETWORK) from None
        detail = ": the element takes no text" if "Element is not an <input>" in summary else ""
        raise StepFailed(f"{name} failed{detail}") from None


async def visible(page: Page, selector: str) -> Locator | None:
    """Return the first visible element with this selector, in the page or in one of its frames."""
    for frame in page.frames:
        element = frame.locator(selector).filter(visible=True).first
        try:
            if await element.count():
                return element
        except Error as error:  # usually the frame is navigating
            if INVALID.search(error.message) or page.is_closed():
                raise
    return None


async def find(page: Page, selector: str) -> Locator:
    while (element := await visible(page, selector)) is None:  # noqa: ASYNC110 - no wait covers all frames
        await asyncio.sleep(POLL_S)
    return element


async def perform(
    page: Page, step: LoginStep, number: int, values: Mapping[str, str], within_s: float
) -> None:
    """Perform a step. `number` counts from 1. Raises StepFailed."""
    target = Path(step.target).name if step.action == "call" else step.target
    name = f"login step {number} ({step.action} `{target}`)"
    async with attempt(name, within_s):
        match step.action:
            case "fill":
                await (await find(page, step.target)).fill(filled(step.text, values))
            case "click":
                await (await find(page, step.target)).click()
            case "press":
                await page.keyboard.press(step.target)
            case "wait":
                await find(page, step.target)
            case "call":
                await _call(page, step.target, name, values)


async def _call(page: Page, target: str, name: str, values: Mapping[str, str]) -> None:
    path, _, function_name = target.rpartition(":")
    try:
        function = runpy.run_path(path)[function_name]
        wanted = inspect.signature(function).parameters
        await function(page, **{key: value for key, value in values.items() if key in wanted})
    except Exception as error:  # noqa: BLE001 - the user's code may raise anything
        lines = [
            frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == path
        ]
        place = f" in line {lines[-1]}" if lines else ""
        cause = None if isinstance(error, Error | AssertionError) else Cause.DESCRIPTION
        raise StepFailed(f"{name} raised {type(error).__name__}{place}", cause) from None


async def steps_to_skip(page: Page, script: Script) -> int:
    """Return how many steps a page does not need, because it is still logged in from an earlier one."""
    if not (count := _password_steps(script.login)):
        return 0
    first = next(step.selector for step in script.login if step.selector)
    following = next((step.selector for step in script.login[count:] if step.selector), script.box)
    with suppress(TimeoutError):
        async with asyncio.timeout(script.step_s / 2):
            while not await visible(page, first):
                if await visible(page, following):
                    return count
                await asyncio.sleep(POLL_S)
    return 0


def _password_steps(steps: Sequence[LoginStep]) -> int:
    """Return the number of steps up to the click or key that submits the secret, or 0."""
    has_secret = False
    for number, step in enumerate(steps, 1):
        has_secret = has_secret or step.uses_secret
        if has_secret and step.action in ("click", "press"):
            return number
    return 0
