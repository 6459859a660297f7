"""The JSON Schema of regions.toml, from the keys that its reader looks for.

It must accept every valid file, and also the parts of one. So it requires no key, and leaves the rules
between keys to `canary config`. It is of draft 7, because that is the newest one which Taplo reads.
"""

import json
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import canary.config
from canary.config import Key, forms
from canary.drivers.browser.description import ACTIONS
from canary.drivers.custom.reading.events import EVENTS
from canary.drivers.custom.reading.step import ENCODINGS, METHODS
from canary.functions import FUNCTIONS, TEXT
from canary.outputs.alerts.receivers import RECEIVERS
from canary.recipes import RECIPES
from tools.reference import keys
from tools.reference.drivers import WITH_RECIPES
from tools.reference.text import MADE

Schema = dict[str, Any]

SHARD, DESTINATION = "shards.NAME", "alerts.NAME"

VARIABLE = r"\$\{"
"""A text with a variable may stand for any value but a table."""

DESCRIPTION = """
preset = "socket.io"
register = STEP
login = STEP
logout = STEP
create = STEP
room_list = STEP
connect = { namespace = "/", hello = STEP }
subscribe = STEP
send = [STEP, STEP]
history = STEP
old_messages = STEP
members = STEP
ping = { timeout = "1s" }
accounts = [{ secret_env = "A" }, { secret_file = "a" }]
reply = { ask = STEP, remove = STEP, end = {} }
""" + "".join(f"events.{name} = STEP\n" for name in EVENTS)
"""The tables of `driver = "custom"`. Each of STEPS takes the place of STEP once."""

STEPS = [
    '{ frame = "a", stop.frame = "a" }',
    *(f'{{ {method} = "/", stop.{method} = "/" }}' for method in METHODS),
    *(f'{{ post = "/", {key} = "a", stop = {{ post = "/", {key} = "a" }} }}' for key in ENCODINGS),
]

OWN_SAMPLES = {
    "custom": [
        *(DESCRIPTION.replace("STEP", step) for step in STEPS),
        "login.jwt = {}\nreply.chunk = {}",
        "reply.edit = {}",
    ],
    "browser": [f'login = [{{ {action} = "a" }}]' for action in ACTIONS],
}
"""Further keys of a shard, from which the reader of a driver finds the tables that `keys.SAMPLES` lack."""


def schema() -> str:
    common = keys.found_keys(keys.SAMPLES)
    top = _table(_described(common, keys.meaning), "")
    tables = top["properties"]
    tables["shards"]["additionalProperties"] |= _shard()
    tables["alerts"]["additionalProperties"] |= _destination()
    probes = tables["probes"]
    probes["properties"] = dict.fromkeys(FUNCTIONS, probes["additionalProperties"]) | probes["properties"]
    probes["additionalProperties"] = False
    head = {"$schema": "http://json-schema.org/draft-07/schema#", "$comment": MADE, "title": "regions.toml"}
    return _json_text(head | top) + "\n"


def _shard() -> Schema:
    by_driver = {name: _shard_keys(name) for name in WITH_RECIPES}
    by_driver |= {name: by_driver[name] | by_driver["custom"] for name in RECIPES}
    shard = _one_of("driver", {name: _table(found, SHARD) for name, found in by_driver.items()})
    shard["properties"]["functions"]["items"] = _with_variables({"enum": [TEXT, *FUNCTIONS]})
    for path in RECIPES.values():
        recipe = tomllib.loads(path.read_text())
        about = recipe.pop("recipe")
        for defaults in (recipe, about.get("with_user", {}), *about.get("pages", {}).values()):
            _allow_removal(shard, defaults)
    return shard


def _shard_keys(name: str) -> dict[str, Schema]:
    """Return the schema of each key that a shard with this driver can have, by path."""
    driver, head = WITH_RECIPES[name], f"[{SHARD}]"
    secrets = [f'{key}_{source} = "A"' for key in driver.secrets for source in ("env", "file")]
    samples = [sample for sample in keys.SAMPLES if head in sample]
    samples += [f"{head}\n{lines}" for lines in (*OWN_SAMPLES.get(name, ()), *secrets)]
    found = _keys(sample.replace(head, f'{head}\ndriver = "{name}"') for sample in samples)
    own = {} if name in RECIPES else {option.name: option.means for option in driver.options}
    own |= {f"{key}_{source}": means for key, means in driver.secrets.items() for source in ("env", "file")}
    common = keys.found_keys(keys.SAMPLES)

    def meaning(path: str) -> str:
        if means := own.get(path.removeprefix(f"{SHARD}.")):
            return f"With `{name}`: {means}"
        return keys.meaning(path) if path in common and not keys.is_option(path) else ""

    return _described(found, meaning)


def _destination() -> Schema:
    return _one_of("kind", {kind: _table(_destination_keys(kind), DESTINATION) for kind in RECEIVERS})


def _destination_keys(kind: str) -> dict[str, Schema]:
    own = RECEIVERS[kind].keys
    found = _keys(f'[{DESTINATION}]\nkind = "{kind}"\n{key} = "A"' for key in own)

    def meaning(path: str) -> str:
        means = own.get(path.removeprefix(f"{DESTINATION}."))
        return f"With `{kind}`: {means}" if means else keys.meaning(path)

    return _described({path: key for path, key in found.items() if path.startswith(DESTINATION)}, meaning)


