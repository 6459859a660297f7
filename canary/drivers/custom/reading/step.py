"""Reads one frame or request, and checks its placeholders."""

import re
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from math import isfinite
from typing import Any

from canary.config.table import Table, is_url, suggestion
from canary.drivers.custom.description import (
    PUBLIC,
    DescribedStep,
)
from canary.drivers.custom.framings.framing import Framing
from canary.drivers.custom.framings.names import usual_toml
from canary.drivers.custom.messages import FIELD_PREFIX
from canary.drivers.custom.steps.answers import BETWEEN, FROM_HEADERS
from canary.drivers.custom.templates import BASE64, PLACEHOLDER, placeholders, strings

ALWAYS = frozenset({"user", "secret", "uuid"})
"""The placeholders of every step."""
BUILT_IN = ALWAYS | {"room", "text", "ref", "limit"}

METHODS, ENCODINGS = ("get", "post", "put", "patch", "delete"), ("json", "form", "body")
USUAL_WAYS = ("frame", "get", "post")
HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
LIKE_A_PLACEHOLDER = re.compile(r"\{([A-Za-z_][\w.-]*)\}")
OF_RECIPIENT = "to_"
"""Begins the placeholders of the person who gets a message."""
VARIABLE = re.compile(r"\$\{(\w+)")


