"""Reads TOML key by key, checks each value, and collects every problem with path and line."""

import re
import tomllib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import accumulate, product
from math import inf
from pathlib import PurePath
from typing import Any
from urllib.parse import urlsplit

from canary.capabilities import Capabilities
from canary.config import forms
from canary.config.addresses import is_host
from canary.config.hints import driver_suggestion, type_hint
from canary.config.hints import suggestion as suggestion
from canary.config.quantities import (
    ENDLESS,
    LONG_TIME,
    seconds,
    size_bytes,
)
from canary.config.records import Secret
from canary.config.secrecy import shown_name, shown_url
from canary.config.variables import expand, is_unicode, without_braces
from canary.errors import UserError

WEB = ("https", "http")
"""The schemes of web addresses."""

NAME = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")

VARIABLE = re.compile(r"[A-Z_][A-Z0-9_]*")


@dataclass(frozen=True, slots=True)
class Problem:
    """An error in the configuration: the key, its line number (None if unknown), and how to correct it."""

    path: str
    line: int | None
    text: str

    def __str__(self) -> str:
        where = f"line {self.line}: " if self.line else ""
        return f"{where}{self.path}: {self.text}" if self.path else f"{where}{self.text}"


@dataclass(frozen=True, slots=True)
class Key:
    """Describes one configuration key for the documentation: what its value must be, and its default."""

    words: str
    """What its value must be, such as `a duration`."""
    default: Any
    """The value without the key. None if the key is required. Durations are in seconds."""
    form: forms.Form = field(default_factory=dict, compare=False)
    """`words` as a JSON Schema."""


class ConfigError(UserError):
    """Raised when the configuration file has errors. The attribute `problems` lists all of them."""

    exit_code = 2

    def __init__(self, problems: list[Problem]) -> None:
        super().__init__("\n".join(str(problem) for problem in problems))
        self.problems = tuple(problems)


@dataclass(slots=True)
class Reader:
    """Reads one configuration file, and collects all errors in it so that they can be reported together."""

    lines: Mapping[str, int]
    environ: Mapping[str, str]
    read_file: Callable[[str], str]
    drivers: Mapping[str, Capabilities]
    folder: str = ""
    """The folder to which paths in the file are relative."""
    problems: list[Problem] = field(default_factory=list)
    keys: dict[str, Key] = field(default_factory=dict)
    """Every key that was looked for. The reference and the schema are generated from them."""
    written: dict[str, str] = field(default_factory=dict)
    """Text with values of environment variables -> the same text as written in the file, for messages: a
    value may be a secret.
    """
    warnings: list[Problem] = field(default_factory=list)
    """Values that are valid, and probably not what the operator meant."""

    def table(self, values: dict[str, Any], path: str) -> Table:
        return Table(self, values, path)

    def report(self, path: str, text: str) -> None:
        for value, written in self.written.items():
            for quote, form in product('"`', (value, trimmed(value), shown_url(trimmed(value)))):
                text = text.replace(f"{quote}{form}{quote}", f"{quote}{written}{quote}")
        self.problems.append(Problem(path, self.line(path), text))

    def expanded(self, value: Any, path: str = "") -> Any:
        """Replace references to environment variables in all texts of a value, also of a table or a list.

        `path` is the key of the value, such as `heartbeat.period`. A reference that cannot be replaced is
        added to `problems`.
        """
        if isinstance(value, dict):
            return {key: self.expanded(part, f"{path}.{key}" if path else key) for key, part in value.items()}
        if isinstance(value, list):
            return [self.expanded(part, path) for part in value]
        if not isinstance(value, str):
            return value
        # A command may be a shell, which replaces `$NAME` itself.
        if not path.endswith(".token_command") and (name := without_braces(value, self.environ)):
            right = name if path.endswith("_env") else f"${{{name}}}"
            self.report(
                path, f"the environment variable {name} is not replaced in this spelling; write `{right}`"
            )
        if "${" not in value:
            return value
        try:
            result = expand(value, self.environ)
        except ValueError as error:
            self.report(path, str(error))
            return value
        self.written[result] = value
        return result

    def line(self, path: str) -> int | None:
        """Return the line number of a key, such as `heartbeat.period`, in the configuration file.

        If the key is not in the file, the result is the line of its table, or None if the table is missing
        too.
        """
        while path and path not in self.lines:
            path = path.rpartition(".")[0]
        return self.lines.get(path)


