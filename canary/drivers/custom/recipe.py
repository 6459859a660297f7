"""Makes a driver of a file in `canary/recipes/`.

A file has the keys of a shard with `driver = "custom"`, and ends with the table `[recipe]`: see `_About`.
"""

import re
import tomllib
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import unquote

import msgspec

from canary.capabilities import Capabilities, Option
from canary.config.table import Reader, Table
from canary.drivers import custom
from canary.drivers.custom.limits import read_limits
from canary.drivers.custom.reading.step import ENCODINGS, METHODS

LISTS = {"user": "accounts", "room": "rooms"}
"""The keys that answer a question of a recipe with several values."""

USER = Option("user", "The user name or email address of the account, if the secret is its password.", "")

ALTERNATIVES = ({"frame", *METHODS}, {"frame", *ENCODINGS})
"""A step has only one key of each set."""
WITH_DEFAULT = ("keep_heartbeats",)
"""The keys whose `false` stays, because without them a default of canary would apply."""


class _About(msgspec.Struct, forbid_unknown_fields=True):
    title: str
    period_s: int
    """The period of a configuration that gives none."""
    secret: str = ""
    """What the shard's secret is. Empty if it needs none."""
    may_lock_accounts: bool = True
    """As in `Capabilities`."""
    asks: dict[str, str] = {}
    """What each key means that a shard must give. Any besides `user` and `room` becomes a placeholder."""
    with_user: dict[str, Any] = {}
    """If the secret is a token by default: the keys that make it a password, for a shard that names users."""
    pages: dict[str, dict[str, Any]] = {}
    """A regular expression for each path that people copy with the chat's address, and the keys that it
    implies. Its group `room` has the room that the page shows."""
    functions: tuple[str, ...] = ()
    """Those that `canary init` tries."""


class _PageAddress(NamedTuple):
    """What a URL from a browser's address bar consists of."""

    address: str
    room: str
    keys: dict[str, Any]


