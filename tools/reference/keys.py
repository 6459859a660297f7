"""The page of the configuration's keys, from its reader and its records."""

from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from functools import cache
from itertools import groupby
from typing import Any, get_args, get_type_hints

import canary.config.quantities
import canary.config.records
from canary.capabilities import Capabilities
from canary.outputs.alerts.receivers import RECEIVERS
from tools.reference.drivers import FIXED, OPTIONS, WITH_RECIPES
from tools.reference.needs import FIRST, NEEDS
from tools.reference.text import MADE, Row, docstrings, one_line, prose, table

CONFIGURATION = """\
# Configuration

<!-- {made} from canary/config/ -->

Canary reads `regions.toml`, or the file in `--config`. `canary init` writes a first version.
`canary config` checks it, and warns of valid settings that can cause a false alert or prevent a true one.

## The twenty keys that most users need

{first}

Some drivers and destinations require a further key, which their tables mark with "always".

## In an editor

`canary init` also writes `regions.schema.json`, and this first line, before an empty one:

```text
#:schema ./regions.schema.json
```

With it, an editor with Taplo or Tombi completes the keys, and marks unknown ones and values of a wrong type.
After an upgrade, or for an older file, run `canary config --schema > regions.schema.json`.

## Values

Write a duration as `"500ms"`, `"5s"`, `"1h30m"`, `"30d"` or `"2w"`, and a size as `"500MB"` or `"2GB"`.
`"6M"` may mean months and is refused, as are `"1m"` to `"24m"` in `keep`. Write `"6min"` or `"180d"`.
`NAME` is a name that you choose, of a-z, 0-9 and `-`. A key without a default is required, and an unknown key
is an error. Without `[regions.NAME]`, one region called `here` watches all shards.

A secret is not written in this file. Give it with a key that ends in `_env`, which names an environment
variable, or in `_file`. Canary then keeps it out of its output. Other strings can refer to variables:

| write | to get |
| --- | --- |
| `"${{VARIABLE}}"` | the variable, which must be set. It may hold a text, a number, or a list with commas |
| `${{VARIABLE:-default}}`, `${{VARIABLE:?reason}}`, `${{VARIABLE:+other}}` | the same as in a shell |
| `$${{` | the literal text `${{` |
| `$VARIABLE` | no replacement. It is an error if that variable is set |

{sections}
"""

FIRST_TABLES = ("", "shards", "heartbeat", "detection", "alerts", "regions", "agent", "metrics", "traces")
"""The tables that most people need. The empty name is the top of the file."""

SAMPLES = (
    """
    [regions.NAME]
    watches = ["NAME"]
    instances = ["NAME"]
    [shards.NAME]
    secret_file = "secret"
    nodes.NAME = { url = "http://a", from = { NAME = "http://b" } }
    public_url = "http://a"
    [agent]
    peers = ["http://a"]
    [traces]
    endpoint = "http://a"
    [metrics]
    endpoint = "http://a"
    listen = "127.0.0.1:1"
    web_config_file = "web-config.yml"
    external_url = "http://a"
    [alerts]
    runbook = "http://a/{kind}"
    [alerts.NAME]
    """,
    """
    [heartbeat]
    leave_after = "1m"
    [maintenance.NAME]
    start = "00:00"
    [objectives.NAME]
    """,
    """
    [regions.NAME]
    watches = ["NAME"]
    [shards.NAME]
    secret_env = "SECRET"
    url = "http://a"
    headers.NAME = "a"
    """,
    """
    [shards.NAME]
    secret_env = "SECRET"
    url = "http://a"
    proxy_env = "A"
    keep_heartbeats = "1d"
    min_nodes = 3
    users = 24
    connect_every = "5s"
    """,
    """
    [shards.NAME]
    secret_env = "SECRET"
    url = "http://a"
    proxy_file = "a"
    """,
    """
    [probes]
    url = "http://a"
    NAME = {period = "1s", deadline = "1s", pages = true}
    reply = {}
    """,
)
"""Configuration files from which the reader finds every key. They need only contain what is below a name that
the user chooses, and keys that are read only if present. Every chosen name is `NAME`.
"""

