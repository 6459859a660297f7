"""Guesses the steps of a simple page from the names of its fields, and performs them to see what follows."""

import re
from collections.abc import Mapping, Sequence
from importlib.resources import files

import msgspec
from playwright.async_api import Page

from canary.drivers.browser.messages import Cause, Script, Step
from canary.drivers.browser.worker.steps import StepFailed, perform
from canary.drivers.browser.worker.traffic import Traffic

FIELDS = files(__package__).joinpath("fields.js").read_text()

LOOKS_MAX = 6
"""How often the page is read: once for each form, and again while the next one has not appeared."""

PURPOSES = {
    "search": "search|filter",
    "message": "message|msg",
    "room": "room|channel",
    "name": "name|nick|user|login|e-?mail|handle|author",
}
"""What a field is for -> the words that show it. The first row that fits decides."""

ENTERS = re.compile(r"(?i)join|log ?in|sign ?in|enter|start|continue|(?<!dis)connect")
SENDS = re.compile(r"(?i)send|submit|post")


class Control(msgspec.Struct):
    """A field or a button."""

    selector: str
    kind: str
    words: str

    @property
    def purpose(self) -> str:
        if self.kind != "text":
            return self.kind
        return next(
            (name for name, words in PURPOSES.items() if re.search(words, self.words, re.I)), "message"
        )


async def propose(page: Page, values: Mapping[str, str], traffic: Traffic) -> Script:
    """Return the steps to the box, with a button that may send. Raises StepFailed.

    No field is filled twice, so a wrong password is tried once.
    """
    login: list[Step] = []
    for _ in range(LOOKS_MAX):
        await traffic.settle()
        used = {step.selector for step in login}
        controls = msgspec.convert(await page.evaluate(FIELDS), list[Control])
        controls = [control for control in controls if control.selector not in used]
        boxes = [control for control in controls if control.purpose == "message"]
        has_entered = any(step.action != "fill" for step in login)
        steps = [] if boxes and has_entered else _steps_for(controls, bool(values["secret"]), bool(boxes))
        if boxes and not steps:
            return Script(tuple(login), boxes[-1].selector, _button(controls, SENDS))
        for step in steps:
            login.append(step)
            await perform(page, step, len(login), values)
    if any(step.uses_secret for step in login):
        raise StepFailed("no message box has appeared after the login", Cause.PASSWORD)
    raise StepFailed("canary finds no message box on this page; write `login` and `box` yourself")


def _steps_for(controls: Sequence[Control], has_secret: bool, has_box: bool) -> list[Step]:
    """Return the steps that fill and submit the form that these controls make up."""
    texts = {"name": "{user}" if has_secret else "{guest}", "room": "canary", "password": "{secret}"}
    steps = [Step("fill", one.selector, texts.pop(one.purpose)) for one in controls if one.purpose in texts]
    if not has_secret and any(step.uses_secret for step in steps):
        remedy = "give it with --secret-env, and the account with --set user=NAME"
        raise StepFailed(f"the page asks for a password; {remedy}", Cause.DESCRIPTION)
    if button := _button(controls, ENTERS):
        return [*steps, Step("click", button)]
    return [*steps, Step("press", "Enter")] if steps and not has_box else steps


def _button(controls: Sequence[Control], words: re.Pattern[str]) -> str:
    return next((one.selector for one in controls if one.kind == "button" and words.search(one.words)), "")