@dataclass(slots=True)
class StepReader:
    """Give it the steps in the order in which they run, so that each may use what the earlier ones take."""

    shard: Table
    framing: type[Framing]
    available: set[str] = field(default_factory=lambda: {*ALWAYS, "traceparent"})
    """The placeholders that exist at the step that is being read."""
    used: set[str] = field(default_factory=set)
    """The placeholders that the steps use."""
    private: set[str] = field(default_factory=lambda: {"secret", "token"})
    """Becomes `Description.private`."""
    variables: dict[str, str] = field(default_factory=dict)
    """The values of the environment variables in the steps. They may be secrets."""
    of_recipient: set[str] = field(default_factory=set)
    """The placeholders that exist for the person who gets a message, with their prefix."""

    def step(
        self,
        table: Table,
        is_http: bool | None = None,
        extra: Collection[str] = (),
        form: str = "send",
        is_awaited: bool = True,
    ) -> DescribedStep:
        """Read a step and close its table.

        `is_http` is None if it may be a frame or a request. `extra` are further placeholders. `form` names
        the step of the preset whose form the frame must have. `is_awaited` is False if canary does not wait
        for an answer to the frame.
        """
        ways = _ways(is_http)
        given = [way for way in ways if table.has(way)]
        table.known |= {*ways}
        _shards, _shard, name = table.path.split(".", 2)
        step = DescribedStep(name, is_awaited=is_awaited)
        only_waits = name in ("connect.hello", "subscribe") and table.has("expect")
        if len(given) > 1:
            table.problem(given[1], f"give only one of `{given[0]}` and `{given[1]}`")
        elif not given and not only_waits:
            usual_ways = " or ".join(f"`{way}`" for way in ways if way in USUAL_WAYS)
            table.problem(ways[0], f"missing: give {usual_ways}")
        if "frame" in given:
            step = replace(step, frame=self.template(table, "frame", extra))
            if self.framing.is_event_stream:
                table.problem(
                    "frame", 'an event stream takes no frames; give a request, such as `post = "/path"`'
                )
            elif not self.framing.accepts(form, step.frame):
                table.problem(
                    "frame",
                    f"with the preset `{self.framing.name}`, write it like {self.example(form)}",
                )
        elif given:
            step = self._request(table, step, given[0], extra)
        expect = self.template(table, "expect", extra)
        refused = self.template(table, "refused", extra)
        step = replace(step, expect=expect, refused=refused, take=self.take(table))
        if step.opens_session:
            step = replace(step, remedy=table.text("remedy", ""))
        if name == "register":
            step = replace(step, exists=self.template(table, "exists", extra))
        if step.take and not step.method:
            if not is_awaited:
                table.problem("take", "canary awaits no answer to this frame; add `expect`, or remove `take`")
            elif any(source.startswith(FROM_HEADERS) for source in step.take.values()):
                table.problem("take", "the answer to a frame has no headers or cookies; give a dotted path")
        table.close()
        return step

    def early_step(self, table: Table, is_http: bool | None, extra: Collection[str]) -> DescribedStep:
        """Read a hello, or a step of `send` before its last one.

        The answer to its frame is awaited with `expect` or `confirm`.
        """
        has_expect = table.has("expect")
        confirm = table.choice("confirm", ("reply", "open"), "reply" if has_expect else "open")
        if confirm == "reply" and not (has_expect or self.framing.acknowledges):
            table.problem("confirm", "needs `expect`, by which the reply is recognised")
        step = self.step(table, is_http, extra, is_awaited=confirm == "reply")
        return with_answer_form(step, self.framing.acknowledges)

    def _request(
        self, table: Table, step: DescribedStep, method: str, extra: Collection[str]
    ) -> DescribedStep:
        url = self.template_text(table, method, None, extra)
        is_path = url.startswith("/")
        scheme_and_host = "/".join(url.split("/")[:3])
        if url and not is_path and not is_url(PLACEHOLDER.sub("a", url)):
            table.problem(method, 'must be a path such as "/api/login", or a URL')
        elif not is_path and PLACEHOLDER.search(scheme_and_host):
            table.problem(method, "must not have a placeholder in its host")
        table.known |= {*ENCODINGS}
        encodings = [key for key in ENCODINGS if table.has(key)]
        encoding = encodings[0] if encodings else ""
        if len(encodings) > 1 or (encoding and method == "get"):
            table.problem(
                encoding, "a `post` has at most one of `json`, `form` and `body`, and a `get` has none"
            )
        body: Any = None
        match encoding:
            case "json":
                body = self.template(table, encoding, extra)
            case "form":
                body = self.texts(table, encoding, extra)
            case "body":
                body = self.template_text(table, encoding, None, extra)
        headers = self.headers(table, extra)
        return replace(step, method=method.upper(), url=url, encoding=encoding, body=body, headers=headers)

    def take(self, table: Table) -> dict[str, str]:
        names = table.section("take")
        take = {
            name: names.text(name, words="a dotted path, `header:NAME` or `cookie:NAME`") for name in names
        }
        for name, source in take.items():
            if PLACEHOLDER.search(source):
                table.problem(f"take.{name}", "cannot have a placeholder; give a fixed path")
            elif source.startswith(BETWEEN) and source.count("*") != 1:
                table.problem(
                    f"take.{name}", 'needs one `*` in place of the value, as in "location:/rooms/*/"'
                )
            elif not source.startswith((*FROM_HEADERS, *BETWEEN, "html:")):
                table.check_path(f"take.{name}", source)
            check_new_placeholder(table, f"take.{name}", name)
        for name in take.keys() - PUBLIC:
            self.available.add(name)
            last_key = take[name].rpartition(".")[2]
            self.private |= {name, FIELD_PREFIX + last_key}
        return take

    def headers(self, table: Table, extra: Collection[str]) -> dict[str, str]:
        headers = self.texts(table, "headers", extra)
        for name in headers:
            if not HEADER_NAME.fullmatch(name):
                table.problem(f"headers.{name}", "is not the name of an HTTP header")
        return headers

    def texts(self, table: Table, key: str, extra: Collection[str]) -> dict[str, str]:
        section = table.section(key)
        values = {name: self.template(section, name, extra) for name in section}
        self._check_placeholders(table, key, list(values), {*self.available, *extra})
        for name, value in values.items():
            if isinstance(value, dict | list):
                section.problem(name, "must be a text or a number")
        return {
            name: str(value).lower() if isinstance(value, bool) else str(value)
            for name, value in values.items()
        }

    def path(self, table: Table, key: str, default: str | None) -> str:
        """Return the dotted path of a field."""
        path = self.template_text(table, key, default, only=set())
        table.check_path(key, path)
        return path

    def template_text(
        self,
        table: Table,
        key: str,
        default: str | None,
        extra: Collection[str] = (),
        only: set[str] | None = None,
    ) -> str:
        text = table.text(key, default)
        self.template(table, key, extra, only)
        return text

    def template(
        self, table: Table, key: str, extra: Collection[str] = (), only: set[str] | None = None
    ) -> Any:
        """Return any value that JSON can hold, or None if the key is missing.

        It may have the placeholders of this step and those in `extra`, or just those in `only`.
        """
        table.known.add(key)
        table.note(key, "any value", "")
        value = table.values.get(key)
        if not _is_json(value):
            table.problem(key, "JSON has no dates, times, `nan` or `inf`; put such a value in quotes")
        self._check_placeholders(table, key, value, {*self.available, *extra} if only is None else only)
        self._note_variables(table, value)
        for text in strings(value):
            self.private |= {encoded[0] for encoded in BASE64.finditer(text)}
            if "{base64:" in BASE64.sub("", text):
                table.problem(key, "write Base64 like `{base64:{user}:{secret}}`, with no other braces in it")
        return value

    def _check_placeholders(self, table: Table, key: str, value: Any, allowed: set[str]) -> None:
        for name in sorted({*placeholders(value)} - allowed):
            listed = ", ".join(f"{{{other}}}" for other in sorted(allowed)) or "none"
            hint = f"; if it is no placeholder, write `{{ {name} }}` with spaces{suggestion(name, allowed)}"
            table.problem(key, f"unknown placeholder `{{{name}}}`; here there are {listed}{hint}")
        # GraphQL has words such as `{messageId}`, so only another spelling of a placeholder is a mistake.
        for written in sorted({word for text in strings(value) for word in LIKE_A_PLACEHOLDER.findall(text)}):
            name = re.sub("[.-]", "_", written).lower()
            if name != written and (name in allowed or "." in written):
                remedy = (
                    f"write `{{{name}}}`" if name in allowed else "`take` the value under a name of its own"
                )
                table.problem(
                    key, f"`{{{written}}}` is no placeholder; {remedy}, or `{{ {written} }}` with spaces"
                )
        self.used |= {*placeholders(value)}

    def _note_variables(self, table: Table, value: Any) -> None:
        # The variables are replaced already. `written` has each string as it is in the file.
        written, environ = table.reader.written, table.reader.environ
        names = [name for text in strings(value) for name in VARIABLE.findall(written.get(text, ""))]
        self.variables |= {f"${name}": environ[name] for name in names if name in environ}

    def offer_recipient(self, names: Collection[str]) -> None:
        """Make the placeholders of another canary's session available, as `to_NAME`."""
        self.of_recipient = {OF_RECIPIENT + name for name in names} - self.available
        self.available |= self.of_recipient
        self.private |= {OF_RECIPIENT + name for name in names if name in self.private}

    def example(self, step: str) -> str:
        return usual_toml(self.framing.usual_frames[step])


