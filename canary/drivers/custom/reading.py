"""Reads the description of a chat from the tables of a shard, and reports each problem with its line and a remedy."""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from math import isfinite
from typing import Any, NamedTuple

from canary.config.table import Table, is_url, suggestion
from canary.drivers.custom.description import (
    Connect,
    DescribedEvent,
    DescribedHistory,
    DescribedStep,
    Description,
    Ping,
)
from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.framings.framing import Framing
from canary.drivers.custom.framings.names import usual_toml
from canary.drivers.custom.messages import FIELD_PREFIX
from canary.drivers.custom.templates import PLACEHOLDER, placeholders, strings
from canary.drivers.tags import TEXT_CHARS_MIN

ALWAYS = frozenset({"user", "secret", "uuid"})
"""The placeholders of every step."""
BUILT_IN = ALWAYS | {"room", "text", "ref", "limit"}
PUBLIC = frozenset({"node", "build"})
"""The taken values that are no secret. An answer may lack them, so they are no placeholders."""

METHODS, ENCODINGS = ("get", "post", "put", "patch", "delete"), ("json", "form", "body")
USUAL_WAYS = ("frame", "get", "post")
HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
FROM_HEADERS = ("header:", "cookie:")
VARIABLE = re.compile(r"\$\{(\w+)")


class EventRules(NamedTuple):
    """What the table of one function in `events` may contain."""

    placeholders: tuple[str, ...]
    """Those that it has besides the placeholders of every step."""
    has_stop: bool = False
    """Whether it may have the step `stop`, which undoes it."""
    may_be_connecting: bool = False
    """Whether it may have no frame and no request, because connecting causes the event."""


EVENTS = {
    "edit": EventRules(("target", "text")),
    "delete": EventRules(("target",)),
    "reaction": EventRules(("target",)),
    "thread": EventRules(("target", "text")),
    "read_marker": EventRules(("target",)),
    "typing": EventRules((), has_stop=True),
    "presence": EventRules(("text",), has_stop=True, may_be_connecting=True),
}
"""The functions that `events` can describe."""

LIMIT = 50
"""The default number of messages that a lookup asks for."""


def read_description(shard: Table) -> tuple[Description, bool]:
    """Return the description in a shard's table, and whether it uses the shard's secret.

    Problems are added to the table's reader. The result is then not usable.
    """
    preset = shard.choice("preset", tuple(PRESETS), Framing.name)
    problems = shard.reader.problems
    problems_before = len(problems)
    reader = _DescriptionReader(shard, PRESETS.get(preset, Framing))
    description = reader.read()
    if preset not in PRESETS:
        del problems[problems_before:]  # the steps were read by the rules of another preset
    return description, reader.framing.uses_secret or "secret" in reader.used


