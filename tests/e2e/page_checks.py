"""Checks of a page in the real browser."""

from tests.support.browser import Browser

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


def browser_errors(chromium: Browser) -> list[str]:
    """Return the page's console messages, exceptions and blocked requests."""
    return [
        *(event["entry"]["text"] for event in chromium.received("Log.entryAdded")),
        *(str(event["args"]) for event in chromium.received("Runtime.consoleAPICalled")),
        *(str(event["exceptionDetails"]) for event in chromium.received("Runtime.exceptionThrown")),
    ]
