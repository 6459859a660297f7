"""Asks for what the network panel of a browser shows, and makes a description from the answers."""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from math import isfinite
from typing import Any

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

TOKEN_USES = ("subscribe.headers", "send.headers", "history.headers")
"""The keys in which HTTP steps pass the token."""
IN_PATH = "with {token}, {room} or {user} if it has them"
PURPOSES = {"subscribe": "to join a room", "send": "to post a message"}
THEN = " then "
"""Separates several frames in an answer."""

ROOMS = "Existing rooms without real users. Default: names of canary's own."
HISTORY_GET = (
    "Lists the newest messages of a room. Without it, canary cannot judge whether a message is stored."
)
HISTORY_LIST = "The dotted path of the messages in the answer."


def describe(settings: Mapping[str, str], ask: Ask) -> Draft:
    """Ask for the application's names, and return the description.

    A step that the chat lacks is there as unused keys. What a trial can find is not asked for: those keys are
    guesses, or unused.
    """
    preset, path = settings.get("preset", ""), ""
    if not preset:
        preset, path = _preset_or_path(ask)
    preset_key = DraftKey("preset", preset, f"The realtime library: {', '.join(PRESETS)}.")
    if preset not in PRESETS:
        return Draft([preset_key], needs_secret=False)  # reading it gives the error
    dialogue = _Dialogue(PRESETS[preset], ask)
    dialogue.add(preset_key.name, preset, preset_key.means)
    dialogue.run(path)
    dialogue.add_browser_keys(settings.get("origin", ""))
    return Draft(list(dialogue.keys.values()), dialogue.framing.uses_secret or dialogue.uses("secret"), ask)


def _preset_or_path(ask: Ask) -> tuple[str, str]:
    """Return the preset, and the path of the websocket if the operator has given that."""
    libraries = ", ".join(name for name in PRESETS if name != Framing.name)
    question = f"Path of the websocket, {IN_PATH}; or the chat's realtime library ({libraries})"
    answer = ask(question, "/ws", ())
    while answer.lower() not in PRESETS and not read_path(answer).startswith("/"):
        answer = ask(f"A path begins with `/`.\n{question}", "/ws", ())
    return (answer.lower(), "") if answer.lower() in PRESETS else (Framing.name, answer)


