"""The page of the drivers and their functions, from what each driver declares."""

import tomllib

import canary.events
from canary.capabilities import Acceptance, Capabilities, Support
from canary.drivers.plugins import GROUP, Drivers
from canary.functions import DEADLINE_S, FUNCTIONS, Function
from canary.recipes import RECIPES
from tools.reference.text import MADE, ROOT, Row, prose, table

SHIPPED = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"][GROUP]
DRIVERS = {name: driver for name, driver in Drivers().items() if name in SHIPPED}
WITH_RECIPES = {name: driver for name, driver in Drivers().items() if name in {*SHIPPED, *RECIPES}}
FIXED = {name: driver for name, driver in DRIVERS.items() if driver.guide is None}
"""The others have a page of their own for their keys, named after them."""
OPTIONS = {option.name for driver in DRIVERS.values() for option in driver.options}


DRIVER_PAGE = """\
# Drivers and their functions

<!-- {made} from the table of functions, and the capabilities that each driver declares -->

Canary can test only what a protocol offers, and reports the rest as not checked.
A [recipe](../howto/recipes.md) such as `mattermost` is a set of values for the driver `custom`.

## Functions

The period is the default time between two [probes](../howto/functions.md) through each node.
The deadline is {deadline_s:g} s. `canary check` and `canary gate` leave out {lengthy}.
The driver `custom` has a function only if you [describe it](custom.md#further-events).

{functions}

{sections}
"""

ACCEPTANCES = {
    Acceptance.STORED: "the message is stored and can be read",
    Acceptance.TAKEN: "the server has received the message",
}
_ORACLES = {canary.events.Oracle.STORED: "the store", canary.events.Oracle.REPLAYED: "the replay"}


def drivers() -> str:
    rows: list[Row] = [
        (
            f"`{one.name}`",
            one.works,
            f"{one.period_s:g} s",
            "page" if one.pages else "ticket",
            ", ".join(name for name, driver in DRIVERS.items() if _can_probe(driver, one.name)),
        )
        for one in FUNCTIONS.values()
    ]
    return DRIVER_PAGE.format(
        made=MADE,
        deadline_s=DEADLINE_S,
        lengthy=", ".join(f"`{one.name}`" for one in FUNCTIONS.values() if not one.quick),
        functions=table(("function", "works if", "period", "alert", "drivers"), rows),
        sections="\n\n".join(map(_driver_text, DRIVERS.values())),
    )


def _can_probe(driver: Capabilities, name: str) -> bool:
    can_be_described = bool(driver.guide and driver.actions) and name not in driver.gaps
    return name in driver.functions or can_be_described


def _function_notes(driver: Capabilities) -> str:
    """Return the table of the reasons for a driver's gaps, and of what its functions need."""
    notes: dict[str, list[str]] = {}
    for name in FUNCTIONS:
        support = driver.functions.get(name)
        note = _needs_text(FUNCTIONS[name], support) if support else f"Not probed: {driver.gap(name)}."
        if note and (support or name in driver.gaps):  # the table of functions shows the other gaps
            notes.setdefault(note, []).append(f"`{name}`")
    rows = [(", ".join(names), prose(note)) for note, names in notes.items()]
    return table(("function", "note"), rows)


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
    facts = {
        "Addresses": ", ".join(f"`{scheme}://`" for scheme in driver.schemes),
        "Secret": driver.secret,
        "Acknowledgement": ACCEPTANCES[driver.acceptance],
        "Lookups": ", ".join(_ORACLES[one] for one in driver.oracles) or "none",
        "Name of the node": driver.identity,
        "Limits": f"{limits.live_per_client_per_s:g} live messages a second to a client, and "
        f"{limits.calls_per_user_per_min:g} calls a minute by a user ({limits.source})",
        "`users`": f"no, {driver.users_gap}" if driver.users_gap else "yes",
        "Clean-up": "after `keep_heartbeats`" if driver.removes_heartbeats else driver.clean_up or "none",
    }
    keys = f"{driver.name}.md" if driver.guide else f"configuration.md#keys-of-{driver.name}"
    parts = [
        f"## {driver.name}",
        f"For {driver.title}. It has [keys of its own]({keys}).",
        "\n".join(f"* {name}: {prose(text.removesuffix('.'))}." for name, text in facts.items()),
    ]
    if driver.name in FIXED:
        parts.append(_function_notes(driver))
    return "\n\n".join(parts)