@dataclass(slots=True)
class _DescriptionReader:
    """Reads the steps in the order in which they run, so that each may use what the earlier ones take."""

    shard: Table
    framing: type[Framing]
    available: set[str] = field(default_factory=lambda: set(ALWAYS))
    """The placeholders that exist at the step that is being read."""
    used: set[str] = field(default_factory=set)
    """The placeholders that the steps use."""
    private: set[str] = field(default_factory=lambda: {"secret", "token"})
    """Becomes `Description.private`."""
    variables: dict[str, str] = field(default_factory=dict)
    """The values of the environment variables in the steps. They may be secrets."""

    def read(self) -> Description:
        shard = self.shard
        values = self._values()
        register = self._register()
        login, jwt = self._login()
        history = self._history() if shard.has("history") else None
        connect = self._connect(values)
        self.available |= {"room"}
        subscribe, confirm = self._subscribe()
        send, ack, stores, echo = self._send()
        receive = shard.section("receive")
        match = self._template(receive, "match", only=set())
        receive.close()
        ping, events = self._ping(), self._events(send)
        return Description(
            framing=self.framing,
            values=values | self.variables,
            user=self._template_text(shard, "user", "{canary}", only={"canary"}),
            rooms=_rooms(shard),
            text_max=_text_max(shard),
            verbatim=shard.flag("verbatim", True),
            register=register,
            login=login,
            jwt=jwt,
            connect=connect,
            subscribe=subscribe,
            confirm=confirm,
            send=send,
            ack=ack,
            stores=stores,
            echo=echo,
            receive=match,
            ping=ping,
            history=history,
            events=events,
            private=frozenset({*self.private, *self.variables}),
        )

    def _example(self, step: str) -> str:
        return usual_toml(self.framing.usual_frames[step])

    def _values(self) -> dict[str, Any]:
        table = self.shard.section("values")
        values = {name: self._template(table, name, only=set()) for name in table}
        for name in values:
            _check_new_placeholder(table, name, name)
        for name, meaning in self.framing.needs.items():
            if name not in values:
                table.problem(
                    name, f'missing: the preset needs {meaning}; write `values = {{ {name} = "..." }}`'
                )
        self.available |= {*values, *self.framing.needs}
        return values

    def _register(self) -> tuple[DescribedStep, ...]:
        before = set(self.available)
        steps = tuple(self._step(table, is_http=True) for table in _tables(self.shard, "register"))
        self.available = (
            before  # the chat may refuse to register a user who exists, and then nothing is taken
        )
        return steps

    def _login(self) -> tuple[tuple[DescribedStep, ...], Mapping[str, Any] | None]:
        """Return the steps of the login, or else the claims of a token that canary signs itself."""
        self.shard.known.add("login")
        if self.shard.has("token_command"):
            self.available.add("token")
        tables = _tables(self.shard, "login")
        if len(tables) != 1 or not tables[0].has("jwt"):
            return tuple(self._step(table, is_http=True) for table in tables), None
        claims = self._template(tables[0], "jwt")
        if not isinstance(claims, dict):
            tables[0].problem("jwt", 'must be a table of claims, such as { sub = "{user}" }')
        tables[0].close()
        self.available.add("token")
        self.used.add("secret")
        return (), claims

    def _connect(self, values: dict[str, Any]) -> Connect:
        """Read the table `connect`, and add the settings that the framing needs to `values`."""
        table, framing = self.shard.section("connect"), self.framing
        extra = {"room"}
        path = self._template_text(table, "path", framing.path, extra)
        if path and not path.startswith("/"):
            table.problem("path", "must begin with `/`; the address of each node is in `nodes` or `url`")
        query = {**framing.query, **self._texts(table, "query", extra)}
        headers = self._headers(table, extra)
        auth = self._template(table, "auth", extra)
        if auth is not None and not framing.has_auth:
            table.problem(
                "auth", f"the preset `{framing.name}` has no login frame; use `query`, `headers` or `hello`"
            )
        elif auth is not None and not isinstance(auth, dict):
            table.problem("auth", 'must be a table, such as { token = "{token}" }')
        values |= {name: table.text(name) for name in framing.options if table.has(name)}
        values |= {f"query.{name}": query[name] for name in framing.query}
        table.known |= {*framing.options}
        take = self._take(table)
        takes_from_frame = not all(source.startswith(FROM_HEADERS) for source in take.values())
        if takes_from_frame and not framing({}).greeting(None):
            remedy = "take `header:NAME` or `cookie:NAME`, or take it in a `hello`"
            table.problem("take", f"the preset `{framing.name}` has no greeting to take from; {remedy}")
        self.available |= {*framing.provides}
        hello = tuple(
            self._step(hello_table, is_http=False, extra={"ref"}, is_awaited=hello_table.has("expect"))
            for hello_table in _tables(table, "hello")
        )
        if hello and framing.needs_subscription:
            table.problem(
                "hello", f"the preset `{framing.name}` sends nothing before a subscription; remove it"
            )
        connect = Connect(
            path=framing.whole_path(path),
            query=query,
            headers=headers,
            origin=table.text("origin", ""),
            subprotocol=table.text("subprotocol", framing.subprotocol),
            auth=auth,
            hello=tuple(_answered(step, framing.acknowledges) for step in hello),
            take=take,
        )
        table.close()
        return connect

    def _subscribe(self) -> tuple[tuple[DescribedStep, ...], str]:
        """Return `subscribe` and `confirm` of the description."""
        tables, framing = _tables(self.shard, "subscribe"), self.framing
        if not tables:
            if framing.needs_subscription:
                example = self._example("subscribe")
                self.shard.problem("subscribe", f"missing: add this table with `frame = {example}`")
            return (), "open"
        last = tables[-1]
        is_answered = framing.confirms or last.any_of("expect", *METHODS)
        confirm = last.choice("confirm", ("reply", "open", "probe"), "reply" if is_answered else "probe")
        if confirm == "reply" and not is_answered:
            last.problem("confirm", 'needs `expect`, by which the reply is recognised; or write "probe"')
        awaited = [*(table.has("expect") for table in tables[:-1]), confirm == "reply"]
        steps = [
            self._step(table, extra={"ref"}, form="subscribe", is_awaited=is_awaited)
            for table, is_awaited in zip(tables, awaited, strict=True)
        ]
        if framing.needs_subscription and all(step.method for step in steps):
            last.problem("frame", f"missing: write `frame = {self._example('subscribe')}`")
        return tuple(_answered(step, framing.confirms) for step in steps), confirm

    def _send(self) -> tuple[DescribedStep, str, bool, bool]:
        """Return `send`, `ack`, `stores` and `echo` of the description."""
        table, framing = self.shard.section("send"), self.framing
        if not self.shard.has("send"):
            self.shard.problem("send", f"missing: add this table with `frame = {self._example('send')}`")
            return DescribedStep("send"), "echo", False, True
        is_http = table.any_of(*METHODS)
        is_answered = framing.acknowledges or table.has("expect")
        choices = ("status", "echo") if is_http else ("reply", "echo")
        default_ack = choices[0] if is_http or is_answered else "echo"
        ack = table.choice("ack", choices, default_ack)
        if ack == "reply" and not is_answered:
            table.problem("ack", 'needs `expect`, by which the reply is recognised; or write "echo"')
        stores = table.flag("stores", False)
        echo = table.flag("echo", is_http or framing.echoes)
        step = self._step(table, extra={"text", "ref"}, form="send")
        if stores and not self.shard.has("history"):
            table.problem("stores", "has no effect without the table `history`; add that, or remove this key")
        is_given = step.method or step.frame is not None
        if is_given and "text" not in placeholders([step.frame, step.body, step.url]):
            self.shard.problem("send", "sends no heartbeat: put `{text}` where the text of a message belongs")
        return _answered(step, framing.acknowledges), ack, stores, echo

    def _events(self, send: DescribedStep) -> dict[str, DescribedEvent]:
        section = self.shard.section("events")
        self.available -= send.take.keys()  # only the answer to one message has them
        section.known |= {*EVENTS}
        events = {name: self._event(section.section(name), name) for name in EVENTS if section.has(name)}
        section.close()
        has_target = "target" in send.take or "uuid" in placeholders([send.frame, send.body, send.url])
        for name, event in events.items():
            step = event.step
            uses_target = "target" in placeholders([step.frame, step.body, step.url, event.arrives])
            if uses_target and "target" in EVENTS[name].placeholders and not has_target:
                remedy = 'add `take = { target = "PATH" }` to `send`, with the place of the id in the answer, or send `{uuid}` as the id'
                section.problem(name, f"`{{target}}` is the id of a message, which is not known; {remedy}")
        return events

    def _event(self, table: Table, name: str) -> DescribedEvent:
        rules = EVENTS[name]
        extra = {*rules.placeholders, "ref"}
        arrives = self._template(table, "arrives", extra)
        if arrives is None:
            table.problem(
                "arrives",
                'missing: give the message that the other clients get, such as ["edited", { id = "{target}" }]',
            )
        elif {*placeholders(arrives)} <= {"room", *self.shard.section("values")}:
            own = " or ".join(f"`{{{placeholder}}}`" for placeholder in (*rules.placeholders, "user"))
            table.problem("arrives", f"fits the events of other users too; put {own} into it")
        stop = None
        if rules.has_stop and table.has("stop"):
            table.known.add("stop")
            stop = _answered(self._step(table.section("stop"), extra={"ref"}), self.framing.acknowledges)
        if rules.may_be_connecting and not table.any_of("frame", *METHODS):
            table.close()
            return DescribedEvent(DescribedStep(f"events.{name}"), arrives, stop)
        step = _answered(self._step(table, extra=extra), self.framing.acknowledges)
        return DescribedEvent(step, arrives, stop)

    def _history(self) -> DescribedHistory:
        table = self.shard.section("history")
        path = table.text("list", ".")
        limit = table.count("limit", LIMIT, 1000)
        step = self._step(table, is_http=True, extra={"limit", "room"})
        if step.take:
            table.problem("take", "has no use here; remove it")
        is_known = table.has("limit") or "limit" in placeholders([step.url, step.body])
        return DescribedHistory(step, path, limit if is_known else None)

    def _ping(self) -> Ping:
        table = self.shard.section("ping")
        if table.values and self.framing is not Framing:
            self.shard.problem(
                "ping", f"the preset `{self.framing.name}` sends its own pings; remove this table"
            )
        answer = table.section("answer")
        ping = Ping(
            self._template(table, "frame", only={"uuid"}),
            table.duration("every", 20.0),
            self._template(answer, "to", only=set()),
            self._template(answer, "with", only={"uuid"}),
        )
        if (ping.answer_to is None) != (ping.answer_with is None):
            table.problem(
                "answer", 'needs both keys, such as { to = { type = "ping" }, with = { type = "pong" } }'
            )
        answer.close()
        table.close()
        return ping

    def _step(
        self,
        table: Table,
        is_http: bool | None = None,
        extra: Collection[str] = (),
        form: str = "send",
        is_awaited: bool = True,
    ) -> DescribedStep:
        """Read a step and close its table.

        `is_http` is None if it may be a frame or a request. `extra` are further placeholders. `form` names the step of the
        preset whose form the frame must have. `is_awaited` is False if canary does not wait for an answer to the frame.
        """
        ways = _ways(is_http)
        given = [way for way in ways if table.has(way)]
        table.known |= {*ways}
        _shards, _shard, name = table.path.split(".", 2)
        step = DescribedStep(name)
        only_waits = is_http is False and table.has("expect")  # as a hello may
        if len(given) > 1:
            table.problem(given[1], f"give only one of `{given[0]}` and `{given[1]}`")
        elif not given and not only_waits:
            usual_ways = " or ".join(f"`{way}`" for way in ways if way in USUAL_WAYS)
            table.problem(ways[0], f"missing: give {usual_ways}")
        if "frame" in given:
            step = replace(step, frame=self._template(table, "frame", extra))
            if not self.framing.accepts(form, step.frame):
                table.problem(
                    "frame",
                    f"with the preset `{self.framing.name}`, write it like {self._example(form)}",
                )
        elif given:
            step = self._request(table, step, given[0], extra)
        expect = self._template(table, "expect", extra)
        refused = self._template(table, "refused", extra)
        step = replace(step, expect=expect, refused=refused, take=self._take(table))
        if step.take and not step.method:
            if not is_awaited:
                table.problem("take", "canary awaits no answer to this frame; add `expect`, or remove `take`")
            elif any(source.startswith(FROM_HEADERS) for source in step.take.values()):
                table.problem("take", "the answer to a frame has no headers or cookies; give a dotted path")
        table.close()
        return step

    def _request(
        self, table: Table, step: DescribedStep, method: str, extra: Collection[str]
    ) -> DescribedStep:
        url = self._template_text(table, method, None, extra)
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
                body = self._template(table, encoding, extra)
            case "form":
                body = self._texts(table, encoding, extra)
            case "body":
                body = self._template_text(table, encoding, None, extra)
        headers = self._headers(table, extra)
        return replace(step, method=method.upper(), url=url, encoding=encoding, body=body, headers=headers)

    def _take(self, table: Table) -> dict[str, str]:
        names = table.section("take")
        take = {
            name: names.text(name, words="a dotted path, `header:NAME` or `cookie:NAME`") for name in names
        }
        for name in take:
            _check_new_placeholder(table, f"take.{name}", name)
        for name in take.keys() - PUBLIC:
            self.available.add(name)
            last_key = take[name].rpartition(".")[2]
            self.private |= {name, FIELD_PREFIX + last_key}
        return take

    def _headers(self, table: Table, extra: Collection[str]) -> dict[str, str]:
        headers = self._texts(table, "headers", extra)
        for name in headers:
            if not HEADER_NAME.fullmatch(name):
                table.problem(f"headers.{name}", "is not the name of an HTTP header")
        return headers

    def _texts(self, table: Table, key: str, extra: Collection[str]) -> dict[str, str]:
        section = table.section(key)
        values = {name: self._template(section, name, extra) for name in section}
        for name, value in values.items():
            if isinstance(value, dict | list):
                section.problem(name, "must be a text or a number")
        return {
            name: str(value).lower() if isinstance(value, bool) else str(value)
            for name, value in values.items()
        }

    def _template_text(
        self,
        table: Table,
        key: str,
        default: str | None,
        extra: Collection[str] = (),
        only: set[str] | None = None,
    ) -> str:
        text = table.text(key, default)
        self._template(table, key, extra, only)
        return text

    def _template(
        self, table: Table, key: str, extra: Collection[str] = (), only: set[str] | None = None
    ) -> Any:
        """Return any value that JSON can hold, or None if the key is missing.

        It may have the placeholders that are known at this step and those in `extra`, or just those in `only`.
        """
        table.known.add(key)
        value = table.values.get(key)
        if not _is_json(value):
            table.problem(key, "JSON has no dates, times, `nan` or `inf`; put such a value in quotes")
        allowed = {*self.available, *extra} if only is None else only
        for name in sorted({*placeholders(value)} - allowed):
            listed = ", ".join(f"{{{other}}}" for other in sorted(allowed)) or "none"
            hint = f"; if it is no placeholder, write `{{ {name} }}` with spaces{suggestion(name, allowed)}"
            table.problem(key, f"unknown placeholder `{{{name}}}`; here there are {listed}{hint}")
        self.used |= {*placeholders(value)}
        self._note_variables(table, value)
        return value

    def _note_variables(self, table: Table, value: Any) -> None:
        # The variables are replaced already. `written` has each string as it is in the file.
        written, environ = table.reader.written, table.reader.environ
        names = [name for text in strings(value) for name in VARIABLE.findall(written.get(text, ""))]
        self.variables |= {f"${name}": environ[name] for name in names if name in environ}


