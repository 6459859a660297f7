"""Describes one chat service without a configuration file: from options, or from answers on a terminal.

`configuration_text` makes a configuration from the description. So `canary init`, which stores it, and
`canary check URL`, which does not, follow the same rules as a file.
"""

import json
import os
import re
import sys
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cache
from math import ceil
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click

from canary.capabilities import DEFAULT_DRIVER, Capabilities, Draft, DraftKey, Guide, Option
from canary.cli.console import say
from canary.cli.questions import ask_secret, ask_text
from canary.config import Config, ConfigError, Problem, Secret, parse
from canary.config.addresses import is_loopback
from canary.config.hints import driver_suggestion
from canary.config.records import Traces
from canary.config.table import WEB, clean_url, url_problem
from canary.drivers.net.tls import warn_once
from canary.drivers.plugins import Drivers
from canary.loading.config_file import SCHEMA_FILE
from canary.loading.encoding import decode, file_reader, read_text
from canary.outputs.otlp.settings import protocol_at
from canary.usage import Periods

SHARD, REGION = "chat", "here"
"""Names of the shard and of the region in the configuration."""

LINE_CHARS = 120
"""Longer lists and comments are wrapped in the configuration."""

NOT_SETTINGS = (
    "driver",
    "secret_env",
    "secret_file",
    "nodes",
    "url",
    "region",
    "canaries",
    "channels",
    "users",
)
"""Keys of a shard that `--set` cannot give, because they have options of their own or are no text."""

UNQUOTED = {"boolean": "true|false", "integer": "0|[1-9][0-9]*"}
"""Type in the schema -> the pattern of its values, which TOML writes without quotes."""

PAGE_ADDRESS = "127.0.0.1:9464"

NOTHING = "nothing"


@dataclass(frozen=True, slots=True)
class OnCall:
    """An alert destination whose setting `key` names the file with its secret."""

    kind: str
    key: str
    secret_file: str
    secret: Secret
    signing_key: Secret | None = None
    """That of a webhook."""

    @property
    def signing_file(self) -> str:
        return self.secret_file.removesuffix(".secret") + "-key.secret"


@dataclass(frozen=True, slots=True)
class Chat:
    """A description of a chat: its URLs, driver and secret, and settings such as the API key."""

    urls: tuple[str, ...] = ()
    """Its address, or one for each node: `URL` or `NAME=URL`."""
    driver: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    """Further keys of the shard, such as `api_key`."""
    secret_env: str = ""
    """The environment variable that contains the secret."""
    secret_file: str = ""
    """The file that contains the secret, as seen from the configuration file."""
    secret: Secret | None = None
    """The secret itself, if it was typed or read from a pipe.

    `secret_file` is then a file that need not exist.
    """
    draft: Draft | None = None
    """The answers to the questions of a driver that has a `Guide`. None stands for the usual answers."""
    answers: Mapping[str, str] = field(default_factory=dict)
    """The same by question, as the defaults of another attempt."""
    collector: str = ""
    """The URL that gets the traces."""
    on_call: OnCall | None = None

    @property
    def typed_secrets(self) -> dict[str, Secret]:
        """The secrets that are in no file yet, by the file that the configuration names."""
        secrets = {} if self.secret is None else {self.secret_file: self.secret}
        if on_call := self.on_call:
            secrets[on_call.secret_file] = on_call.secret
            if on_call.signing_key:
                secrets[on_call.signing_file] = on_call.signing_key
        return secrets


def parse_settings(settings: Sequence[str], reserved: Sequence[str] = NOT_SETTINGS) -> dict[str, str]:
    """Convert the values of `--set`, such as `api_key=abc`, to a mapping.

    Raises click.UsageError if one has another form, is given twice, or has a key in `reserved`.
    """
    found: dict[str, str] = {}
    for setting in settings:
        key, equals, value = setting.partition("=")
        if not equals or key in found or key in reserved or not re.fullmatch(r"[\w-]+", key, re.ASCII):
            raise click.UsageError(f"--set {setting}: write KEY=VALUE, where KEY is an option of the driver")
        found[key] = value
    return found


