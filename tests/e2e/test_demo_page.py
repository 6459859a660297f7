"""The live page of `canary demo` in a real Chromium: its end, and an agent that stops while all is well."""

import os
import re
import signal
import time
from collections.abc import Iterator

import httpx
import pytest

from tests.e2e.page_checks import text_of, wait_for, wait_for_title
from tests.support.ports import free_port
from tests.support.proving import HANG_S, wait_until
from tests.support.terminal import Terminal, terminal

pytestmark = pytest.mark.e2e

STALE_S = 2.0
"""The page must not be green so long after its agent has stopped. The test prints the time, and does not
fail by it."""


@pytest.fixture(scope="module")
def demo(chromium) -> Iterator[Terminal]:
    """Yield the terminal of a demo that has played to its end, with its page open."""
    address = f"127.0.0.1:{free_port()}"
    with terminal("demo", "--listen", address) as shown:
        wait_until(lambda: address in shown.text)
        chromium.open(f"http://{address}/", 1000, 800)
        wait_until(lambda: "Ctrl-C ends the demo" in shown.text, 2 * HANG_S)
        yield shown


def test_the_demo_ends_on_the_recovery_and_keeps_serving_its_report(demo, chromium):
    wait_for(chromium, "#incidents .badge", "RESOLVED")
    wait_for(chromium, "#past", "did not arrive")
    report = chromium.evaluate("document.querySelector('#incidents .links a').href")
    assert report in re.sub(r"\s", "", demo.text)
    assert "local-fanout" in httpx.get(report, timeout=HANG_S, trust_env=False).text


def test_a_hidden_tab_is_not_green_while_its_agent_is_stopped(demo, chromium):
    with chromium.hidden():
        wait_for_title(chromium, "OK demo")
        os.kill(demo.pid, signal.SIGSTOP)
        stopped_at = time.monotonic()
        try:
            wait_for_title(chromium, "NO NEWS demo")
            print(f"\nno longer green after {time.monotonic() - stopped_at:.1f} s (at most {STALE_S:g} s)")
            wait_for(chromium, "#stale:not([hidden])", "No news from the agent since")
            wait_for(chromium, "#state .badge", "NO NEWS")
            assert "All is well" not in text_of(chromium, "h1")
        finally:
            os.kill(demo.pid, signal.SIGCONT)
        wait_for_title(chromium, "OK demo")
        wait_for(chromium, "#state .badge", "OK")


def test_leaving_the_demo_is_no_error(demo, chromium):  # it must be the last test
    demo.press_ctrl_c()
    assert demo.wait_ended() == 0
    wait_for(chromium, "#stale.ended", "The demo has ended")
    assert chromium.evaluate("document.title") == "ENDED demo"
    assert chromium.evaluate("document.querySelectorAll('a[href]').length") == 0