@dataclass(slots=True)
class Table:
    """One TOML table, such as `[heartbeat]`, with methods that read its keys.

    If a value is wrong, these methods add a problem to `reader.problems` and return a valid value in its
    place. So reading continues, and all problems of the file are found at once.
    """

    reader: Reader
    values: dict[str, Any]
    path: str
    known: set[str] = field(default_factory=set)

    @property
    def key(self) -> str:
        """The last part of this table's name: `us-1` for `[shards.us-1]`."""
        return self.path.rpartition(".")[2]

    def problem(self, key: str, text: str) -> None:
        self.reader.report(self._path_of(key), text)

    def warn(self, key: str, text: str) -> None:
        path = self._path_of(key)
        self.reader.warnings.append(Problem(path, self.reader.line(path), text))

    def _path_of(self, key: str) -> str:
        return f"{self.path}.{key}" if self.path else key

    def note(self, key: str, words: str, default: Any, form: forms.Form = forms.ANY) -> None:
        """Record a key for the generated reference and schema.

        The first call for a key counts, because it has the most precise words. `words` describes the value,
        such as `a duration`. `default` is None if the key is required.
        """
        self.reader.keys.setdefault(self._path_of(key), Key(words, default, form))

    def has(self, key: str) -> bool:
        return key in self.values

    def any_of(self, *keys: str) -> bool:
        return any(key in self.values for key in keys)

    def is_table(self, key: str) -> bool:
        return isinstance(self.values[key], dict)

    def is_from_variable(self, value: object) -> bool:
        """Return True if `value` is a text in which references to environment variables were replaced."""
        return isinstance(value, str) and value in self.reader.written

    def __iter__(self) -> Iterator[str]:
        return iter(self.values)

    def close(self) -> None:
        """Report each key that no method has read as unknown.

        Call this after all known keys have been read.
        """
        for key in sorted(self.values.keys() - self.known):
            self.problem(key, f"unknown key{suggestion(key, self.known)}")

    def section(self, key: str, required: bool = False) -> Table:
        value = self._take(key, dict, "a table", {} if not required or self.has(key) else None)
        return self.reader.table(value or {}, self._path_of(key))

    def tables(self, key: str, required: bool = True) -> list[Table]:
        """Return all TOML tables below `key`: for `regions`, such as `[regions.us]` and `[regions.eu]`.

        If there is none, the method returns an empty list and, with `required`, adds an error to
        `reader.problems`.
        """
        section = self.section(key, required)
        if self.has(key) and not section.values:
            self.problem(key, "is empty")
        for name in section:
            section.check_name(name)
        tables = {name: section.section(name) for name in section}
        return [table for name, table in tables.items() if section.is_table(name)]

    def check_name(self, name: str) -> None:
        if not NAME.fullmatch(name):
            self.problem(name, "a name is made of a-z, 0-9 and `-`")

    def text(
        self, key: str, default: str | None = None, words: str = "a text", may_be_empty: bool = False
    ) -> str:
        value = str(self._take(key, str, words, default))
        if self.values.get(key) == "" and not may_be_empty:
            self.problem(key, "is empty")
        return value

    def name(self, key: str, default: str) -> str:
        self.note(key, "a name of a-z, 0-9 and `-`", default, forms.TEXT)
        name = self.text(key, default)
        if self.values.get(key) and not NAME.fullmatch(name):
            self.problem(key, "a name is made of a-z, 0-9 and `-`")
        return name

    def names(self, key: str) -> tuple[str, ...]:
        is_from_variable = self.is_from_variable(self.values.get(key))
        values = self.texts(key, None, "a list of names")
        if is_from_variable:  # shells separate the items of a list by spaces
            values = tuple(name for value in values for name in value.split())
        if self.values.get(key) == []:
            self.problem(key, "is empty")
        if len(set(values)) < len(values):
            self.problem(key, "names something twice")
        return tuple(values)

    def texts(
        self, key: str, default: tuple[str, ...] | None, words: str = "a list of texts"
    ) -> tuple[str, ...]:
        """Return a list of texts.

        A variable may give the whole list or, unless the list is a command, several of its items.
        """
        if isinstance(items := self.values.get(key), list) and not key.endswith("command"):
            self.values[key] = [part for item in items for part in self._items(item)]
        values = self._take(key, list, words, None if default is None else list(default))
        if not all(isinstance(value, str) for value in values):
            self.problem(key, f"must be {words}")
            return ()
        return tuple(values)

    def _items(self, item: Any) -> list[Any]:
        found = self._converted(item, list)
        return found if isinstance(found, list) and found is not item else [item]

    def _converted(self, value: Any, kind: type | tuple[type, ...]) -> Any:
        if not self.is_from_variable(value):
            return value
        converted = _from_text(value, kind)
        for item in converted if isinstance(converted, list) else ():
            self.reader.written.setdefault(str(item), self.reader.written[value])
        return converted

    def check_path(self, key: str, path: str) -> None:
        """Warn if the dotted path of a field is written as in JSONPath, jq or JSON Pointer."""
        dotted = re.sub(r"\[[\"']?([^\]\"']*)[\"']?\]", r".\1", path)
        dotted = re.sub(r"^\$(?=\.|$)", ".", dotted)
        if dotted.startswith("/"):
            dotted = dotted.replace("/", ".")
        if dotted != path:
            meant = dotted.lstrip(".") or "."
            self.warn(key, f'`$`, `/` and brackets are read as part of a name; write the path like "{meant}"')

    def choice(
        self,
        key: str,
        choices: tuple[str, ...],
        default: str | None = None,
        suggest: Callable[[str, Iterable[str]], str] = suggestion,
    ) -> str:
        words = f"one of {', '.join(choices)}"
        self.note(key, words, default, {"enum": list(choices)})
        value = self.text(key, default, words)
        if value and value not in choices:
            self.problem(key, f"must be {words}{suggest(value, choices)}")
        return value

    def driver(self, key: str, default: str) -> Capabilities:
        """Return the capabilities of the driver that `key` names, or of `default` if the key is missing.

        A driver that does not exist or cannot be loaded is reported, and replaced by `default`. All other
        keys of this table are then accepted, because only that driver could check them.
        """
        drivers = self.reader.drivers
        name = self.choice(key, tuple(drivers), default, driver_suggestion)
        try:
            if name == self.values.get(key, default) and name in drivers:
                return drivers[name]
        except ImportError as error:
            self.problem(key, f"the driver `{name}` cannot be loaded: {error}")
        self.known |= self.values.keys()
        return replace(drivers[default], options=(), needs_secret=False)

    def count(self, key: str, default: int, most: int | None = None) -> int:
        words = "a whole number" if most else "a whole number from 1 on"
        form = {"type": "integer", "minimum": 1} | ({"maximum": most} if most else {})
        self.note(key, f"{words} from 1 to {most}" if most else words, default, form)
        value = self._take(key, int, words, default)
        is_given = type(self.values.get(key)) is int  # `_take` has reported any other type
        if is_given and not 1 <= value <= (most or inf):
            self.problem(key, f"must be from 1 to {most}" if most else f"must be {words}")
            return default
        return int(value)

    def flag(self, key: str, default: bool) -> bool:
        self.known.add(key)
        self.note(key, "true or false", default, forms.FLAG)
        value = self.values.get(key, default)
        if self.is_from_variable(value):
            value = {"true": True, "false": False}.get(value.strip().lower(), value)
        if not isinstance(value, bool):
            self.problem(key, "must be true or false, without quotes")
            return default
        return value

    def optional_flag(self, key: str) -> bool | None:
        value = self.flag(key, True)
        return value if self.has(key) else None

    def share(self, key: str, default: float, least: float = 0.0, most: float = 1.0) -> float:
        words = f"a number from {least:g} to {most:g}"
        self.note(key, words, default, {"type": "number", "minimum": least, "maximum": most})
        value = self._take(key, (int, float), words, default)
        if not least <= value <= most:
            self.problem(key, f"must be {words}")
        return float(value)

    def duration(self, key: str, default: float | None) -> float:
        """Return a duration, such as `"5s"`, in seconds. If `default` is None, the key is required."""
        return self._seconds(key, default, "remove this key" if default == inf else LONG_TIME)

    def time_to_keep(self, key: str, default: float | None, months_max: int = 0) -> float:
        """Return the seconds after which data is deleted. With no `default`, `false` switches that off.

        "1m" up to `months_max` is refused, because it may mean months.
        """
        return self._seconds(key, default, "write `false`" if default is None else LONG_TIME, months_max)

    def _seconds(self, key: str, default: float | None, no_limit: str, months_max: int = 0) -> float:
        """`no_limit` is the remedy for a value such as "forever"."""
        self.note(key, "a duration", default, forms.QUANTITY)
        value = self.text(key, None if default is None else "", 'a duration such as "500ms", "5s" or "30d"')
        if not value:
            return default or 0.0  # the key is missing, or its problem is already recorded
        if value.strip().lower() in ENDLESS:
            self.problem(key, f'"{value}" is not a duration; for no limit, {no_limit}')
            return default or 0.0
        try:
            value_s = seconds(value, months_max)
        except ValueError as error:
            self.problem(key, str(error))
            return default or 0.0
        if value_s <= 0:
            self.problem(key, "must be longer than 0s")
        return value_s

    def size(self, key: str, default: int) -> int:
        self.note(key, "a size", default, forms.QUANTITY)
        value = self.text(key, "", 'a size such as "500MB" or "2GB"')
        try:
            return size_bytes(value) if value else default
        except ValueError as error:
            self.problem(key, str(error))
            return default

    def url(self, key: str, schemes: Collection[str] = WEB) -> str:
        """Return a URL without the slashes at its end."""
        return self.exact_url(key, schemes).rstrip("/")

    def exact_url(self, key: str, schemes: Collection[str] = WEB) -> str:
        value = clean_url(self.text(key, words="a URL"))
        if value:
            self._check_url(key, value, schemes)
        return value

    def base_url(self, key: str, schemes: Collection[str]) -> str:
        """Return a URL to which paths are appended, so it must end with its host or with a path."""
        value = self.url(key, schemes)
        if re.search("[?#]", value):
            self.problem(
                key,
                f'"{value}" must end before its `?` or `#`, because canary appends paths to it',
            )
        return value

    def _check_url(self, key: str, value: str, schemes: Collection[str] = WEB) -> None:
        if problem := url_problem(value, schemes):
            self.problem(key, problem)

    def url_list(self, key: str) -> tuple[Secret, ...]:
        urls = [clean_url(url) for url in self.texts(key, None, "a list of URLs")]
        if self.values.get(key) == []:
            self.problem(key, "is empty")
        for url in urls:
            self._check_url(key, url)
        return tuple(map(Secret, urls))

    def url_or_secret(self, key: str, secret_only: bool = False) -> Secret:
        """Return the URL in `key`, in the variable that `KEY_env` names, or the file that `KEY_file` names.

        With `secret_only`, `key` itself is an error. That is for URLs that anyone who knows them can use.
        """
        if self.has(key) and not secret_only:
            return Secret(self.exact_url(key))
        if not secret_only and not self.any_of(f"{key}_env", f"{key}_file"):
            self.problem(key, f"missing: give `{key}`, or `{key}_env` or `{key}_file` where it is a secret")
            return Secret("")
        return self.secret(key, _url_of_secret)

    def secret(self, key: str, check: Callable[[str], str] = str) -> Secret:
        """Return the secret in the variable that `KEY_env` names, or in the file that `KEY_file` names.

        Unless exactly one of these keys is given, a problem is reported and the secret is empty. A secret
        from a file changes when the file changes. `check` returns the secret, perhaps converted, and raises
        ValueError if it is invalid.
        """
        env_key, file_key = f"{key}_env", f"{key}_file"
        self.known |= {key, env_key, file_key}
        if self.has(key):
            self.problem(key, f"a secret must not be in this file; use `{env_key}` or `{file_key}`")
        elif self.has(env_key) == self.has(file_key):
            self.problem(key, f"missing secret: give either `{env_key}` or `{file_key}`")
        elif self.has(env_key):
            return Secret(self._checked(env_key, self._from_environ(env_key), check))
        else:
            return self._renewable(file_key, check)
        return Secret("")

    def file(self, key: str) -> str:
        """Return the path in `key`, joined to the folder of the configuration file.

        It is empty if the key is missing.
        A file that cannot be read is reported, and its path is still returned.
        """
        self.note(key, "a path, as seen from this file", "", forms.TEXT)
        path = self.text(key, "")
        if not path:
            return ""
        try:
            self.reader.read_file(path)
        except (OSError, ValueError) as error:
            self.problem(key, self._unreadable(path, error))
        return str(PurePath(self.reader.folder, path))

    def _unreadable(self, path: str, error: Exception) -> str:
        reason = getattr(error, "strerror", None) or _encoding_problem(error)
        return f"cannot read {self._shown(path)}: {reason}"

    def _shown(self, name: str) -> str:
        return self.reader.written.get(name) or shown_name(name)  # `${SECRET}` gives the secret itself

    def _renewable(self, key: str, check: Callable[[str], str]) -> Secret:
        value = self._checked(key, self._from_file(key), check)
        path, read_file = self.values[key], self.reader.read_file
        return Secret(value, lambda: check(trimmed(read_file(path))))

    def _checked(self, key: str, value: str, check: Callable[[str], str]) -> str:
        try:
            return check(value) if value else ""
        except ValueError as error:
            self.problem(key, str(error))
            return ""

    def _from_environ(self, key: str) -> str:
        self.note(key, "the name of an environment variable", None, forms.TEXT)
        variable = self.text(key)
        if not variable:
            return ""
        if variable not in self.reader.environ and not VARIABLE.fullmatch(variable):
            # The value is not shown in the message: it may be the secret itself.
            alone = ", without `$` and braces" if "$" in self.reader.written.get(variable, variable) else ""
            self.problem(key, f"must be the name of an environment variable, such as US_EAST_SECRET{alone}")
            return ""
        value = trimmed(self.reader.environ.get(variable, ""))
        if not value:
            self.problem(key, f"missing secret: the environment variable {self._shown(variable)} is not set")
        elif not is_unicode(value):
            self.problem(key, f"the environment variable {variable} is not UTF-8")
            return ""
        return value

    def _from_file(self, key: str) -> str:
        self.note(key, "a path, as seen from this file", None, forms.TEXT)
        path = self.text(key)
        if not path:
            return ""
        try:
            value = trimmed(self.reader.read_file(path))
        except (OSError, ValueError) as error:
            made = "; `python -m cluster up` creates it" if path.startswith(".cluster/") else ""
            self.problem(key, f"missing secret: {self._unreadable(path, error)}{made}")
            return ""
        if not value:
            self.problem(key, f"missing secret: {path} is empty")
        return value

    def _take(self, key: str, kind: type | tuple[type, ...], words: str, default: Any) -> Any:
        self.known.add(key)
        self.note(key, words, default, forms.OF_TYPE.get(kind, forms.ANY))
        if key not in self.values:
            if default is None:
                self.problem(key, "missing")
                return kind() if isinstance(kind, type) else 0
            return default
        value = self.values[key] = self._converted(self.values[key], kind)
        if not isinstance(value, kind) or isinstance(value, bool):
            hint = "" if self.is_from_variable(value) else type_hint(value, kind)
            self.problem(key, f"must be {words}{hint}")
            return default if default is not None else (kind() if isinstance(kind, type) else 0)
        return value


