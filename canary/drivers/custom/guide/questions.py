"""Asks for what the network panel of a browser shows, and makes a description from the answers."""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from math import isfinite
from typing import Any, TypeVar

from canary.capabilities import Ask, Draft, DraftKey
from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.framings.framing import Framing, to_json
from canary.drivers.custom.framings.names import ROOM, Name, with_names
from canary.drivers.custom.guide.answers import read_body, read_json, read_path, read_request
from canary.drivers.custom.reading.step import BUILT_IN
from canary.drivers.custom.templates import PLACEHOLDER, placeholders

NONE = "none"
"""The answer for a step or a field that the chat does not have."""

CSRF_FIELD = re.compile("csrf|xsrf|authenticity_token|verificationtoken|^_token$", re.IGNORECASE)
"""The hidden fields in which web frameworks put the token against forged requests."""

BEARER = {"Authorization": "Bearer {token}"}
USUAL_REQUEST = 'POST /messages {"room":"{room}","text":"{text}"}'

Result = TypeVar("Result")


def describe(settings: Mapping[str, str], ask: Ask) -> Draft:
    """Ask for the application's names, and return the description.

    A step that the chat lacks is there as unused keys.
    """
    preset = settings.get("preset") or ask("Realtime library of the chat", Framing.name, tuple(PRESETS))
    preset_key = DraftKey("preset", preset, f"The realtime library: {', '.join(PRESETS)}.")
    if preset not in PRESETS:
        return Draft([preset_key], needs_secret=False)  # reading it gives the error
    dialogue = _Dialogue(PRESETS[preset], ask)
    dialogue.add(preset_key.name, preset, preset_key.means)
    dialogue.run()
    dialogue.add_browser_keys(settings.get("origin", ""))
    return Draft(list(dialogue.keys.values()), dialogue.framing.uses_secret or dialogue.uses("secret"))


