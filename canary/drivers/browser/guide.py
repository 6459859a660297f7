"""Proposes the keys for a simple page and tries them, for `canary init` and `canary check --trial`."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from canary.capabilities import Ask, Draft, DraftKey, Guide
from canary.config import Shard
from canary.drivers import LookFailed, SendUnanswered
from canary.drivers.browser.driver import open_driver
from canary.drivers.browser.messages import Step
from canary.drivers.network import Network
from canary.events import Canary, Heartbeat, Shape
from canary.wire import heartbeat_id

FLEET, PERIOD_S = "trial", 3.0
"""Running agents ignore the heartbeats of another fleet."""

LOGIN = DraftKey(
    "login",
    [{"fill": "#name", "text": "{user}"}, {"press": "Enter"}],
    "The steps from the page's address into the chat: fill, click, press, wait or call.",
    is_used=False,
)
BOX = DraftKey("box", "#message", "The field in which a user types a message.")
BUTTON = DraftKey("button", "", "The button that sends it, because Enter does not.")
HISTORY = DraftKey("history", True, "A new page shows earlier messages, so missing ones are looked up there.")

Read = Callable[[Draft], tuple[Shard, Sequence[Canary]]]


async def recognise(url: str, network: Network) -> Mapping[str, str]:
    """Return nothing: most chats have a page, and a protocol's driver costs less."""
    return {}


def describe(known: Mapping[str, str], ask: Ask) -> Draft:
    """Return example keys, which `complete` replaces."""
    if ask("Does the page ask for a password", "no", ("yes", "no")) == "no":
        return Draft([LOGIN, BOX], needs_secret=False)
    user = known.get("user") or ask("The account that the canaries use", "canary", ())
    return Draft([DraftKey("user", user, "The account of the canaries."), LOGIN, BOX], needs_secret=True)


async def complete(draft: Draft, read: Read, network: Network, say: Callable[[str], None]) -> Draft:
    shard, canaries = read(draft)
    async with open_driver(shard, FLEET, PERIOD_S, network) as driver:  # keeps one browser for all trials
        button = ""
        if BOX in draft.keys:
            script = await driver.propose(canaries[0])
            for step in script.login:
                say(f"step: {step.action} {step.target} {step.text}".rstrip())
            say(f"box: {script.box}")
            login = replace(LOGIN, value=[_step_table(step) for step in script.login], is_used=True)
            proposed = {"login": login if script.login else LOGIN, "box": replace(BOX, value=script.box)}
            draft = replace(draft, keys=[proposed.get(key.name, key) for key in draft.keys])
            button = script.button
        try:
            has_history = await _try_message(*read(draft), network)
        except SendUnanswered:
            if not button:
                raise
            say(f"Enter sends nothing, so the button {button} is tried")
            draft = _with(draft, replace(BUTTON, value=button))
            has_history = await _try_message(*read(draft), network)
    say(f"a new page shows {'the' if has_history else 'no'} earlier messages")
    return _with(draft, HISTORY) if has_history and not shard.driver.oracles else draft


async def _try_message(shard: Shard, canaries: Sequence[Canary], network: Network) -> bool:
    """Send one heartbeat, and return whether a fresh page shows it. Raises DriverError."""
    sender, receiver = canaries[:2]
    name = heartbeat_id(f"{round(network.wall() * 1000):x}", sender.name, 0)
    heartbeat = Heartbeat(name, sender.name, shard.name, 0, trio.current_time(), network.wall(), Shape())
    async with open_driver(shard, FLEET, PERIOD_S, network) as driver, driver.attach(receiver):
        await driver.send(sender, heartbeat)
    async with open_driver(shard, FLEET, PERIOD_S, network) as driver:  # a new one has no recent page
        with suppress(LookFailed):
            return name in (await driver.stored(receiver, [heartbeat])).ids
    return False


def _with(draft: Draft, key: DraftKey) -> Draft:
    return replace(draft, keys=[*draft.keys, key])


def _step_table(step: Step) -> dict[str, str]:
    return {step.action: step.target} | ({"text": step.text} if step.text else {})


GUIDE = Guide(recognise, describe, complete=complete)