def trimmed(text: str) -> str:
    """Return the text without the spaces, line ends and byte order marks that editors add around it."""
    return text.strip("\ufeff \t\r\n\v\f")


def _from_text(text: str, kind: type | tuple[type, ...]) -> Any:
    """Convert a text that variables gave to a number or a list, if `kind` asks for one.

    Return the text itself if that fails. A list is written as in TOML or JSON, or as items with commas or
    line ends between them.
    """
    plain = trimmed(text)
    if kind is list and not plain.startswith("["):
        return [item for part in re.split("[,\n]", plain) if (item := part.strip())]
    if kind in (str, dict):
        return text
    with suppress(ValueError):
        return (
            tomllib.loads(f"value = {plain}")["value"]
            if kind is list
            else (int if kind is int else float)(plain)
        )
    return text


def _encoding_problem(error: Exception) -> str:
    return "it is not text" if isinstance(error, UnicodeDecodeError) else str(error)


def clean_url(text: str) -> str:
    """Return a trimmed URL, with its scheme in lower case, and a zone of IPv6 as the resolver expects it.

    A URL from a variable often ends with a line end. RFC 6874 writes the `%` before a zone as `%25`, so
    "http://[fe80::1%25eth0]:80" becomes "http://[fe80::1%eth0]:80".
    """
    url = re.sub("^[A-Za-z]+://", lambda scheme: scheme[0].lower(), trimmed(text))
    return re.sub(r"^([a-z]+://\[[0-9a-f:.]+%)25(?=[^\]])", r"\1", url, flags=re.IGNORECASE)