def token_key(framing: type[Framing], name: str) -> DraftKey:
    """Return the key by which a connection passes the token under this name."""
    table = "auth" if framing.has_auth else "headers" if name in BEARER else "query"
    return DraftKey(f"connect.{table}", {name: BEARER.get(name, "{token}")}, "Passes the token.")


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
    _login_body: dict[str, Any] = field(default_factory=dict)

    def run(self, path: str) -> None:
        self._connect(path)
        if self.framing.usual_auth:
            is_used = self.ask("Does the broker need a user and a password?", "no", ("yes", "no")) == "yes"
            self.add("connect.auth", dict(self.framing.usual_auth), "The login.", is_used)
        if not self.uses("secret"):
            self._login()
        self._user()
        self._subscribe()
        self._pass_token()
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

    def _read[Result](self, question: str, usual: str, read: Callable[[str], Result]) -> Result:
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

    def _connect(self, path: str) -> None:
        for name, meaning in self.framing.needs.items():
            question = meaning.capitalize()
            self.add(f"values.{name}", self._text(question, name.upper()), f"{question}.")
        question = f"Path of the {self._transport}, {IN_PATH}"
        usual = self.framing.path or ("/events?room={room}" if self.framing.is_event_stream else "/ws")
        path = read_path(path or self._text(question, usual))
        self.add("connect.path", path, f"The path of the {self._transport} at each address.")
        for option in self.framing.options:
            value = self._text(f"{option.capitalize()} of the connection, or {NONE}", NONE)
            if value != NONE:
                self.add(f"connect.{option}", value, f"The {option} of the connection.")

    def _login(self) -> None:
        example = 'POST /login {"name":"{user}","password":"{secret}"}'
        question = f"Request by which a client posts its login, like {example}; or {NONE}"
        answer, request = self._read(question, NONE, lambda answer: (answer, read_request(answer)))
        if answer == NONE:
            return
        self._login_body = {key: request[key] for key in ("json", "form") if key in request}
        if "post" in request and any(map(CSRF_FIELD.search, request.get("form", ()))):
            self.login = self._posting(request["post"], self._login_body)
        elif self._login_body or request.get("body"):
            self.login = [request]
        else:
            self._login_body = self._body_of_login()
            self.login = self._posting(read_path(answer.removeprefix("POST ")), self._login_body)
        if len(self.login) == 1:  # a page with a form sets a cookie
            self.login[0]["take"] = {"token": "token"}

    def _body_of_login(self) -> dict[str, Any]:
        question = (
            'Field that has the user; or the whole body, like {"email":"{user}","password":"{secret}"}, '
            "or of a form, like name={user}&password={secret}"
        )
        answer, body = self._read(question, "user", lambda answer: (answer, read_body(answer)))
        return body or {
            "json": {answer: "{user}", self._text("Field that has the password", "password"): "{secret}"}
        }

    def _register(self) -> None:
        path = self._text(f"Path to which a client posts a new user, or {NONE} if the accounts exist", NONE)
        if path != NONE:
            given = self._login_body
            usual = to_json(given["json"]) if "json" in given else _form_text(given["form"])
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
        users = ["{canary}"]
        if self.uses("secret"):
            question = (
                "User name or address to log in with; several with one password, with spaces between; "
                "or one with {canary} in it, for an account of each test client"
            )
            users = self._text(question, "monitor").split() or users
            if self._login_body and any(placeholders(users)):
                self._register()
        if len(users) > 1:
            accounts = [{"user": user} for user in dict.fromkeys(users)]
            self.add("accounts", accounts, "The accounts of the test clients. They have the shard's secret.")
            return
        means = (
            "The account of each test client. "
            "{short} has only 9 letters and digits. Without either, all share one."
        )
        self.add("user", users[0], means, is_used=users[0] != "{canary}")

    def _pass_token(self) -> None:
        of_connection = [key.value for name, key in self.keys.items() if name.startswith("connect.")]
        joining = self.keys.get("subscribe.frame")
        if self._has_token and "token" not in placeholders([of_connection, joining and joining.value]):
            key = token_key(self.framing, "token")
            self.keys[key.name] = replace(key, is_guess=True)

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
            if "login.take" in self.keys:
                self.keys["login.take"] = replace(self.keys["login.take"], is_guess=True)
        elif not self.framing.usual_auth:
            body = {"user": "{user}", "password": "{secret}"}
            example = {"post": "/api/login", "json": body, "take": {"token": "token"}}
            self._write_steps("login", [example], means, is_used=False)
            key = token_key(self.framing, "token")
            self.keys[key.name] = replace(key, is_used=False)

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
        if not framing.needs_subscription:
            or_else += f". If a login frame comes first: FRAME{THEN}FRAME"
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
        usual_answer = first.usual
        if self.framing is Framing:  # a name alone would leave the names of all fields to ask for
            question, usual_answer = f"Frame that a client sends {PURPOSES[step]}{or_else}", example

        def read(answer: str) -> dict[str, Any]:
            hello, _, last = answer.partition(THEN)
            if last and step == "subscribe" and not self.framing.needs_subscription:
                self.add("connect.hello.frame", read_json(hello) or hello, "What a client sends first.")
                answer = last.strip()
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

        return self._read(question, usual_answer if is_usual else NONE, read)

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
        if self.uses("room"):
            self.keys["rooms"] = DraftKey("rooms", ["canary"], ROOMS, is_used=False, is_guess=True)

    def _history(self) -> None:
        self.add("history.get", "/api/rooms/{room}/messages?limit={limit}", HISTORY_GET, is_used=False)
        self.add("history.list", "messages", HISTORY_LIST, is_used=False)
        if self._has_token:
            self.add("history.headers", BEARER, "Passes the token.", is_used=False)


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
