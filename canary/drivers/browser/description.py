"""Reads the keys of a shard with `driver = "browser"`."""

import ast
import json
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from canary.config.table import Table, suggestion
from canary.drivers.browser.messages import PLACEHOLDER, STEP_S, LoginStep, Script

CANARIES_MIN = 2
"""One types a heartbeat, and another must see it."""

ACTIONS = ("fill", "click", "press", "wait", "call")

RELOAD_MIN_S = 10.0
"""A page that is replaced sooner carries too few heartbeats."""

STEP_MIN_S, STEP_MAX_S = 1.0, 60.0

CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")

UNSUPPORTED = {
    "headers": "a page would send them to other sites too; set them in a step `call`",
    "certificate_file": "use a protocol driver for this address",
    "address_per_node": "list the addresses under `nodes`",
    "kubernetes_service": "list the addresses under `nodes`",
    "source_addresses": "list several proxies in `proxy`",
    "channel": "choose the room by `url`, or by a step of `login`",
}
"""The keys of other shards that a browser cannot honour, each with a reason or a remedy."""


@dataclass(frozen=True, slots=True)
class BrowserDescription:
    """The keys of one shard. `docs/reference/browser.md` explains them."""

    script: Script
    user: str
    has_history: bool
    text_max: int
    reload_s: float
    appears_within_s: float
    executable: str
    has_sandbox: bool
    authorities: tuple[str, ...]

    @property
    def uses_secret(self) -> bool:
        return any(step.uses_secret for step in self.script.login)

    @property
    def names_user(self) -> bool:
        return any("{user}" in step.text or step.action == "call" for step in self.script.login)

    @property
    def has_one_account(self) -> bool:
        """Whether all pages log in as the same user. Pages without any login count as separate guests."""
        if self.names_user:
            return "{" not in self.user
        are_guests = any("{guest}" in step.text for step in self.script.login)
        return not are_guests and (self.uses_secret or bool(self.script.state_file))


def read_description(table: Table) -> BrowserDescription:
    """Read a shard's table, and report its problems to it."""
    for key, remedy in UNSUPPORTED.items():
        if table.has(key):
            table.problem(key, f"does not apply to a browser: {remedy}")
    nodes, why = table.values.get("nodes"), "because a message must appear on another page than its sender's"
    if str(table.values.get("canaries")) == "1":
        table.problem("canaries", f"must be at least {CANARIES_MIN}, {why}")
    if isinstance(nodes, dict) and len(nodes) == 1:
        table.problem("nodes", f"must name at least {CANARIES_MIN}, {why}; for one node, give its `url`")
    description = BrowserDescription(
        _script(table),
        user=_template(table, "user", "{short}", ("canary", "short", "number")),
        has_history=table.flag("history", False),
        text_max=table.count("text_max", 200),
        reload_s=table.duration("reload", 30.0),
        appears_within_s=table.duration("appears_within", 4.0),
        executable=table.text("browser", ""),
        has_sandbox=table.flag("sandbox", True),
        authorities=_authorities(table),
    )
    if description.reload_s < RELOAD_MIN_S:
        table.problem("reload", f"must be at least {RELOAD_MIN_S:g}s")
    return description


def _script(table: Table) -> Script:
    script = Script(
        _login(table),
        table.text("box"),
        table.text("button", ""),
        _state_file(table),
        step_s=table.duration("step_timeout", STEP_S),
        user_agent=table.text("user_agent", ""),
        allows_local_network=table.flag("local_network", False),
    )
    if not STEP_MIN_S <= script.step_s <= STEP_MAX_S:
        table.problem("step_timeout", f"must be from {STEP_MIN_S:g}s to {STEP_MAX_S:g}s")
    if not (script.user_agent.isascii() and script.user_agent.isprintable()):
        table.problem("user_agent", "must be one line of ASCII, because it is sent as a header")
    return script


def _authorities(table: Table) -> tuple[str, ...]:
    """Return the certificates in `ca_file`. The reader of all shards reports a file that cannot be read."""
    if (path := table.values.get("ca_file")) and isinstance(path, str):
        with suppress(OSError, ValueError):
            if certificates := CERTIFICATE.findall(table.reader.read_file(path)):
                return tuple(certificates)
            table.problem("ca_file", f"{path} has no certificate authorities in PEM format")
    return ()


def _login(table: Table) -> tuple[LoginStep, ...]:
    table.known.add("login")
    table.note("login", "a list of steps", (), {"type": "array"})
    steps = table.values.get("login", [])
    if not isinstance(steps, list) or not all(isinstance(step, dict) for step in steps):
        example = '[{ fill = "#name", text = "{user}" }, { press = "Enter" }]'
        table.problem("login", f"must be a list of steps, such as {example}")
        return ()
    return tuple(_step(table, f"login[{index}]", step) for index, step in enumerate(steps))


def _step(shard: Table, key: str, values: dict[str, object]) -> LoginStep:
    table = shard.reader.table(values, f"{shard.path}.{key}")
    if line := shard.reader.line(f"{shard.path}.login"):  # the items of an inline list have no line
        shard.reader.lines = {table.path: line, **shard.reader.lines}
    actions = [action for action in ACTIONS if table.has(action)]
    if len(actions) != 1:
        shard.problem(key, f"a step has exactly one of {', '.join(f'`{action}`' for action in ACTIONS)}")
        return LoginStep("wait", "")
    action = actions[0]
    target = _function(table) if action == "call" else table.text(action)
    text = _template(table, "text", None, ("user", "guest", "secret")) if action == "fill" else ""
    table.close()
    return LoginStep(action, target, text)


def _template(table: Table, key: str, default: str | None, names: tuple[str, ...]) -> str:
    template = table.text(key, default)
    for name in PLACEHOLDER.findall(template):
        if name not in names:
            remedy = suggestion(name, names) or f"; use {' or '.join(f'{{{known}}}' for known in names)}"
            table.problem(key, f"there is no placeholder {{{name}}}{remedy}")
    return template


def _function(table: Table) -> str:
    """Return `PATH:NAME` of a step `call`. The file is only parsed here: the worker runs it."""
    parts = re.fullmatch(r"(.+\.py):(\w+)", table.text("call"))
    if parts is None:
        table.problem("call", 'must name a Python file and a function in it, such as "steps.py:log_in"')
        return ""
    path, name = parts.groups()
    try:
        module = ast.parse(table.reader.read_file(path), path)
    except (OSError, SyntaxError, ValueError) as error:
        table.problem("call", f"cannot read {path}: {getattr(error, 'strerror', None) or error}")
        return ""
    if not any(isinstance(node, ast.AsyncFunctionDef) and node.name == name for node in module.body):
        table.problem("call", f"{path} must define `async def {name}(page)`")
    return f"{Path(table.reader.folder, path)}:{name}"


def _state_file(table: Table) -> str:
    earlier_problems = len(table.reader.problems)
    path = table.file("state_file")
    if path and len(table.reader.problems) == earlier_problems:
        try:
            state = json.loads(table.reader.read_file(table.values["state_file"]))
        except ValueError:
            state = None
        if not isinstance(state, dict) or not state.keys() & {"cookies", "origins"}:
            remedy = "docs/howto/browser.md shows how to save a login"
            table.problem("state_file", f"is no saved state of Playwright; {remedy}")
    return path