FIELDS = {
    "public_url": "way_in",
    "nodes": "entries",
    "from": "seen_from",
    "size_max": "bytes_max",
    "channels": "channel_count",
}
"""Keys whose field in the records has another name. By rule, the field of a duration ends in `_s`, and that
of a secret has no `_env` or `_file`.
"""

WORDS = {
    "shards.NAME.period": (
        "The interval between two heartbeats of a sender on this shard. "
        "Its sessions last for ten periods if `renew` is shorter."
    ),
    "shards.NAME.deadline": "The time after which a heartbeat of this shard is `late` or missing.",
    **dict.fromkeys(
        ("shards.NAME.proxy_env", "shards.NAME.proxy_file"),
        "In place of `proxy`: its URL, with user and password.",
    ),
    "shards.NAME.url": "The address of a load balancer or of a single server.",
    "shards.NAME.canaries": "With `url`: the number of test clients that each region connects to it. "
    "Without this key, each further node gets one more, up to 20.",
}
"""The descriptions of keys without a field of their own in the records."""

DEFAULTS = {
    "shards.NAME.nodes": "this or `url`",
    "shards.NAME.url": "this or `nodes`",
    "shards.NAME.nodes.NAME.from.NAME": "the `url`",
    "shards.NAME.proxy": "direct",
    "shards.NAME.proxy_env": "none",
    "shards.NAME.node_from": "none",
    "shards.NAME.build_from": "the driver's",
    "shards.NAME.origin": "none",
    "shards.NAME.compression": "off, but `canary check` tries it",
    "shards.NAME.quiet": "it causes a warning",
    "shards.NAME.sticky_cookies": "none",
    "shards.NAME.source_addresses": "chosen by the system",
    "shards.NAME.ip_version": "the one that the system prefers",
    "shards.NAME.kubernetes_service": "none",
    "shards.NAME.public_url": "none",
    "shards.NAME.headers.NAME": "none",
    "shards.NAME.region": "the only region, or else `NAME`",
    "shards.NAME.send_from": "its `region`",
    **{f"shards.NAME.{key}": "as in `[heartbeat]`" for key in ("period", "deadline")},
    "shards.NAME.session_down": "as in `[detection]`",
    "shards.NAME.ca_file": "the authorities of the system",
    "shards.NAME.certificate_file": "none",
    "shards.NAME.key_file": "none",
    "heartbeat.leave_after": "by the number of nodes",
    "shards.NAME.keep_heartbeats": "1d if the driver can delete",
    "shards.NAME.connect_every": "by the load",
    "shards.NAME.min_nodes": "not stated",
    "shards.NAME.users": "one for each test client",
    "agent.peers": "none",
    "regions.NAME.instances": "none",
    "traces.endpoint": "off",
    "metrics.endpoint": "off",
    "alerts.runbook": "on the live page",
    "alerts.NAME.after": "at once",
    "alerts.NAME.shards": "all",
    "maintenance.NAME.weekdays": "every day",
    "maintenance.NAME.shards": "all",
    "objectives.availability": "none",
    "objectives.latency": "none",
    "objectives.latency_share": '`"99%"`',
    "objectives.watched": '`"99%"`',
    "objectives.NAME.shards": "`NAME` if it is a shard, else all",
    "objectives.NAME.functions": "`NAME` if it is a function, else all",
    **{
        f"objectives.NAME.{key}": "unchanged"
        for key in ("availability", "latency", "latency_share", "watched")
    },
    "shards.NAME.functions": "none",
    "probes.listen": "off",
    "probes.url": "none",
    "probes.period": "none",
    **{f"probes.NAME.{key}": "that of the function" for key in ("period", "deadline", "pages")},
    "metrics.listen": "off",
    "metrics.web_config_file": "off",
    "metrics.external_url": "from `listen`",
    "journal.size_max": '`"1GB"`',
}
"""What applies without the key, if that is not one of its values."""