def chat_from_options(
    urls: Sequence[str],
    driver: str | None,
    api_key: str | None,
    secret_env: str | None,
    secret_file: str | None,
    settings: Sequence[str],
    secret_place: str = "the prompt",
    recognise: Callable[[Chat], Chat] | None = None,
) -> Chat:
    """Return the chat service that these command-line options describe.

    On a terminal, ask for what is missing. `settings` are options of the chat's driver, such as
    `domain=example.com`. If the secret is typed or comes from a pipe, `Chat.secret_file` becomes
    `secret_place`, the file in which the caller will store it. Raises click.UsageError or ConfigError if an
    option is not valid.

    `recognise` adds what the server's greeting shows. Without it, a driver that needs a description is an
    error.
    """
    if secret_env and secret_file:
        raise click.UsageError("give either --secret-env or --secret-file, not both")
    own = parse_settings([_as_utf8(setting) for setting in settings])
    if api_key is not None:
        own["api_key"] = _as_utf8(api_key)
    chat = Chat(tuple(map(_as_utf8, urls)), driver or "", own, secret_env or "", secret_file or "")
    if secret_file and (secret_file == "-" or not Path(secret_file).is_file()):
        # Standard input or a pipe, such as <(pass show chat), can be read only once.
        chat = replace(chat, secret_file=secret_place, secret=_read_once(secret_file))
    if sys.stdin.isatty():
        if problems := _url_problems(chat.urls):  # before the questions, so that no answer is lost
            raise ConfigError(problems)
        return ask(chat, secret_place, recognise=recognise)
    chat = recognise(chat) if recognise and chat.urls else chat
    chat = replace(chat, driver=chat.driver or _assumed_driver(chat))
    if recognise is None:
        _require_no_description(chat)
    chosen = capabilities(chat.driver)
    _announce(chosen)
    return (
        replace(chat, draft=_usual_draft(chat, chosen.guide)) if chosen.guide and chosen.opens_pages else chat
    )


def _announce(driver: Capabilities) -> None:
    """Print what the operator must prepare and know, while nothing has been sent."""
    if driver.setup:
        warn_once(f"To prepare {driver.title}: {driver.setup}")
    if driver.caution:
        warn_once(driver.caution)


def _usual_draft(chat: Chat, guide: Guide) -> Draft:
    return guide.describe(chat.settings, lambda question, usual, choices: usual)


def _require_no_description(chat: Chat) -> None:
    if capabilities(chat.driver).guide is not None:
        remedy = (
            f"write one with `canary init URL --driver {chat.driver}`, then run this command without a URL"
        )
        text = f"`{chat.driver}` needs a description of the chat in a configuration file; {remedy}"
        raise ConfigError([Problem("--driver", None, text)])


def _as_utf8(argument: str) -> str:
    # With LANG=C, Python cannot decode other letters than ASCII in an argument.
    try:
        argument.encode()
    except UnicodeEncodeError:
        return os.fsencode(argument).decode(errors="replace")
    return argument


def _read_once(path: str) -> Secret:
    try:
        if path != "-":
            return Secret(read_text(Path(path)).strip())
        with click.open_file(path, "rb") as file:
            return Secret(decode(file.read()).strip())
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise ConfigError([Problem("--secret-file", None, f"cannot read {path}: {reason}")]) from None


def _assumed_driver(chat: Chat) -> str:
    """Return `likely_driver`, and tell the user if nothing but the default speaks for it."""
    name = likely_driver(chat.urls)
    if name == DEFAULT_DRIVER and chat.urls and not chat.settings:
        say(f"canary: without --driver, `{name}` is assumed; a chat that has no driver needs `custom`")
    return name


def likely_driver(urls: Sequence[str]) -> str:
    """Return the driver to which the scheme of one of these `[NAME=]URL` belongs, else the default driver."""
    schemes = {split_node(url, 1)[1].partition("://")[0].strip().lower() for url in urls} - {"https", "http"}
    drivers = Drivers()
    for name in drivers if schemes else ():  # importing all drivers takes time
        with suppress(ImportError):  # it is reported if this driver is chosen
            if schemes.intersection(drivers[name].schemes):
                return name
    return DEFAULT_DRIVER


# --- questions ----------------------------------------------------------------------------------------------


