"""What the agent and the worker exchange, one line of JSON each.

The agent writes a `Call`, and gets one `WorkerReply` with its number. The worker also writes events. Of all
that a page shows, only the tags of heartbeats reach the agent.
"""

import re
from collections.abc import Mapping
from enum import Enum

from msgspec import Struct

PULSE_S = 1.0
"""The interval at which the browser, and each page, must show that it runs."""

STEP_S = 10.0
"""The default of `step_timeout`."""

PLACEHOLDER = re.compile(r"\{(\w+)\}")


def filled(template: str, values: Mapping[str, str]) -> str:
    return PLACEHOLDER.sub(lambda placeholder: values[placeholder[1]], template)


LAUNCH_FILE = "launch.json"


class Launch(Struct, frozen=True):
    """How the browser starts. Shards with the same settings share it."""

    executables: tuple[str, ...]
    """In the order of preference. Empty: Playwright's own."""
    has_sandbox: bool
    authorities: tuple[str, ...]
    """The certificates of `ca_file`, in PEM format."""


class LoginStep(Struct, frozen=True):
    """One step of `login`."""

    action: str
    target: str
    """A selector. For `press` it is a key, and for `call` it is `PATH:NAME`."""
    text: str = ""
    """What `fill` types, with placeholders."""

    @property
    def uses_secret(self) -> bool:
        return "{secret}" in self.text

    @property
    def selector(self) -> str:
        return "" if self.action in ("press", "call") else self.target


class Script(Struct, frozen=True):
    """How a user gets into the chat, and sends a message."""

    login: tuple[LoginStep, ...]
    box: str
    button: str = ""
    """Empty: Enter sends."""
    state_file: str = ""
    step_s: float = STEP_S
    user_agent: str = ""
    """Empty: the browser's own."""
    allows_local_network: bool = False


class Visitor(Struct, frozen=True):
    """Who opens which page."""

    canary: str
    url: str
    values: dict[str, str]
    """Those of the placeholders, with the secret."""
    proxy: dict[str, str] | None
    """In the form that Playwright takes."""
    screenshot: str
    """The file for a screenshot of a failure. Empty: none is taken."""
    sticky_cookies: tuple[str, ...] = ()
    """The names of the cookies that a new page must not inherit."""
    node_field: str = ""
    """The path of the field in which the greeting of a websocket names the node."""
    is_new_client: bool = False
    """As `Shard.has_differing_clients`."""
    build_field: str = ""
    """As `node_field`, for the build."""


class WorkerMessage(Struct, frozen=True, tag=True):
    """A record whose JSON names its class."""


# --- requests ---


class Open(WorkerMessage, frozen=True):
    """Load a page and log in. The result is `Opened`."""

    page: int
    visitor: Visitor
    script: Script


class Propose(WorkerMessage, frozen=True):
    """Load a page, and find the way to its box. The result is `Proposed`."""

    page: int
    visitor: Visitor
    script: Script
    """Its `box` is empty unless the operator has named it."""


class Type(WorkerMessage, frozen=True):
    """Type a text into the box, and submit it."""

    page: int
    text: str


class Examine(WorkerMessage, frozen=True):
    """Report what has gone wrong in a page. The result is `WorkerFailure`."""

    page: int


class Close(WorkerMessage, frozen=True):
    page: int


Request = Open | Propose | Type | Examine | Close


class Call(Struct, frozen=True):
    number: int
    request: Request


# --- results ---


class Opened(WorkerMessage, frozen=True):
    box_chars_max: int | None
    headers: list[tuple[str, str]] = []
    """Those of the answers that have opened its live connections."""
    node: str = ""
    """The value of `Visitor.node_field`."""
    build: str = ""
    """The value of `Visitor.build_field`."""


class Proposed(WorkerMessage, frozen=True):
    login: tuple[LoginStep, ...]
    box: str
    """Empty if none was found, or the operator has named it."""
    button: str
    """One that may send."""
    is_certain: bool
    """Whether the steps lead to a chat's box. Otherwise nothing may be submitted in `box`."""
    longest_wait_s: float


class Cause(Enum):
    """What a failure points to."""

    PAGE = "page"
    SCRIPT = "script"
    """A script of the page has raised an error, or could not be loaded."""
    NETWORK = "network"
    """The page could not be loaded. The text has Chromium's name of the error."""
    PASSWORD = "password"
    LIMIT = "limit"
    """The chat has answered with HTTP 429."""
    DESCRIPTION = "description"
    """A step cannot work on any page."""
    BROWSER = "browser"
    EXPIRED = "expired"
    """The saved login has expired."""
    CHANGED = "changed"
    """The page has other elements than the configuration names."""
    PERMISSION = "permission"
    """The browser has kept the page from calling a private address."""
    RELOADED = "reloaded"
    """An open page has begun to load another document."""
    BOX_GONE = "box gone"
    """An open page no longer shows its box."""


OUTDATED = (Cause.EXPIRED, Cause.CHANGED)
"""The page works for its users, and the operator must renew a part of the configuration."""


class WorkerFailure(WorkerMessage, frozen=True):
    cause: Cause
    text: str
    """For alerts. It has nothing that the page shows."""
    local_note: str = ""
    """For the operator's terminal only: the place of the screenshot, and the whole script error."""
    is_timeout: bool = False


Result = Opened | Proposed | WorkerFailure | None


class WorkerReply(WorkerMessage, frozen=True):
    number: int
    result: Result


# --- events ---


class Pulse(WorkerMessage, frozen=True):
    """The browser has answered the worker."""

    process_group: int
    """That of the browser."""
    processes: list[int]
    """The ids of the browser's processes, and of the worker."""


class Ticked(WorkerMessage, frozen=True):
    """The page runs its scripts."""

    page: int


class Submitted(WorkerMessage, frozen=True):
    """The page has got the key or the click that sends a text."""

    page: int
    wall: float


class Shown(WorkerMessage, frozen=True):
    """Tags of heartbeats have become visible."""

    page: int
    wall: float
    tags: list[str]
    is_answered: bool
    """Whether the page has received data since it last submitted a text."""


class ScriptFailed(WorkerMessage, frozen=True):
    """A script has raised an error, or could not be loaded."""

    page: int


class Ended(WorkerMessage, frozen=True):
    page: int
    failure: WorkerFailure


PageEvent = Ticked | Submitted | Shown | ScriptFailed | Ended
Report = WorkerReply | Pulse | PageEvent | WorkerFailure
"""A line from the worker. A `WorkerFailure` by itself means that the browser does not start."""
