"""The page of the configuration's keys, from its reader and its records."""

from collections.abc import Iterable
from dataclasses import fields, is_dataclass
from functools import cache
from itertools import groupby
from typing import Any, get_args, get_type_hints

import canary.config.quantities
import canary.config.records
from canary.capabilities import Capabilities
from canary.outputs.alerts.receivers import RECEIVERS
from tools.reference.drivers import FIXED, OPTIONS, WITH_RECIPES
from tools.reference.text import MADE, docstrings, one_line, prose, table

CONFIGURATION = """\
# Configuration

<!-- {made} from canary/config/ -->

Canary reads `regions.toml`, or the file in `--config`. `canary init` writes a first version.
`canary config` checks it, and warns of valid settings that can cause a false alert or prevent a true one.

Write a duration as `"500ms"`, `"5s"`, `"1h30m"`, `"30d"` or `"2w"`, and a size as `"500MB"` or `"2GB"`.
`"6M"` may mean months and is refused, as are `"1m"` to `"24m"` in `keep`. Write `"6min"` or `"180d"`.
`NAME` is a name that you choose, of a-z, 0-9 and `-`. A key without a default is required, and an unknown key
is an error. Without `[regions.NAME]`, one region called `here` watches all shards.

Give a secret with a key that ends in `_env`, which names an environment variable, or in `_file`. Canary then
keeps it out of its output. Other strings can refer to variables:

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
    [regions.name]
    watches = ["name"]
    instances = ["name"]
    [shards.name]
    secret_file = "secret"
    nodes.name = { url = "http://a", from = { name = "http://b" } }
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
    [alerts.name]
    """,
    """
    [heartbeat]
    leave_after = "1m"
    [maintenance.name]
    start = "00:00"
    [objectives.name]
    """,
    """
    [regions.name]
    watches = ["name"]
    [shards.name]
    secret_env = "SECRET"
    url = "http://a"
    headers.name = "a"
    """,
    """
    [shards.name]
    secret_env = "SECRET"
    url = "http://a"
    proxy_env = "A"
    keep_heartbeats = "1d"
    min_nodes = 3
    users = 24
    connect_every = "5s"
    """,
    """
    [shards.name]
    secret_env = "SECRET"
    url = "http://a"
    proxy_file = "a"
    """,
    """
    [probes]
    url = "http://a"
    name = {period = "1s", deadline = "1s", pages = true}
    reply = {}
    """,
)
"""Configuration files from which the reader finds every key. They need only contain what is below a name that
the user chooses, and keys that are read only if present. Every chosen name is `name`.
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
    "shards.NAME.proxy_env": (
        "The environment variable that contains the URL of the proxy with its user and password."
    ),
    "shards.NAME.proxy_file": "The file that contains the URL of the proxy with its user and password.",
    "shards.NAME.url": (
        "The address of the load balancer, if the nodes behind it have no addresses of their own."
    ),
    "shards.NAME.canaries": "With `url`: the number of test clients that each region connects to it. "
    "Without this key, each further node gets one more, up to 20.",
}
"""The descriptions of keys without a field of their own in the records."""

DEFAULTS = {
    "shards.NAME.secret_env": "this or `secret_file`",
    "shards.NAME.secret_file": "this or `secret_env`",
    "shards.NAME.nodes": "this or `url`",
    "shards.NAME.url": "this or `nodes`",
    "shards.NAME.nodes.NAME.from.NAME": "the `url`",
    "shards.NAME.proxy": "direct",
    "shards.NAME.proxy_env": "in place of `proxy`",
    "shards.NAME.proxy_file": "in place of `proxy`",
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


def _keys(samples: Iterable[str]) -> dict[str, canary.config.Key]:
    """Return the keys of the tables in `samples`, and those of every driver, by path.

    Raises SystemExit if one is missing.
    """
    keys: dict[str, canary.config.Key] = {}
    shards = [f'[shards.name]\nsecret_env = "A"\nurl = "http://a"\ndriver = "{name}"' for name in FIXED]
    for sample in (*samples, *shards):
        for path, key in canary.config.keys(sample, WITH_RECIPES).items():
            keys.setdefault(".".join("NAME" if part == "name" else part for part in path.split(".")), key)
    _must_be_whole(keys)
    return keys


def configuration() -> str:
    keys = _keys(SAMPLES)
    shown = {path: key for path, key in keys.items() if key.words != "a table" or path in DEFAULTS}
    tables = list(dict.fromkeys([*FIRST_TABLES, *(_section(path).partition(".")[0] for path in shown)]))
    places = sorted(set(map(_section, shown)), key=lambda name: (tables.index(name.partition(".")[0]), name))
    order = sorted(shown, key=lambda path: (places.index(_section(path)), path))
    sections = [_section_text(name, list(paths), shown) for name, paths in groupby(order, _section)]
    return CONFIGURATION.format(made=MADE, sections="\n\n".join(sections))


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
    rows = [
        (
            f"`{path.removeprefix(f'{name}.') if name else path}`",
            prose(keys[path].words),
            _default(path, keys[path]),
            prose(_meaning(path)),
        )
        for path in paths
        if _field(path)[1] != "options"
    ]
    title = f"## `[{name}]`" if name else "## At the top"
    about = _about(name) if name else ""
    below = {
        "shards.NAME": map(_driver_keys, FIXED.values()),
        "alerts.NAME": map(_receiver_keys, RECEIVERS),
    }
    return "\n\n".join(
        filter(
            None,
            [title, prose(about), table(("key", "must be", "default", "means"), rows), *below.get(name, ())],
        )
    )


def _about(name: str) -> str:
    return one_line(docstrings(canary.config.records)[_field(name)[2].__name__][""])


def _receiver_keys(kind: str) -> str:
    """Return the table of the keys that `[alerts.NAME]` has with this kind."""
    receiver = RECEIVERS[kind]
    rows = [(f"`{key}`", prose(means)) for key, means in receiver.keys.items()]
    return f"### Keys of `{kind}`\n\n{prose(receiver.about)}\n\n{table(('key', 'means'), rows)}"


def _driver_keys(driver: Capabilities) -> str:
    """Return the table of the keys that `[shards.NAME]` has with this driver only."""
    rows = [
        (f"`{option.name}`", "" if option.default is None else f'`"{option.default}"`', prose(option.means))
        for option in driver.options
    ]
    rows += [(f"`{key}_env`, `{key}_file`", "", prose(means)) for key, means in driver.secrets.items()]
    return f"### Keys of `{driver.name}`\n\n{table(('key', 'default', 'means'), rows)}" if rows else ""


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


def _meaning(path: str) -> str:
    holder, name, _ = _field(path)
    if meaning := WORDS.get(path) or docstrings(canary.config.records)[holder.__name__].get(name):
        return meaning
    raise SystemExit(
        f"make reference: nothing says what `{path}` means; write a docstring below the field `{name}` of "
        f"{holder.__name__} in canary/config/records.py"
    )


def _default(path: str, key: canary.config.Key) -> str:
    if path in DEFAULTS or key.default is None:
        return DEFAULTS.get(path, "")
    if key.default == "name":
        return "`NAME`"
    if key.words == "a duration":
        return f'`"{_duration(float(key.default))}"`'
    if isinstance(key.default, bool):
        return f"`{key.default}`".lower()  # as TOML spells it
    return f'`"{key.default}"`' if isinstance(key.default, str) else f"`{key.default}`"


def _duration(seconds: float) -> str:
    units = reversed(canary.config.quantities.SECONDS.items())
    return next(f"{seconds / size:g}{unit}" for unit, size in units if round(seconds / size, 6).is_integer())