def ask(
    chat: Chat, secret_place: str, again: bool = False, recognise: Callable[[Chat], Chat] | None = None
) -> Chat:
    """Ask the user on the terminal for the URL, driver and secret of a chat, and return its description.

    `chat` is the description so far. The user is asked only for what it lacks and, with `again`, for one part
    of their choice. If the secret is typed, `Chat.secret_file` becomes `secret_place`, the file in which the
    caller will store it. For `recognise` see `chat_from_options`.
    """
    change = _ask_what_to_change(chat) if again else NOTHING
    if change == "address" or not chat.urls:
        chat = replace(chat, urls=_ask_urls(chat.urls))
    seen = recognise(chat) if recognise and not again else chat
    if change == "driver" or not chat.driver:
        name = ask_text("Driver", seen.driver or likely_driver(chat.urls), list(Drivers()))
        chat = replace(chat, driver=name)
    chat = seen if seen.driver == chat.driver else replace(chat, draft=None)
    if recognise is None:
        _require_no_description(chat)
    driver = capabilities(chat.driver)
    _announce(driver)
    if driver.guide is not None:
        answers = dict(chat.answers)

        def ask_one(question: str, usual: str, choices: tuple[str, ...]) -> str:
            if change == "description" or question not in chat.answers:
                answers[question] = ask_text(question, answers.get(question, usual) or None, choices)
            return answers[question]

        draft = driver.guide.describe(chat.settings, ask_one)
        chat = replace(chat, draft=draft, answers=answers)
        if not draft.needs_secret:
            return chat
    for option in driver.options:
        if option.default is None and (change == option.name or option.name not in chat.settings):
            default = chat.settings.get(option.name) or _likely_value(option, chat.urls)
            answer = ask_text(f"{option.means.removesuffix('.')} ({option.name})", default or None)
            chat = replace(chat, settings={**chat.settings, option.name: answer})
    if chat.secret is None and (chat.secret_env or chat.secret_file or not driver.secret):
        return chat
    if change == "secret" or chat.secret is None:
        secret = ask_secret(f"{driver.secret}\nSecret", chat.secret)
        chat = replace(chat, secret_file=secret_place, secret=secret)
    return chat


def _ask_what_to_change(chat: Chat) -> str:
    driver = capabilities(chat.driver)
    parts = ["address", "driver", *(option.name for option in driver.options if option.default is None)]
    if chat.secret is not None:
        parts.append("secret")
    if driver.guide is not None:
        parts.append("description")
    return ask_text("What do you want to change?", NOTHING, [*parts, NOTHING])


def _ask_urls(before: Sequence[str]) -> tuple[str, ...]:
    question = "Address of the chat, as clients use it; of several servers, all with a space between"
    while True:
        urls = tuple(ask_text(question, " ".join(before) or None).split())
        if problems := _url_problems(urls):
            say("\n".join(problem.text for problem in problems))
        elif urls:
            return urls


def _url_problems(urls: Sequence[str]) -> list[Problem]:
    """Return why no driver could use some of these `[NAME=]URL`."""
    schemes = (*WEB, *capabilities(likely_driver(urls)).schemes)
    texts = (url_problem(clean_url(split_node(url, 1)[1]), schemes) for url in urls)
    return [Problem("URL", None, text) for text in texts if text]


def _likely_value(option: Option, urls: Sequence[str]) -> str:
    url = split_node(urls[0], 1)[1] if urls else ""
    if option.is_host:
        return urlsplit(url).hostname or ""
    return option.from_url(url) if option.from_url else ""


def capabilities(driver: str) -> Capabilities:
    """Return the capabilities of the driver with this name.

    Raises ConfigError if it does not exist or cannot be loaded.
    """
    drivers = Drivers()
    try:
        return drivers[driver]
    except KeyError:
        problem = f"there is no driver `{driver}`; there are {', '.join(drivers)}"
        problem += driver_suggestion(driver, drivers)
    except ImportError as error:
        problem = f"the driver `{driver}` cannot be loaded: {error}"
    raise ConfigError([Problem("--driver", None, problem)])


# --- the configuration --------------------------------------------------------------------------------------

MORE_LOOKUPS = """
# One in so many heartbeats is looked up in the history.
audit_each = 3"""

# Tombi needs the empty line after the directive. A path into the package would fit only one machine.
HEAD = """\
#:schema ./{schema}

# Made by `canary init`. `canary config` checks this file. docs/reference/configuration.md lists every key.

fleet = "canary"

[heartbeat]
# A shorter period detects failures sooner, and makes more calls.
period = "{period_s}s"{audit}

[regions.{region}]
watches = ["{shard}"]

[shards.{shard}]
driver = {driver}
region = "{region}"
send_from = "all"\
"""

TAIL = f"""
# The live page, and metrics for Prometheus. Only this machine can open this address.
[metrics]
listen = "{PAGE_ADDRESS}"
port_fallback = true

"""