def is_url(text: str, schemes: Collection[str] = WEB) -> bool:
    """Return True if the text is a URL with a valid host name and one of the given schemes.

    By default these are http and https.
    """
    if re.search(r"[\x00-\x1f\x7f]", text):  # `urlsplit` removes some of these, and HTTP clients refuse them
        return False
    try:
        parts = urlsplit(text)
        is_ip6 = ":" in (parts.hostname or "")
        has_host = is_host(parts.hostname) and is_ip6 == parts.netloc.startswith("[")
        return parts.scheme in schemes and has_host and parts.port != 0
    except ValueError:  # a bracket that is not closed, a port above 65535
        return False


def url_problem(text: str, schemes: Collection[str]) -> str:
    """Return why the text is no URL for a configuration, or an empty text."""
    is_valid = is_url(text, schemes)
    # The text is not shown: the part before the @ may be a secret. Path and query may contain an @.
    if "@" in (urlsplit(text).netloc if is_valid else text):
        return "a URL must not contain credentials"
    if not is_valid and is_url(text, ("ws", "wss")):
        scheme = urlsplit(text).scheme.replace("ws", "http")
        return f'"{shown_url(text)}" is a websocket; write the web address of its server, with {scheme}://'
    return "" if is_valid else f'"{shown_url(text)}" is not a URL; write it like "https://chat.example.com"'