def _keys(samples: Iterable[str]) -> dict[str, Key]:
    found: dict[str, Key] = {}
    for sample in samples:
        for path, key in canary.config.keys(sample, WITH_RECIPES).items():
            found.setdefault(re.sub(r"\[\d+\]", "", path), key)
    return found


def _described(found: Mapping[str, Key], meaning: Callable[[str], str]) -> dict[str, Schema]:
    """Return the form of each key, with the text that `meaning` returns for its path."""
    schemas = {}
    for path, key in found.items():
        means = meaning(path) if keys.is_shown(path, key) else ""
        schemas[path] = _with_variables(key.form) | ({"description": means} if means else {})
    return schemas


def _with_variables(form: forms.Form) -> Schema:
    """Return a schema that also allows a text with a variable, wherever `form` allows a value."""
    if "enum" in form:
        return {"anyOf": [dict(form), {"type": "string", "pattern": VARIABLE}]}
    if not form:
        return {"additionalProperties": True}  # otherwise Tombi warns of each key in a table
    types = _types(form)
    if "pattern" in form:
        return {**form, "pattern": f"{form['pattern']}|{VARIABLE}"}
    if {"string", "object"} & {*types}:
        return dict(form)
    return {**form, "type": [*types, "string"], "pattern": VARIABLE}


def _types(form: forms.Form) -> list[str]:
    types = form.get("type", [])
    return [types] if isinstance(types, str) else types


def _table(schemas: Mapping[str, Schema], path: str) -> Schema:
    """Return the schema of the key `path`, with all keys below it. A table without any may have any."""
    own = dict(schemas.get(path, forms.TABLE))
    below = {
        child.rpartition(".")[2]: _table(schemas, child)
        for child in sorted(schemas)
        if child.rpartition(".")[0] == path
    }
    types = _types(own)
    if not below and "object" not in types:
        return own
    others = below.pop("NAME", not below)
    table = ({"properties": below} if below else {}) | {"additionalProperties": others}
    items = {"items": {**forms.TABLE, **table}} if "array" in types else {}
    return own | (table if "object" in types else {}) | items


def _one_of(selector: str, tables: Mapping[str, Schema]) -> Schema:
    """Return the schema of a table whose keys depend on the value of its key `selector`.

    Editors complete only the keys in `properties`, so those of all variants are there, and conditions then
    refuse the others. Another package can add a variant, whose further keys are not checked.
    """
    names = sorted({name for table in tables.values() for name in table["properties"]})
    properties = {
        name: _any_of([table["properties"][name] for table in tables.values() if name in table["properties"]])
        for name in names
    }
    properties[selector] |= {"anyOf": [{"enum": list(tables)}, dict(forms.TEXT)]}
    conditions = [{"if": {"required": [selector]}, "else": _only(dict.fromkeys(names, forms.ANY))}]
    for value, table in tables.items():
        is_chosen = {"properties": {selector: {"const": value}}, "required": [selector]}
        choices = {
            name: {"anyOf": own["anyOf"]} if "anyOf" in own and name != selector else {}
            for name, own in table["properties"].items()
        }
        conditions.append({"if": is_chosen | {"additionalProperties": True}, "then": _only(choices)})
    return {"properties": properties, "additionalProperties": True, "allOf": conditions}


def _only(properties: Mapping[str, forms.Form]) -> Schema:
    return {"properties": properties, "additionalProperties": False}


def _any_of(schemas: list[Schema]) -> Schema:
    texts = dict.fromkeys(one["description"] for one in schemas if "description" in one)
    bare = [{word: value for word, value in one.items() if word != "description"} for one in schemas]
    different = [one for index, one in enumerate(bare) if one not in bare[:index]]
    merged = different[0] if len(different) == 1 else {"anyOf": different}
    return merged | ({"description": "\n\n".join(texts)} if texts else {})


def _allow_removal(table: Schema, defaults: Mapping[str, Any]) -> None:
    """Allow `false` for each key that a recipe sets, since that removes the recipe's value."""
    for name, value in defaults.items():
        for one in _alternatives(table.get("properties", {}).get(name, {})):
            if "enum" in one and False not in one["enum"]:
                one["enum"] = [*one["enum"], False]
            elif "type" in one and "boolean" not in _types(one):
                one["type"] = [*_types(one), "boolean"]
            if isinstance(value, dict):
                _allow_removal(one, value)


def _alternatives(schema: Schema) -> Iterator[Schema]:
    yield schema
    for one in schema.get("anyOf", ()):
        yield from _alternatives(one)


def _json_text(value: Any, margin: str = "\n") -> str:
    """Return JSON with one line for each key of the configuration."""
    line = json.dumps(value, ensure_ascii=False)
    if isinstance(value, list) and '"properties"' in line:
        return "[" + ",".join(f"{margin} {_json_text(item, margin + ' ')}" for item in value) + margin + "]"
    if not isinstance(value, dict) or "if" in value or not ('"properties"' in line or _has_keys(value)):
        return line
    lines = [f"{margin} {json.dumps(key)}: {_json_text(part, margin + ' ')}" for key, part in value.items()]
    return "{" + ",".join(lines) + margin + "}"


def _has_keys(value: Schema) -> bool:
    return all(isinstance(part, dict) for part in value.values()) and bool(value)