def _ways(is_http: bool | None) -> tuple[str, ...]:
    """Return the keys of which a step must have one."""
    if is_http is None:
        return ("frame", *METHODS)
    return METHODS if is_http else ("frame",)


def _answered(step: DescribedStep, is_paired: bool) -> DescribedStep:
    """Return the step with `is_answered_by_event` set. `is_paired` is True if the framing pairs an answer with its frame."""
    expects_frame = not step.method and step.expect is not None
    # Events of Socket.IO and SignalR are lists, so a list in `expect` may describe an event that answers.
    is_event = expects_frame and (not is_paired or isinstance(step.expect, list))
    return replace(step, is_answered_by_event=is_event)


def _tables(parent: Table, key: str) -> list[Table]:
    """Return the table or the list of tables under `key`."""
    parent.known.add(key)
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


def _check_new_placeholder(table: Table, key: str, name: str) -> None:
    if name in BUILT_IN:
        table.problem(key, f"canary sets `{{{name}}}` itself; choose another name")
    elif not PLACEHOLDER.fullmatch(f"{{{name}}}"):
        table.problem(key, "the name of a placeholder is made of a-z, 0-9 and `_`")


def _rooms(shard: Table) -> tuple[str | int, ...]:
    shard.known.add("rooms")
    rooms = shard.values.get("rooms")
    if isinstance(rooms, list) and rooms and all(type(room) is int for room in rooms):
        return tuple(dict.fromkeys(rooms))
    return shard.names("rooms") if shard.has("rooms") else ()


def _text_max(shard: Table) -> int | None:
    limit = shard.count("text_max", TEXT_CHARS_MIN)
    if limit < TEXT_CHARS_MIN:
        shard.problem(
            "text_max", f"a heartbeat needs {TEXT_CHARS_MIN} characters; allow the canaries longer messages"
        )
    return limit if shard.has("text_max") else None


def _is_json(value: Any) -> bool:
    if isinstance(value, dict):
        return all(map(_is_json, value.values()))
    if isinstance(value, list):
        return all(map(_is_json, value))
    return value is None or isinstance(value, str | int) or (isinstance(value, float) and isfinite(value))