def _ways(is_http: bool | None) -> tuple[str, ...]:
    """Return the keys of which a step must have one."""
    if is_http is None:
        return ("frame", *METHODS)
    return METHODS if is_http else ("frame",)


def with_answer_form(step: DescribedStep, is_paired: bool) -> DescribedStep:
    """Return the step with `is_answered_by_event` set.

    `is_paired` is True if the framing pairs an answer with its frame.
    """
    expects_frame = not step.method and step.expect is not None
    # Events of Socket.IO and SignalR are lists, so a list in `expect` may describe an event that answers.
    is_event = expects_frame and (not is_paired or step.frame is None or isinstance(step.expect, list))
    return replace(step, is_answered_by_event=is_event)


def tables_at(parent: Table, key: str) -> list[Table]:
    """Return the table or the list of tables under `key`."""
    parent.known.add(key)
    parent.note(key, "a table or a list of tables", (), {"type": ["object", "array"]})
    value = parent.values.get(key, [])
    if not isinstance(value, list):
        return [parent.section(key)]
    if not all(isinstance(item, dict) for item in value):
        parent.problem(key, "must be a table or a list of tables")
        return []
    path, reader = f"{parent.path}.{key}", parent.reader
    tables = []
    for number, item in enumerate(value):
        # A problem names the list without an index, and has the line of this item.
        item_path = f"{path}[{number}]"
        item_lines = {
            name.replace(item_path, path): line
            for name, line in reader.lines.items()
            if name.startswith(item_path)
        }
        item_reader = replace(reader, lines=item_lines or reader.lines)
        tables.append(item_reader.table(item, path))
    return tables


def check_new_placeholder(table: Table, key: str, name: str) -> None:
    if name in BUILT_IN:
        table.problem(key, f"canary sets `{{{name}}}` itself; choose another name")
    elif not PLACEHOLDER.fullmatch(f"{{{name}}}"):
        table.problem(key, "the name of a placeholder is made of a-z, 0-9 and `_`")


def _is_json(value: Any) -> bool:
    if isinstance(value, dict):
        return all(map(_is_json, value.values()))
    if isinstance(value, list):
        return all(map(_is_json, value))
    return value is None or isinstance(value, str | int) or (isinstance(value, float) and isfinite(value))
