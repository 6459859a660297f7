"""The pages of the drivers and of the functions, from what each driver declares."""

import tomllib

import canary.events
import canary.rehearsal.score
from canary.capabilities import Acceptance, Capabilities, Repeat, Support
from canary.conformance import CHECKS, PROBE_CHECKS, duty_of, name_of
from canary.drivers.plugins import GROUP, Drivers
from canary.functions import DEADLINE_S, FUNCTIONS, Function
from canary.recipes import RECIPES
from tools.reference.text import MADE, ROOT, prose, table

SHIPPED = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"][GROUP]
DRIVERS = {name: driver for name, driver in Drivers().items() if name in SHIPPED}
WITH_RECIPES = {name: driver for name, driver in Drivers().items() if name in {*SHIPPED, *RECIPES}}
FIXED = {name: driver for name, driver in DRIVERS.items() if driver.guide is None}
"""The others have a page of their own for their keys, named after them."""
OPTIONS = {option.name for driver in DRIVERS.values() for option in driver.options}


DRIVER_PAGE = """\
# Drivers

<!-- {made} from the capabilities that each driver declares -->

A driver speaks the protocol of one kind of chat. Choose it in [`[shards.NAME]`](configuration.md#shardsname),
as in `driver = "xmpp"`. Canary can test only what the protocol offers. For example, some protocols give a
client no way to fetch the messages that it missed while offline. Canary then reports that step as not
checked.

The driver for a product such as Mattermost is a set of [ready-made settings](../howto/recipes.md) for the
general driver `custom`. So it has no section of its own on this page: see [`custom`](#custom).

{sections}

## What a driver must do

`canary driver-check` tests on a real server whether a driver meets each of the following requirements: see
[check a driver](../howto/write-a-driver.md#check-a-driver).

{duties}
"""

ACCEPTANCES = {
    Acceptance.STORED: "the message is stored and can be read",
    Acceptance.TAKEN: "the server has received the message",
}
REPEATS = {
    Repeat.REFUSED: "rejected as a duplicate",
    Repeat.ABSORBED: "acknowledged, and no second message is created",
    Repeat.REPEATED: "stored as a second message",
}


_ORACLES = {canary.events.Oracle.STORED: "the store", canary.events.Oracle.REPLAYED: "the replay"}


def drivers() -> str:
    duties = table(
        ("check", "duty"),
        [(f"`{name_of(check)}`", prose(duty_of(check))) for check in (*CHECKS, *PROBE_CHECKS)],
    )
    sections = "\n\n".join(map(_driver_text, DRIVERS.values()))
    return DRIVER_PAGE.format(made=MADE, sections=sections, duties=duties)


FUNCTION_PAGE = """\
# Functions

<!-- {made} from the table of functions and from the drivers -->

A *function* is something that chat users do besides sending text, such as editing or searching.
This page lists those that canary can test. [A guide](../howto/functions.md) shows how to switch the tests on.

| column | means |
| --- | --- |
| period | the default time between two probes through each node; the deadline is {deadline_s:g} s |
| alert | what an incident causes by default |
| check | whether `canary check` and `canary gate` probe it |

{functions}

## What each driver has

{support}

With the driver `custom`, canary can test a function such as editing only if you
[describe its request and its event](custom.md#further-events) in `regions.toml`.
The driver `browser` tests only text messages.

{notes}
"""


def functions() -> str:
    rows = [
        (
            f"`{one.name}`",
            one.works,
            f"{one.period_s:g} s",
            "page" if one.pages else "ticket",
            "yes" if one.quick else "no",
        )
        for one in FUNCTIONS.values()
    ]
    support = [
        (f"`{name}`", *(_support_word(driver, name) for driver in DRIVERS.values())) for name in FUNCTIONS
    ]
    return FUNCTION_PAGE.format(
        made=MADE,
        deadline_s=DEADLINE_S,
        functions=table(("function", "works if", "period", "alert", "check"), rows),
        support=table(("function", *(f"`{name}`" for name in DRIVERS)), support),
        notes="\n\n".join(map(_function_notes, FIXED.values())),
    )


def _support_word(driver: Capabilities, name: str) -> str:
    if name in driver.functions:
        return "yes"
    return "if described" if driver.guide and driver.actions and name not in driver.gaps else "no"


def _function_notes(driver: Capabilities) -> str:
    """Return the table of the reasons for a driver's gaps, and of what its functions need."""
    notes: dict[str, list[str]] = {}
    for name in FUNCTIONS:
        support = driver.functions.get(name)
        note = _needs_text(FUNCTIONS[name], support) if support else f"Not probed: {driver.gap(name)}."
        if note:
            notes.setdefault(note, []).append(f"`{name}`")
    rows = [(", ".join(names), prose(note)) for note, names in notes.items()]
    return f"### `{driver.name}`\n\n{table(('function', 'note'), rows)}"


def _needs_text(function: Function, support: Support) -> str:
    sentences = [
        support.needs and f"Needs: {support.needs}.",
        "The chat must reach `[probes] url`." if support.needs_listener else "",
        f"Probed every {period_s:g} s, because of a rate limit."
        if (period_s := support.period_min_s) > function.period_s
        else "",
        support.caveat and f"A limit of this test: {support.caveat}.",
    ]
    return " ".join(filter(None, sentences))


def _driver_text(driver: Capabilities) -> str:
    limits = driver.limits
    rows = [
        ("addresses start with", ", ".join(f"`{scheme}://`" for scheme in driver.schemes)),
        ("an acknowledgement means", ACCEPTANCES[driver.acceptance]),
        ("the same message sent again is", REPEATS[driver.repeat]),
        (
            "missing messages are looked up in",
            ", ".join(_ORACLES[one] for one in driver.oracles) or "nothing",
        ),
        ("the node's name comes from", driver.identity),
        ("limit of live messages to a client", f"{limits.live_per_client_per_s:g} per second"),
        ("limit of calls by a user", f"{limits.calls_per_user_per_min:g} per minute"),
        ("source of these limits", limits.source),
        ("the shard's secret", driver.secret),
        ("channels that `canary init` writes", str(driver.initial_channels)),
        (
            "test clients take turns among accounts",
            f"no: {driver.users_gap}" if driver.users_gap else "with `users`",
        ),
        (
            "deletes old heartbeats",
            "with `keep_heartbeats`" if driver.removes_heartbeats else driver.clean_up or "no",
        ),
    ]
    place = f"configuration.md#keys-of-{driver.name}"
    keys = f" It adds [further settings]({place}) to a shard." if driver.options else ""
    keys += f" What canary can test depends on [your settings]({driver.name}.md)." if driver.guide else ""
    about = f"The driver `{driver.name}` is for {driver.title}.{keys}"
    return "\n\n".join([f"## {driver.name}", about, table(("", ""), [(a, prose(b)) for a, b in rows])])
