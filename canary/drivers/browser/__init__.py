"""Driver for real pages in headless Chromium: `driver = "browser"`.

    description.py   the keys of `regions.toml`
    driver.py        opens pages, and types heartbeats into them
    session.py       one open page
    deliveries.py    decides what a heartbeat on a page proves
    history.py       lookups in fresh pages
    failures.py      turns the failure of a page into an error of the driver
    guide.py         the proposal and the trial of `canary init`
    process.py       starts, watches and ends the worker
    starvation.py    notices that the browser lacks CPU time
    messages.py      what agent and worker exchange
    worker/          the child process. Only it imports Playwright, which needs asyncio

A heartbeat is only text here: `canary.drivers.tags`.
"""

from dataclasses import replace

from canary.capabilities import Acceptance, Capabilities, Limits, Repeat
from canary.config.table import Table
from canary.drivers.browser.description import CANARIES_MIN, BrowserDescription, read_description
from canary.drivers.browser.driver import account_names, open_driver
from canary.drivers.browser.guide import GUIDE
from canary.events import Oracle

__all__ = ["CAPABILITIES", "open_driver"]


def _of_shard(table: Table) -> Capabilities:
    description = read_description(table)
    not_judged = ["a browser does not notice duplicates, changed texts, or messages that reach other users"]
    if not description.has_history:
        not_judged.append("it has no `history`, so a message that does not appear may be stored or lost")
    return replace(
        CAPABILITIES,
        oracles=CAPABILITIES.oracles if description.has_history else (),
        needs_secret=description.uses_secret,
        not_judged=tuple(not_judged),
        description=description,
        has_one_account=description.has_one_account,
        renew_s=description.reload_s,
        login_gap=_login_gap(description),
    )


def _login_gap(description: BrowserDescription) -> str:
    if description.script.state_file:
        return "its pages use a saved login"
    if description.uses_secret:
        return "its pages log in only at their start, because each login may leave a session in the chat"
    return "" if description.script.login else "the shard has no steps in `login`"


CAPABILITIES = Capabilities(
    name="browser",
    title="any chat with a web page, in headless Chromium",
    oracles=(Oracle.STORED,),
    acceptance=Acceptance.TAKEN,
    repeat=Repeat.REPEATED,
    identity="`node_from`, else the name under `nodes`",
    limits=Limits(10, 60, "caution, because each message takes CPU time in every page"),
    secret="the value of `{secret}` in the steps of `login`, such as the password of the test accounts",
    initial_period_s=3,
    default_period_s=3.0,
    default_canaries=CANARIES_MIN,
    opens_pages=True,
    has_outsiders=False,
    has_acknowledgement=False,
    compares_text=False,
    of_shard=_of_shard,
    account_names=account_names,
    guide=GUIDE,
    clean_up="give the room a retention policy, because canary cannot delete through a page",
    users_gap="each would need a page of its own",
)