@cache
def found_keys(samples: tuple[str, ...]) -> dict[str, canary.config.Key]:
    """Return the keys of the tables in `samples`, and those of every driver, by path.

    Raises SystemExit if one is missing.
    """
    keys: dict[str, canary.config.Key] = {}
    shards = [f'[shards.NAME]\nsecret_env = "A"\nurl = "http://a"\ndriver = "{name}"' for name in FIXED]
    for sample in (*samples, *shards):
        keys = canary.config.keys(sample, WITH_RECIPES) | keys
    _must_be_whole(keys)
    return keys


def is_shown(path: str, key: canary.config.Key) -> bool:
    """Return False for a table that has a heading, or rows for the keys in it."""
    return "a table" not in key.words or path in DEFAULTS


def is_option(path: str) -> bool:
    """Return True for a key that a driver describes itself."""
    return _field(path)[1] == "options"


def configuration() -> str:
    shown = {path: key for path, key in found_keys(SAMPLES).items() if is_shown(path, key)}
    tables = list(dict.fromkeys([*FIRST_TABLES, *(_section(path).partition(".")[0] for path in shown)]))
    places = sorted(set(map(_section, shown)), key=lambda name: (tables.index(name.partition(".")[0]), name))
    order = sorted(shown, key=lambda path: (places.index(_section(path)), path))
    sections = [_section_text(name, list(paths), shown) for name, paths in groupby(order, _section)]
    first = table(("table and key", "states"), [_first_row(path) for path in FIRST])
    return CONFIGURATION.format(made=MADE, first=first, sections="\n\n".join(sections))


def _first_row(path: str) -> Row:
    anchor = _section(path).replace(".", "").lower() or "at-the-top"
    return f"[`{path}`](#{anchor})", FIRST[path]


def _need(path: str, variant: str = "NAME") -> str:
    """Return when a user needs a key. `variant` is the driver or the kind of destination that has it."""
    if need := NEEDS.get(path.replace("NAME", variant, 1)) or NEEDS.get(path):
        return prose(need)
    if path in FIRST:
        return "often"
    raise SystemExit(f"make reference: say in tools/reference/needs.py when a user needs `{path}`")


def _with_files(keys: Mapping[str, str]) -> dict[str, str]:
    """Return the first cell of each row, by key. `KEY_file` is in the row of its `KEY_env`."""
    cells = {key: f"`{key}`" for key in keys}
    for key in keys:
        if key.endswith("_env"):
            cells[key] += f", {cells.pop(key.removesuffix('_env') + '_file')}"
    return cells


def _must_be_whole(keys: dict[str, canary.config.Key]) -> None:
    """Raise SystemExit if a field of the records has no key.

    Then a key is missing in SAMPLES, and in the reference.
    """
    reached = {(holder, name) for holder, name, _ in map(_field, keys)}
    held = {record for *_, record in map(_field, keys) if is_dataclass(record)}
    records = {record for record in held if record.__module__ == canary.config.records.__name__}
    for record in (canary.config.Config, *records - {canary.config.Destination}):  # receivers list their keys
        for field in fields(record):
            if (record, field.name) not in reached and field.name not in (
                "name",
                "node",
                "_value",
                "secrets",
                "shard_timings",
                "canaries_max",
                "warnings",
            ):
                raise SystemExit(
                    f"make reference: no key makes {record.__name__}.{field.name}; give SAMPLES one"
                )


def _section(path: str) -> str:
    """Return the table that contains a key: `shards.NAME` for `shards.NAME.nodes.NAME.url`."""
    parts = path.split(".")
    return "" if len(parts) == 1 else ".".join(parts[:2] if parts[1] == "NAME" else parts[:1])


def _section_text(name: str, paths: list[str], keys: dict[str, canary.config.Key]) -> str:
    own = {path.removeprefix(f"{name}."): path for path in paths if not is_option(path)}
    rows = []
    for key, cell in _with_files(own).items():
        path = own[key]
        words = "a variable, or a path" if key.endswith("_env") else keys[path].words
        rows.append((cell, _need(path), prose(words), _default(path, keys[path]), prose(meaning(path))))
    heads = ("key", "needed", "must be", "default", "means")
    title = f"## `[{name}]`" if name else "## At the top"
    about = _about(name) if name else ""
    below = {
        "shards.NAME": map(_driver_keys, FIXED.values()),
        "alerts.NAME": map(_receiver_keys, RECEIVERS),
    }
    return "\n\n".join(filter(None, [title, prose(about), table(heads, rows), *below.get(name, ())]))