def configuration_text(chat: Chat, more: Sequence[str] = (), periods: Periods | None = None) -> str:
    """Return the text of a configuration file (TOML) for this chat service.

    `chat` must contain the URLs, the driver, and the settings that this driver requires. `more` are further
    lines of the shard's table, and `periods` replace the usual ones. Raises ConfigError if the driver does
    not exist, and click.UsageError if two chat servers have the same name.
    """
    driver = capabilities(chat.driver)
    nodes = dict(split_node(url, number)[:2] for number, url in enumerate(chat.urls, 1))
    if len(nodes) < len(chat.urls):
        raise click.UsageError("two nodes have the same name")
    single = len(chat.urls) == 1 and not split_node(chat.urls[0], 1)[2]
    senders = driver.default_canaries if single else len(nodes)
    period_s = round(periods.heartbeat_s) if periods else _period_s(driver, senders)
    audit = MORE_LOOKUPS if driver.initial_period_s > 1 else ""
    names = {"schema": SCHEMA_FILE.name, "region": REGION, "shard": SHARD, "driver": _quoted(chat.driver)}
    lines = [HEAD.format(period_s=period_s, audit=audit, **names)]
    if single:
        lines.append(f"url = {_quoted(chat.urls[0])}")
    drafted = _drafted_keys(chat, driver)
    of_shard = drafted.pop("", [])
    in_tables = [(key.name, key.value) for keys in drafted.values() for key in keys]
    settings = {name: value for name, value in chat.settings.items() if (name, value) not in in_tables}
    lines += _setting_lines(replace(chat, settings=settings), driver, of_shard)
    lines += [f"secret_env = {_quoted(chat.secret_env)}"] if chat.secret_env else []
    lines += [f"secret_file = {_quoted(chat.secret_file)}"] if chat.secret_file else []
    lines += more
    if not single:
        lines += [
            "",
            f"[shards.{SHARD}.nodes]",
            *(f"{_key(name)} = {_quoted(url)}" for name, url in nodes.items()),
        ]
    for table, keys in drafted.items():
        lines += ["", f"{'' if any(key.is_used for key in keys) else '# '}[shards.{SHARD}.{table}]"]
        lines += [line for key in keys for line in key_lines(key)]
    if periods and periods.probes_s:
        lines += ["", "[probes]", "# A shorter period finds a broken function sooner, and makes more calls."]
        lines.append(f'period = "{periods.probes_s:g}s"')
    return "\n".join(lines) + "\n" + _traces_text(chat.collector) + TAIL + _on_call_text(chat.on_call)


def _on_call_text(on_call: OnCall | None) -> str:
    if on_call is None:
        return '# [alerts.oncall]\n# kind = "slack"\n# url_env = "SLACK_URL"\n'
    text = f'[alerts.oncall]\nkind = "{on_call.kind}"\n{on_call.key} = {_quoted(on_call.secret_file)}\n'
    if on_call.signing_key:
        text += f"secret_file = {_quoted(on_call.signing_file)}\n"
    return text


def _traces_text(collector: str) -> str:
    if not collector:
        return ""
    view = Traces().view if is_loopback(urlsplit(collector).hostname or "") else ""
    keys = {"endpoint": collector, "protocol": protocol_at(collector), "view": view}
    lines = ["[traces]", *(f"{name} = {_quoted(value)}" for name, value in keys.items())]
    if not view:  # a collector's address does not show where its traces can be seen
        lines[-1] += '  # no links; write it like "https://jaeger.example.com/trace/{trace_id}"'
    return "\n".join(["", *lines, "short_names = true  # long node names fit Jaeger's rows", ""])


def function_lines(names: Sequence[str]) -> list[str]:
    """Return the lines of the key `functions` with these names."""
    return textwrap.wrap(f"functions = {toml_value(list(names))}", LINE_CHARS, subsequent_indent="    ")


def _drafted_keys(chat: Chat, driver: Capabilities) -> dict[str, list[DraftKey]]:
    """Return the keys of the chat's description by table.

    Those of the shard itself are under the empty name.
    """
    tables: dict[str, list[DraftKey]] = {}
    if driver.guide is not None:
        draft = chat.draft or _usual_draft(chat, driver.guide)
        for key in draft.keys:
            table, _, name = key.name.rpartition(".")
            tables.setdefault(table, []).append(replace(key, name=name))
    return tables


def key_lines(key: DraftKey) -> list[str]:
    comment = [f"# {key.means}"] if key.means else []
    lines = [f"{key.name} = {toml_value(key.value)}"]
    if isinstance(key.value, list) and len(lines[0]) > LINE_CHARS:
        lines = [f"{key.name} = [", *(f"    {toml_value(item)}," for item in key.value), "]"]
    return comment + [line if key.is_used else f"# {line}" for line in lines]