def _url_of_secret(text: str) -> str:
    if not is_url(url := clean_url(text)):
        raise ValueError("its content is not a URL")
    return url


def is_target(text: str) -> bool:
    """Return True if `text` is a valid control target of `[agent] control`: an http or https URL, or `tcp://HOST:PORT`."""
    if not text.startswith("tcp://"):
        return is_url(text)
    try:
        parts = urlsplit(text)
        is_plain = parts.netloc == text.removeprefix("tcp://")
        return is_host(parts.hostname) and bool(parts.port) and is_plain
    except ValueError:
        return False


def syntax_problem(error: tomllib.TOMLDecodeError, document: str = "") -> Problem:
    """Convert a TOML syntax error in `document` to a `Problem` with its line and a remedy.

    Typographic quotes and non-breaking spaces, which word processors and web pages insert, are named as the
    cause if the line contains them.
    """
    text = str(error)
    # tomllib gives the line only within its message.
    found = re.search(r" \(at line (\d+), column (\d+)\)$", text)
    if found is None:
        return Problem("", None, f"not TOML: {text}")
    line = document.splitlines()[int(found[1]) - 1 : int(found[1])]
    odd = re.search("[\u201c\u201d\u201e\u2018\u2019\u00a0]", line[0]) if line else None
    cause = f'; the line contains the character {odd[0]!a}, write a plain " or space' if odd else ""
    if not odd and line and line[0][int(found[2]) - 1 :].startswith("$"):
        cause = '; put a variable in quotes, also for a number or a list: "${NAME}"'
    return Problem("", int(found[1]), f"not TOML: {text[: found.start()]} (column {found[2]}){cause}")


