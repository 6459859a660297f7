"""The pages of the events, from their records."""

from importlib import import_module
from pkgutil import iter_modules
from typing import Any, get_args, get_type_hints

import canary.events
import canary.rehearsal.score
from canary.events import EVENT_NAMES, KIND_TEXTS
from canary.outputs.console.changes import CHANGES
from tools.reference.text import MADE, docstrings, one_line, prose, record_text, sentence, table

EVENTS = """\
# Events

<!-- {made} from canary/events/ -->

`canary run --json-changes` writes its log as JSON, with one event on each line. An event reports a change,
such as a lost connection or a new incident. With `--json` instead, the log also has
[an event for each step of each heartbeat](../contributing/events.md).

`canary incidents --json` prints each incident as a JSON object of the type [`Incident`](#incident-1).

In each line of the JSON log, the field `event` is the name of the event, and `wall` is its Unix time.

In the JSON log, the field `at` and all fields that end in `_at` are not Unix times. They are seconds on the
agent's monotonic clock. Each line has its own time in both forms, as `wall` and `at`, so you can convert
the others: the Unix time of `since_at` is `since_at + wall - at`.

{sections}
"""

INNER_EVENTS = """\
# Inner events

{made} from `canary/events/`. `canary run --json` and `canary rehearse --json` write these events,
besides [those of the user's reference](../reference/events.md), in the same format:

```json
{{"event": "skipped", "wall": 1764000000.25, "sender": "us-east-at-us-east-1", "seq": 7, "due_at": 12.0, "at": 12.1, "reason": "no session"}}
```

{sections}
"""


EVENT_MODULES = (
    "heartbeats",
    "facts",
    "visits",
    "places",
    "fleet_memory",
    "attempts",
    "verdicts",
    "errors",
    "alarms",
    "incidents",
    "results",
    "patterns",
    "paths",
    "acknowledgements",
    "availability",
    "probes",
    "dispatch",
)
"""The files of `canary/events/`, in the order in which the page lists their records."""

UNWRITTEN = ("subjects",)
"""Its other files. Their records are derived from events, and are not written as JSON."""


def events() -> str:
    types = _logged_types()
    said = {
        name: _introduced(kind, words)
        for name, words in _descriptions().items()
        if (kind := getattr(canary.events, name, None)) in types
    }
    return EVENTS.format(made=MADE, sections=_sections(types, said))


def inner_events() -> str:
    types = {getattr(canary.events, name) for name in _descriptions() if not name.startswith("_")}
    inner = types - _logged_types() - {canary.events.Word}
    return INNER_EVENTS.format(made=MADE, sections=_sections(inner, _descriptions()))


def _logged_types() -> set[Any]:
    """Return the events of `--json-changes`, and all types within their fields."""
    found: set[Any] = set()
    waiting: list[Any] = list(CHANGES)
    while waiting:
        if (hint := waiting.pop()) not in found:
            found.add(hint)
            is_record = hasattr(hint, "__struct_fields__")
            waiting += get_type_hints(hint).values() if is_record else get_args(hint)
    return found


def _descriptions() -> dict[str, dict[str, str]]:
    said = {
        name: words
        for module in EVENT_MODULES
        for name, words in docstrings(import_module(f"canary.events.{module}")).items()
    }
    if missing := {one.name for one in iter_modules(canary.events.__path__)} - {*EVENT_MODULES, *UNWRITTEN}:
        raise SystemExit(f"make reference: add these files of canary/events/ to EVENT_MODULES: {missing}")
    if undescribed := [name for name, words in said.items() if not words[""]]:
        raise SystemExit(f"make reference: give these classes in canary/events/ a docstring: {undescribed}")
    return said


def _sections(types: set[Any], said: dict[str, dict[str, str]]) -> str:
    kinds = [kind for name in said if (kind := getattr(canary.events, name, None)) and kind in types]
    words = [kind for kind in kinds if issubclass(kind, canary.events.Word)]
    parts = [kind for kind in kinds if kind not in EVENT_NAMES and kind not in words]
    return "\n\n".join(
        [
            "## The events",
            *(record_text(kind, name, said) for kind, name in EVENT_NAMES.items() if kind in types),
            "## Records within the fields",
            *(record_text(kind, kind.__name__, said) for kind in parts),
            "## Enumerations",
            *(_word(kind, said) for kind in words),
        ]
    )


def _introduced(kind: Any, words: dict[str, str]) -> dict[str, str]:
    """Return the docstrings of a type, with its opening phrase turned into a sentence that names the type."""
    phrase = words[""].removeprefix("The event ")
    if kind in EVENT_NAMES:
        start = f"The log event `{EVENT_NAMES[kind]}` reports"
    elif issubclass(kind, canary.events.Word):
        start = f"In canary's JSON, the values of the type `{kind.__name__}` indicate"
    else:
        start = f"In canary's JSON, an object of the type `{kind.__name__}` describes"
    return words | {"": sentence(start, phrase)}


def _word(kind: Any, said: dict[str, dict[str, str]]) -> str:
    words = said[kind.__name__]
    rows = [(f"`{one.value}`", prose(words.get(one.name) or KIND_TEXTS.get(one, ""))) for one in kind]
    return f"### {kind.__name__}\n\n{prose(one_line(words['']))}\n\n{table(('word', 'means'), rows)}"