@dataclass(slots=True)
class _Dialogue:
    """Asks in the order in which a client acts. Earlier answers decide which questions follow."""

    framing: type[Framing]
    ask: Ask
    keys: dict[str, DraftKey] = field(default_factory=dict)
    names: dict[Name, str] = field(default_factory=dict)
    """The answers so far, so that a name in both frames is asked for once."""
    login: list[dict[str, Any]] = field(default_factory=list)
    """The steps of the login. They are written last, because a later answer may need a value from them."""

    def run(self) -> None:
        self._connect()
        if self.framing.usual_auth:
            is_used = self.ask("Does the broker need a user and a password?", "no", ("yes", "no")) == "yes"
            self.add("connect.auth", dict(self.framing.usual_auth), "The login.", is_used)
        if not self.uses("secret"):
            self._login()
        self._user()
        self._hello()
        self._pass_token()
        self._subscribe()
        self._send()
        self._rooms()
        self._history()
        self._take_from_login()
        self._write_login()

    def add(self, name: str, value: Any, means: str, is_used: bool = True) -> None:
        self.keys[name] = DraftKey(name, value, means, is_used)

    def add_browser_keys(self, origin: str) -> None:
        """Add the keys that no short trial can decide."""
        means = "The address of the web page, if it differs from that of the chat."
        self.add("connect.origin", origin or "https://app.example", means, is_used=bool(origin))
        has_known_pings = self.framing.can_poll or isfinite(self.framing.client_ping_s)
        means = "The function `idle_session` fails if a timeout ends the connections of quiet users."
        self.add("connect.quiet", True, means, is_used=has_known_pings)

    def uses(self, placeholder: str) -> bool:
        return placeholder in self._placeholders()

    def _placeholders(self) -> Iterator[str]:
        return placeholders([self.login, [key.value for key in self.keys.values() if key.is_used]])

    def _text(self, question: str, usual: str) -> str:
        return self.ask(question, usual, ())

    def _read(self, question: str, usual: str, read: Callable[[str], Result]) -> Result:
        """Ask until `read` accepts the answer."""
        answer = self._text(question, usual)
        while True:
            try:
                return read(answer)
            except ValueError as error:
                answer = self._text(f"{error}\n{question}", usual)

    @property
    def _transport(self) -> str:
        return "event stream" if self.framing.is_event_stream else "websocket"

    @property
    def _has_token(self) -> bool:
        return bool(self.login) and "token" in self.login[-1].get("take", {})

    # --- the connection and the login -----------------------------------------------------------------------

    def _connect(self) -> None:
        for name, meaning in self.framing.needs.items():
            question = meaning.capitalize()
            self.add(f"values.{name}", self._text(question, name.upper()), f"{question}.")
        question = f"Path of the {self._transport}, with {{room}} or {{user}} if it has them"
        usual = self.framing.path or ("/events?room={room}" if self.framing.is_event_stream else "/ws")
        path = read_path(self._text(question, usual))
        self.add("connect.path", path, f"The path of the {self._transport} at each address.")
        for option in self.framing.options:
            value = self._text(f"{option.capitalize()} of the connection, or {NONE}", NONE)
            if value != NONE:
                self.add(f"connect.{option}", value, f"The {option} of the connection.")

    def _login(self) -> None:
        path = self._text(f"Path to which a client posts its login, or {NONE}", NONE)
        if path == NONE:
            return
        question = (
            'Field that has the user; or the whole body, like {"email":"{user}","password":"{secret}"}, '
            "or of a form, like name={user}&password={secret}"
        )
        answer, body = self._read(question, "user", lambda answer: (answer, read_body(answer)))
        if not body:
            body = {
                "json": {answer: "{user}", self._text("Field that has the password", "password"): "{secret}"}
            }
        self.login = self._posting(path, body)
        usual = NONE if "form" in body else "token"
        token = self._text(f"Field of the answer that has the token, or {NONE} for a cookie", usual)
        if token != NONE:
            self.login[-1]["take"] = {"token": token}
        if self.uses("secret"):
            self._register(body)

    def _register(self, login_body: dict[str, Any]) -> None:
        path = self._text(
            f"Path to which a client posts a new user, or {NONE} if canary's account exists", NONE
        )
        if path != NONE:
            usual = to_json(login_body["json"]) if "json" in login_body else _form_text(login_body["form"])
            body = self._read("Body of that request", usual, _require_body)
            self._write_steps(
                "register", self._posting(path, body), "Creates each test client's user, unless it exists."
            )

    def _posting(self, path: str, body: dict[str, Any]) -> list[dict[str, Any]]:
        """Return the steps that post a body. A form may need a token from its page."""
        if "form" not in body:
            return [{"post": path, **body}]
        usual = next(filter(CSRF_FIELD.search, body["form"]), NONE)
        hidden = self._text(f"Hidden field of the form at {path} that has a CSRF token, or {NONE}", usual)
        if hidden == NONE:
            return [{"post": path, **body}]
        page = self._text(f"Path of the page with the form for {path}", path)
        form = {**body["form"], hidden: "{csrf}"}
        return [{"get": page, "take": {"csrf": f"html:{hidden}"}}, {"post": path, "form": form}]

    def _user(self) -> None:
        user = "{canary}"
        if self.uses("secret"):
            can_register = any(name.startswith("register") for name in self.keys)
            question = (
                "User name or address to log in with; with {canary} in it, each test client has its own"
            )
            user = self._text(question, user if can_register else "monitor")
        means = (
            "The account of each test client. "
            "{short} has only 9 letters and digits. Without either, all share one."
        )
        self.add("user", user, means, is_used=user != "{canary}")

    def _hello(self) -> None:
        if self.framing.needs_subscription or self.framing.is_event_stream:
            return
        question = (
            "Whole frame that a client sends before it joins a room, "
            f"with {{user}} or {{token}} for its name or token; or {NONE}"
        )
        frame = self._read(question, NONE, lambda answer: read_json(answer) or answer)
        if frame != NONE:
            self.add("connect.hello.frame", frame, "What a client sends first.")

    def _pass_token(self) -> None:
        if not self._has_token or self.uses("token"):
            return
        name = self._text(f"Name under which the {self._transport} gets the token, or {NONE}", "token")
        if name != NONE:
            value = BEARER.get(name, "{token}")
            self.add(self._token_key(name), {name: value}, "Passes the token.")

    def _token_key(self, name: str) -> str:
        if self.framing.has_auth:
            return "connect.auth"
        return "connect.headers" if name in BEARER else "connect.query"

    def _take_from_login(self) -> None:
        """Ask where the placeholders come from that the operator has invented.

        Examples are `{id}`, or `{to_id}` for that of the receiver.
        """
        if not self.login:
            return
        known = {*BUILT_IN, *self.framing.needs, *self.framing.provides, "canary", "short", "csrf"}
        for placeholder in list(self._placeholders()):
            name, take = placeholder.removeprefix("to_"), self.login[-1].get("take", {})
            if name not in known and name not in take:
                source = self._text(f"Field of the login's answer that has {{{name}}}", name)
                self.login[-1]["take"] = {**take, name: source}

    def _write_login(self) -> None:
        means = "The login. Its cookies are kept. {secret} is the value of `secret_env` or `secret_file`."
        if self.login:
            self._write_steps("login", self.login, means)
        elif not self.framing.usual_auth:
            body = {"user": "{user}", "password": "{secret}"}
            example = {"post": "/api/login", "json": body, "take": {"token": "token"}}
            self._write_steps("login", [example], means, is_used=False)
            self.add(self._token_key("token"), {"token": "{token}"}, "Passes the token.", is_used=False)

    def _write_steps(self, table: str, steps: list[dict[str, Any]], means: str, is_used: bool = True) -> None:
        if len(steps) > 1:
            self.add(table, steps, means, is_used)
            return
        for key, value in steps[0].items():
            self.add(f"{table}.{key}", value, means, is_used)
            means = ""  # one comment for the step

    # --- rooms and messages ---------------------------------------------------------------------------------

    def _subscribe(self) -> None:
        framing = self.framing
        is_joined = self.uses("room") and not framing.needs_subscription
        or_else = "" if framing.needs_subscription else f"; or {NONE}"
        step = self._step("subscribe", or_else, is_usual=not is_joined)
        if step:
            self._write_steps("subscribe", [step], "What a client sends to join a room.")
        if step and framing.confirms:
            self.add("subscribe.confirm", "probe", "If the chat does not answer it.", is_used=False)

    def _send(self) -> None:
        step = self._step("send", '; or a request, like POST /messages {"text":"{text}"}')
        self._write_steps("send", [step], "What a client sends to post a message.")
        if "frame" in step and self.framing.acknowledges:
            self.add("send.ack", "echo", "If the chat does not acknowledge a message.", is_used=False)
        if "frame" in step and self.framing.echoes:
            self.add("send.echo", False, "If the sender does not receive its own message.", is_used=False)

    def _step(self, step: str, or_else: str, is_usual: bool = True) -> dict[str, Any]:
        """Ask for the first name in the preset's usual frame.

        Ask for the others too, unless the answer is the whole step.
        """
        if self.framing.is_event_stream:
            return self._request(step)
        usual = self.framing.usual_frames[step]
        first = next(_value_names(usual))
        example = to_json(with_names(usual, lambda name: name.usual))
        question = f"{first.question}; or the whole frame, like {example}{or_else}"

        def read(answer: str) -> dict[str, Any]:
            if answer == NONE and step == "subscribe":
                return {}
            if request := read_request(answer):
                return {**request, "headers": BEARER} if self._has_token else request
            if (frame := read_json(answer)) is not None:
                return {"frame": frame}
            if PLACEHOLDER.search(answer) and self.framing.accepts(step, answer):
                return {"frame": answer}
            self.names[first] = answer
            return {"frame": self._named(usual, has_rooms=step == "subscribe" or self._joins_room())}

        return self._read(question, first.usual if is_usual else NONE, read)

    def _request(self, step: str) -> dict[str, Any]:
        def read(answer: str) -> dict[str, Any]:
            if answer == NONE and step == "subscribe":
                return {}
            if request := read_request(answer):
                return {**request, "headers": BEARER} if self._has_token else request
            raise ValueError(f"Give a request, like {USUAL_REQUEST}.")

        if step == "subscribe":
            return self._read(f"Request by which a client joins a room, or {NONE}", NONE, read)
        return self._read("Request by which a client posts a message", USUAL_REQUEST, read)

    def _joins_room(self) -> bool:
        join = self.keys.get("subscribe.frame")
        return join is not None and "room" in placeholders(join.value)

    def _named(self, frame: Any, has_rooms: bool) -> Any:
        """Return a usual frame with the application's names.

        The answer for a field may also drop it, or replace its object.
        """
        if isinstance(frame, Name):
            return self._name(frame, frame.question, frame.usual)
        if isinstance(frame, list):
            return [self._named(item, has_rooms) for item in frame if has_rooms or item != "{room}"]
        if not isinstance(frame, dict):
            return frame
        named = {}
        for key, value in frame.items():
            if isinstance(key, Name) and value == "{text}":
                question = f"{key.question}; or the whole object around {{text}}; or {NONE} for the bare text"
                key = self._name(key, question, key.usual)
                if key == NONE:
                    return value
                if (whole := read_json(key)) is not None:
                    return whole
            elif isinstance(key, Name):
                usual = NONE if key == ROOM and not has_rooms else key.usual
                key = self._name(key, f"{key.question}, or {NONE}", usual)
            if key != NONE:
                named[key] = self._named(value, has_rooms)
        return named

    def _name(self, name: Name, question: str, usual: str) -> str:
        if name not in self.names:
            self.names[name] = self._read(question, usual, _require_valid_json)
        return self.names[name]

    def _rooms(self) -> None:
        if not self.uses("room"):
            return
        room = self._text(f"Existing room without real users, or {NONE} if joining creates a room", NONE)
        means = "Existing rooms without real users. Default: names of canary's own."
        if room == NONE:
            self.add("rooms", ["canary"], means, is_used=False)
        else:
            self.add("rooms", [int(room) if room.isdecimal() else room], means)

    def _history(self) -> None:
        path = self._text(f"Path that lists the newest messages of {{room}}, or {NONE}", NONE)
        is_used = path != NONE
        if is_used:
            messages = self._text("Field of the answer that has the messages, or . for all of it", "messages")
        else:
            path, messages = "/api/rooms/{room}/messages?limit={limit}", "messages"
        means = (
            "Lists the newest messages of a room. Without it, "
            "canary cannot judge whether a message is stored."
        )
        self.add("history.get", path, means, is_used)
        self.add("history.list", messages, "The dotted path of the messages in the answer.", is_used)
        if self._has_token:
            self.add("history.headers", BEARER, "Passes the token.", is_used)


def _value_names(frame: Any) -> Iterator[Name]:
    """Yield the names in a usual frame that are no keys."""
    if isinstance(frame, Name):
        yield frame
    elif isinstance(frame, dict | list):
        for part in frame.values() if isinstance(frame, dict) else frame:
            yield from _value_names(part)


def _require_body(answer: str) -> dict[str, Any]:
    if body := read_body(answer):
        return body
    raise ValueError("Give JSON, or a form like name={user}&password={secret}.")


def _require_valid_json(answer: str) -> str:
    read_json(answer)
    return answer


def _form_text(form: Mapping[str, str]) -> str:
    return "&".join(f"{name}={value}" for name, value in form.items())