def key_lines(text: str) -> dict[str, int]:
    """Return the line of each key in a TOML text, such as `{"heartbeat.period": 12}`.

    tomllib keeps no positions.
    Only table headers and lines that begin with `key =` are found. The keys of a list of tables are also
    there with the number of their table, as in `login[0].post`.
    """
    header = re.compile(r"\s*\[+([^\[\]]+)\]+\s*(#.*)?$")
    assignment = re.compile(r"""\s*([A-Za-z0-9_."'-]+(?:\s*\.\s*[A-Za-z0-9_"'-]+)*)\s*=""")
    lines: dict[str, int] = {}
    table, item, counts = "", "", dict[str, int]()
    for number, line in enumerate(text.splitlines(), 1):
        if match := header.match(line):
            table = _plain(match[1])
            counts[table] = counts.get(table, -1) + 1
            item = f"{table}[{counts[table]}]" if line.lstrip().startswith("[[") else table
            for path in (table, item):
                lines.setdefault(path, number)
        elif match := assignment.match(line):
            for key in accumulate(_plain(match[1]).split("."), "{}.{}".format):
                for path in (table, item):
                    lines.setdefault(f"{path}.{key}" if path else key, number)
    return lines


def _plain(key: str) -> str:
    return ".".join(part.strip().strip("\"'") for part in key.split("."))
