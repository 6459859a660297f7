"""Checks of a page in the real browser."""

from tests.support.browser import Browser
from tests.support.proving import wait_until

IS_ON_SCREEN = """
(boxes => boxes.length > 0 && boxes.every(box =>
  box.height > 0 && box.bottom <= innerHeight && box.right <= innerWidth))
([...document.querySelectorAll('%s')].map(e => e.getBoundingClientRect()))
"""
OVERHANG = """
[...document.querySelectorAll('main *')]
  .filter(e => e.getBoundingClientRect().right > innerWidth + 0.5)
  .filter(e => !e.closest('.wide') && !e.closest('.segment'))
  .map(e => e.outerHTML.slice(0, 80))
"""


def text_of(chromium: Browser, selector: str) -> str:
    return str(chromium.evaluate(f"document.querySelector({selector!r})?.innerText ?? ''"))


def wait_for(chromium: Browser, selector: str, text: str) -> None:
    wait_until(lambda: text in text_of(chromium, selector))


def wait_for_title(chromium: Browser, title: str) -> None:
    wait_until(lambda: chromium.evaluate("document.title") == title)


def browser_errors(chromium: Browser) -> list[str]:
    """Return the page's console messages, exceptions and blocked requests."""
    return [
        *(event["entry"]["text"] for event in chromium.received("Log.entryAdded")),
        *(str(event["args"]) for event in chromium.received("Runtime.consoleAPICalled")),
        *(str(event["exceptionDetails"]) for event in chromium.received("Runtime.exceptionThrown")),
    ]