def toml_value(value: Any) -> str:
    """Return a value as one line of TOML, in which no text is taken for a variable."""
    if isinstance(value, dict):
        pairs = ", ".join(f"{_key(key)} = {toml_value(part)}" for key, part in value.items())
        return f"{{ {pairs} }}" if pairs else "{}"
    if isinstance(value, list):
        return f"[{', '.join(map(toml_value, value))}]"
    return _quoted(value) if isinstance(value, str) else json.dumps(value)


def _period_s(driver: Capabilities, senders: int) -> int:
    limits = driver.limits
    half = max(120 / limits.calls_per_user_per_min, 2 * senders / limits.live_per_client_per_s)
    return max(ceil(half), driver.initial_period_s)


def _setting_lines(chat: Chat, driver: Capabilities, drafted: Sequence[DraftKey]) -> list[str]:
    meanings = {option.name: option.means for option in driver.options}
    meanings |= {key.name: key.means for key in drafted}
    settings = dict(chat.settings)
    if (channel := driver.initial_channel) is not None:
        meanings["channel"] = channel.means
        settings.setdefault("channel", channel.name)
    lines = []
    for key, value in settings.items():
        if key in meanings:
            lines.append(f"# {meanings[key].partition('. ')[0].removesuffix('.')}.")
        lines.append(setting_line(key, value, driver))
    return lines + [line for key in drafted if key.name not in settings for line in key_lines(key)]


def setting_line(key: str, value: str, driver: Capabilities) -> str:
    """Return the line in a shard's table for `--set KEY=VALUE`. The options of a driver are always text."""
    is_option = any(option.name == key for option in driver.options)
    types = () if is_option else _shard_schema().get(key, {}).get("type", ())
    is_bare = any(name in types and re.fullmatch(pattern, value) for name, pattern in UNQUOTED.items())
    return f"{key} = {value if is_bare else _quoted(value)}"


@cache
def _shard_schema() -> Any:
    schema = json.loads(SCHEMA_FILE.read_text(encoding="utf-8"))
    return schema["properties"]["shards"]["additionalProperties"]["properties"]


def _key(name: str) -> str:
    return name if re.fullmatch(r"[\w-]+", name, re.ASCII) else _quoted(name)


def _quoted(text: str) -> str:
    # JSON's form is valid in TOML, except for DEL. A configuration replaces `${NAME}` by an environment
    # variable.
    return json.dumps(text.replace("${", "$${"), ensure_ascii=False).replace("\x7f", "\\u007f")


def split_node(text: str, number: int) -> tuple[str, str, bool]:
    """Split an argument `NAME=URL` into the name and the URL.

    Returns the name, the URL, and whether the argument contains a name. If it does not, the name is made from
    `number`, such as `node-3`.
    """
    name, equals, url = text.partition("=")
    return (name, url, True) if equals and "/" not in name else (f"node-{number}", text, False)


def parse_chat(chat: Chat, text: str, folder: Path) -> Config:
    """Parse the file `text`, which `configuration_text` has made for `chat`, and return a `Config`.

    Paths in the text are relative to `folder`. Raises ConfigError if a value is not valid. Its message names
    the command-line option with which the user gave this value, such as `--driver`.
    """

    read_file = file_reader(folder)

    def read(path: str) -> str:
        typed = chat.typed_secrets.get(path)
        return read_file(path) if typed is None else typed.reveal()

    with errors_name_options(SHARD):
        return parse(text, os.environ, read, Drivers(), folder=str(folder))


@contextmanager
def errors_name_options(shard: str) -> Iterator[None]:
    """Make a ConfigError of the block name command-line options instead of the keys of `shard`.

    For example, `shards.chat.driver` becomes `--driver`.
    """
    try:
        yield
    except ConfigError as error:
        raise ConfigError([_reworded(problem, shard) for problem in error.problems]) from None


def _reworded(problem: Problem, shard: str) -> Problem:
    key = problem.path.removeprefix(f"shards.{shard}.")
    if key.startswith("secret"):
        option = "--secret-file" if key == "secret_file" else "--secret-env"
        return Problem(option, None, problem.text.replace("`secret_", "`--secret-"))
    if key.startswith("nodes."):
        return Problem(key.removeprefix("nodes."), None, problem.text)
    if key == "functions":
        return Problem("", None, problem.text)
    if key in ("url", "nodes"):
        return Problem("URL", None, problem.text)
    if key == "driver" or (key == "api_key" and shard == SHARD):
        return Problem(f"--{key.replace('_', '-')}", None, problem.text)
    return Problem(key if "." in key else f"--set {key}", None, problem.text)