def _about(name: str) -> str:
    return one_line(docstrings(canary.config.records)[_field(name)[2].__name__][""])


def _receiver_keys(kind: str) -> str:
    """Return the table of the keys that `[alerts.NAME]` has with this kind."""
    receiver = RECEIVERS[kind]
    rows = []
    for key, cell in _with_files(receiver.keys).items():
        first = next(name for name, other in RECEIVERS.items() if other.keys.get(key) == receiver.keys[key])
        means = prose(receiver.keys[key]) if first == kind else f"As for `{first}`."
        rows.append((cell, _need(f"alerts.NAME.{key}", kind), means))
    return f"### Keys of `{kind}`\n\n{prose(receiver.about)}\n\n{table(('key', 'needed', 'means'), rows)}"


def _driver_keys(driver: Capabilities) -> str:
    """Return the table of the keys that `[shards.NAME]` has with this driver only."""
    rows = [
        (
            f"`{option.name}`",
            _need(f"shards.NAME.{option.name}", driver.name),
            {None: "", "": "none"}.get(option.default, f'`"{option.default}"`'),
            prose(option.means),
        )
        for option in driver.options
    ]
    rows += [
        (f"`{key}_env`, `{key}_file`", _need(f"shards.NAME.{key}_env", driver.name), "none", prose(means))
        for key, means in driver.secrets.items()
    ]
    heads = ("key", "needed", "default", "means")
    return f"### Keys of `{driver.name}`\n\n{table(heads, rows)}" if rows else ""


@cache
def _field(path: str) -> tuple[type, str, Any]:
    """Return the record that holds the key's value, the name of its field there, and the field's type."""
    record: Any = canary.config.Config
    holder, name, is_named = record, "", False
    for part in path.split("."):
        if part != "NAME":
            holder, name = record, _field_name(record, part)
        elif not is_named and is_dataclass(record):  # a record of named ones: its field that holds them
            holder, name = record, next(n for n, hint in get_type_hints(record).items() if _inside(hint))
        else:
            continue
        hint = get_type_hints(holder).get(name)
        record, is_named = _inside(hint) or hint, _inside(hint) is not None
    return holder, name, record


def _inside(hint: Any) -> Any:
    """Return the record type of a collection's items, or None."""
    return next(filter(is_dataclass, get_args(hint)), None)


def _field_name(record: Any, key: str) -> str:
    hints = get_type_hints(record) if is_dataclass(record) else {}
    if record is canary.config.Shard and key in OPTIONS:
        return "options"
    plain = key.removesuffix("_env").removesuffix("_file")
    return next((name for name in (key, f"{key}_s", FIELDS.get(key, plain)) if name in hints), key)


def meaning(path: str) -> str:
    holder, name, _ = _field(path)
    if means := WORDS.get(path) or docstrings(canary.config.records)[holder.__name__].get(name):
        return means
    raise SystemExit(
        f"make reference: nothing says what `{path}` means; write a docstring below the field `{name}` of "
        f"{holder.__name__} in canary/config/records.py"
    )


def _default(path: str, key: canary.config.Key) -> str:
    if path in DEFAULTS or key.default is None:
        return DEFAULTS.get(path, "")
    if key.words == "a duration":
        return f'`"{_duration(float(key.default))}"`'
    if isinstance(key.default, bool):
        return f"`{key.default}`".lower()  # as TOML spells it
    return f'`"{key.default}"`' if isinstance(key.default, str) else f"`{key.default}`"


def _duration(seconds: float) -> str:
    units = reversed(canary.config.quantities.SECONDS.items())
    return next(f"{seconds / size:g}{unit}" for unit, size in units if round(seconds / size, 6).is_integer())