class Recipe:
    """Implements `canary.drivers.plugins.Plugin` for one file."""

    open_driver = staticmethod(custom.open_driver)

    def __init__(self, path: Path) -> None:
        self._text = path.read_text(encoding="utf-8")
        self._keys = tomllib.loads(self._text)
        self._about = about = msgspec.convert(self._keys.pop("recipe"), _About)
        self.CAPABILITIES = replace(
            custom.CAPABILITIES,
            name=path.stem,
            title=about.title,
            secret=about.secret,
            needs_secret=bool(about.secret),
            may_lock_accounts=about.may_lock_accounts,
            options=tuple(self._options()),
            initial_functions=about.functions,
            limits=read_limits(Reader({}, {}, str, {}).table(self._keys["limits"], "limits")),
            setup=self._keys["setup"],
            caution=self._keys.get("caution", ""),
            initial_period_s=about.period_s,
            default_period_s=about.period_s,
            of_shard=self._of_shard,
            guide=None,  # `options` are all that `canary init` must ask for
        )

    def _options(self) -> Iterator[Option]:
        for name, means in self._about.asks.items():
            yield Option(name, means, from_url=(lambda url: self._page(url).room) if name == "room" else None)
        if self._about.with_user:
            yield USER

    def as_description(self) -> str:
        """Return the recipe as a configuration with `driver = "custom"`, for an operator to edit."""
        return "\n".join([*self._own_lines(), "", self._text.partition("\n[recipe]\n")[0]])

    def _own_lines(self) -> Iterator[str]:
        about = self._about
        yield f"# A description of {about.title}. Fill in the address and each `...`."
        yield from ("[shards.chat]", 'driver = "custom"', 'url = "https://chat.example"')
        yield f'period = "{about.period_s}s"'
        forms = {"user": 'user = "..."', "room": 'rooms = ["..."]'}
        for name, means in about.asks.items():
            yield forms.get(name, f'values.{name} = "..."') + f" # {means}"
        if about.secret:
            yield f'secret_env = "CHAT_SECRET" # {about.secret}'

    def _of_shard(self, shard: Table) -> Capabilities:
        self._read_pages(shard)
        has_token = self._about.with_user and not shard.any_of("user", "accounts")
        shard.values = _overridden(self._defaults_for(shard), shard.values)
        known = replace(self.CAPABILITIES, options=(), guide=custom.CAPABILITIES.guide)
        driver = custom.described(shard, known)
        # The operator has not written the tables of `events`, so only `functions` switches their probes on.
        functions = {name: replace(one, is_described=False) for name, one in driver.functions.items()}
        if has_token:
            gap = "the secret is a token; give `user`, and its password as the secret"
            driver = replace(driver, login_gap=gap, may_lock_accounts=False)
            functions = {name: replace(one, is_default=False) for name, one in functions.items()}
        return replace(driver, title=known.title, functions=functions)

    def _page(self, url: str) -> _PageAddress:
        for path, keys in self._about.pages.items():
            if found := re.fullmatch(rf"(\w+://[^/]+.*?)(?:{path})/?(?:[?#].*)?", url.strip()):
                return _PageAddress(found[1], unquote(found.groupdict().get("room") or ""), keys)
        return _PageAddress(url, "", {})

    def _read_pages(self, shard: Table) -> None:
        """Replace the URLs of pages in a shard by the address of the chat and the names of the rooms."""
        implied: dict[str, Any] = {}

        def address_in(url: str) -> str:
            page = self._page(url)
            if page.room and not shard.any_of("room", "rooms"):
                shard.values["room"] = url
            return page.address

        def room_in(text: str) -> str:
            page = self._page(text)
            implied.update(deepcopy(page.keys))
            if "://" in text and not page.room:
                shard.problem("room", "this URL shows no room; open the room, and copy the address bar")
            return page.room or text.strip().removeprefix("#").removeprefix("~")

        for key, read in {"url": address_in, "nodes": address_in, "room": room_in, "rooms": room_in}.items():
            if shard.has(key):
                shard.values[key] = _with_texts(shard.values[key], read)
        shard.values = _overridden(implied, shard.values)

    def _defaults_for(self, shard: Table) -> dict[str, Any]:
        """Return the keys of the recipe that apply to a shard, with its answers. Report missing answers."""
        keys = deepcopy(self._keys)
        if shard.any_of("user", "accounts"):
            keys = _overridden(keys, deepcopy(self._about.with_user))
        for name, means in self._about.asks.items():
            if not shard.any_of(name, LISTS.get(name, name)):
                shard.problem(name, f"missing. {means} {keys['setup']}")
            if name not in LISTS:
                keys.setdefault("values", {})[name] = shard.text(name, "")
        if room := shard.text("room", ""):
            keys["rooms"] = [room]
            if shard.has("rooms"):
                shard.problem("room", "give either `room` or `rooms`, not both")
        unused = {"user", "register"} if shard.has("accounts") else set()
        if shard.any_of("nodes", "kubernetes_service") or shard.values.get("address_per_node"):
            unused.add("node_from")  # only some answers have the chat's name, so a node would get two
        return {key: value for key, value in keys.items() if key not in unused}


def _with_texts(value: Any, change: Callable[[str], str]) -> Any:
    """Apply `change` to each text in a value of TOML."""
    if isinstance(value, dict):
        return {key: _with_texts(part, change) for key, part in value.items()}
    if isinstance(value, list):
        return [_with_texts(part, change) for part in value]
    return change(value) if isinstance(value, str) else value


def _overridden(defaults: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
    """Merge two tables key by key. A list replaces a list, and `false` removes a default that is no flag."""
    added = given.keys() - defaults.keys()
    replaced = {key for keys in ALTERNATIVES if keys & added for key in keys} - given.keys()
    merged = {key: value for key, value in defaults.items() if key not in replaced}
    for key, value in given.items():
        default = merged.get(key, False)
        if isinstance(value, dict) and isinstance(default, dict):
            merged[key] = _overridden(default, value)
        elif value is False and not isinstance(default, bool) and key not in WITH_DEFAULT:
            del merged[key]
        else:
            merged[key] = value
    return merged
