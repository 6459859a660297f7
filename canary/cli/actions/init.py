"""Implements `canary init`: connect to a chat service, then write a configuration for it."""

import os
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

import click
import trio

from canary.api.spot_check import SpotCheck
from canary.capabilities import Draft, DraftKey
from canary.cli.actions.description_trial import detailed_errors
from canary.cli.actions.function_trial import trial_suffix
from canary.cli.actions.further_keys import further_keys, untried_text
from canary.cli.actions.init_alerts import ask_for_destination
from canary.cli.actions.init_budget import fitted_text
from canary.cli.actions.init_functions import Choice, try_functions, untried
from canary.cli.actions.init_nodes import node_lines
from canary.cli.actions.init_traces import ask_for_collector, require_collector
from canary.cli.chat import (
    PAGE_ADDRESS,
    Chat,
    ask,
    capabilities,
    chat_from_options,
    configuration_text,
    function_lines,
    key_lines,
    parse_chat,
    split_node,
)
from canary.cli.console import exit_on_error, exit_with, fitted, say
from canary.cli.preflight import try_shard
from canary.config import Config, Shard
from canary.config.table import is_url
from canary.drivers import DriverError
from canary.drivers.drafts import UnfinishedDraft
from canary.drivers.network import Network, Sockets
from canary.drivers.node_names import observing_answers
from canary.drivers.plugins import Drivers
from canary.events import UNKNOWN, Attached, Canary, Event
from canary.judge.spotcheck import Health
from canary.loading.config_file import SCHEMA_FILE
from canary.outputs.console.summary import diagnosis_text
from canary.plan import Plan, make_plan, spot_check

CONNECT_S = 60.0
"""Time limit for the test connection. A driver gives up an address after 30 s."""


def init(
    urls: tuple[str, ...],
    driver: str | None,
    api_key: str | None,
    secret_env: str | None,
    secret_file: str | None,
    settings: tuple[str, ...],
    offline: bool,
    config_path: str,
    functions: tuple[str, ...] = (),
    calls: int | None = None,
    otlp: str | None = None,
) -> None:
    """Run `canary init`. The arguments are its options."""
    path = Path(config_path)
    own_secret = path.with_suffix(".secret")
    _require_new(path)
    if otlp:
        require_collector(otlp, offline)
    recognise = partial(_recognised, offline=offline)
    with exit_on_error():
        chat = chat_from_options(
            urls, driver, api_key, secret_env, secret_file, settings, own_secret.name, recognise
        )
        if not chat.urls:
            raise click.UsageError("give the URL of the chat")
    if chat.secret is None and chat.secret_file:
        chat = replace(chat, secret_file=_seen_from(path.parent, chat.secret_file))
    while True:
        example = chat.draft
        try:
            if chat.draft and not offline:
                chat, failure = _completed(chat, path.parent)
                if failure is not None:
                    with exit_on_error():
                        raise failure
            with observing_answers() as answers:
                chat, config, nodes = _tried(chat, path.parent, offline, functions)
            break
        except SystemExit as end:
            if end.code != 130 and _keeps_unfinished(chat, has_findings=chat.draft != example):
                text = configuration_text(replace(chat, collector=otlp or ""), function_lines(functions))
                _write_files(chat, text, path)
                click.echo(_next_steps(chat, config_path, is_unfinished=True))
                if sys.stdin.isatty():
                    return
                raise
            if end.code == 130 or not sys.stdin.isatty() or not click.confirm("Try again?", True, err=True):
                say("canary: no configuration was written")
                raise
            chat = ask(chat, own_secret.name, again=True, recognise=recognise)
    if chat.draft and not offline:  # it works, so the keys that it does not use need no editing
        chat = replace(chat, draft=replace(chat.draft, keys=[key for key in chat.draft.keys if key.is_used]))
    choice = _chosen(config, path, functions, may_try=not offline and not _is_template(chat))
    lines = [*_heartbeat_lines(config.shards[0]), *choice.lines()]
    lines += _browser_lines(chat, path.parent, offline)
    nodes |= chat.draft.nodes if chat.draft else set()
    lines += node_lines(config.shards[0], answers, offline, nodes - {UNKNOWN})
    chat = replace(chat, collector=otlp or ask_for_collector(offline))
    chat = ask_for_destination(chat, path)
    text = fitted_text(chat, lines, path.parent, calls)
    _write_files(chat, text, path)
    click.echo(_next_steps(chat, config_path))


def _keeps_unfinished(chat: Chat, has_findings: bool) -> bool:
    """Return whether to write a description that has failed. On a terminal, the operator decides."""
    if chat.draft and sys.stdin.isatty():
        return click.confirm("Write it anyway, to edit it?", True, err=True)
    return has_findings


def _write_files(chat: Chat, text: str, path: Path) -> None:
    """Write the schema, the typed secrets and the configuration, or none of them."""
    with ExitStack() as undo:
        schema = path.with_name(SCHEMA_FILE.name)
        if not os.path.lexists(schema):  # the configurations in a folder share it
            _write_new(schema, SCHEMA_FILE.read_text(encoding="utf-8"), 0o666)
            undo.callback(schema.unlink)
        for name, secret in chat.typed_secrets.items():
            _write_new(path.with_name(name), secret.reveal() + "\n", 0o600)
            undo.callback(path.with_name(name).unlink)
        _write_new(path, text, 0o666)
        undo.pop_all()


def _recognised(chat: Chat, offline: bool) -> Chat:
    """Add the driver and the settings that the greeting of the chat's first address shows.

    Raises DriverError. Only drivers with a `Guide` are tried, and none if the settings, such as an API key,
    are those of another driver.
    """
    url, drivers = split_node(chat.urls[0], 1)[1].rstrip("/"), Drivers()
    if offline or not is_url(url) or (chat.settings and not chat.driver):
        return chat
    for name in [chat.driver] if chat.driver else drivers:
        # The test connection reports an address that does not answer, but a template is written without one.
        with suppress(
            KeyError, ImportError, *(() if chat.driver and not sys.stdin.isatty() else (DriverError,))
        ):
            guide = drivers[name].guide
            if guide is not None and (found := trio.run(guide.recognise, url, Sockets())):
                say(f"{url} greets like {', '.join(found.values())}.")
                return replace(chat, driver=name, settings={**found, **chat.settings})
    return chat


def _tried(
    chat: Chat, folder: Path, offline: bool, functions: Sequence[str]
) -> tuple[Chat, Config, set[str]]:
    """Return `chat` with the driver's default settings, its configuration, and the nodes that were reached.

    The configuration has these functions, and its paths are relative to `folder`. Unless `offline`, the
    connection is tried; if that fails, print the reason and exit.
    """
    nodes = set[str]()
    with exit_on_error():
        initial = {
            option.name: option.initial for option in capabilities(chat.driver).options if option.initial
        }
        chat = replace(chat, settings={**initial, **chat.settings})
        config = parse_chat(chat, configuration_text(chat, function_lines(functions)), folder)
        if not offline and not _is_template(chat):
            if chat.draft is None:
                say(f"Connecting to {', '.join(config.shards[0].urls)} ...")
                nodes = trio.run(connect, config, Sockets())
            else:
                nodes = _require_healthy(_check_plan(chat, folder))
    return chat, config, nodes


def _chosen(config: Config, path: Path, given: Sequence[str], may_try: bool) -> Choice:
    """Return the functions to list, and print why the others are left out.

    Without `given` ones, they are tried if `may_try`.
    """
    if given or not may_try or not config.shards[0].driver.functions:
        return untried(config, given)
    say("Trying the functions of the chat ...")
    with exit_on_error():
        choice = trio.run(try_functions, config, trial_suffix(path))
    lines = [
        f"These work: {', '.join(choice.listed)}." if choice.listed else "No function besides text is listed."
    ]
    lines += ["Left out:", *(f"  {reason}" for reason in choice.reasons())] if choice.left_out else []
    say("\n".join(lines))
    return choice


def _heartbeat_lines(shard: Shard) -> Iterator[str]:
    """Yield the lines of the keys `users` and `channels`, if the driver allows them."""
    driver = shard.driver
    if driver.initial_users > len(shard.entries):  # each entry has a canary with an account of its own
        yield "# A fault may affect only some users or channels."
        yield f"users = {driver.initial_users}"
    if driver.initial_channels > 2:
        yield f"channels = {driver.initial_channels}"
    if driver.clean_up and not driver.removes_heartbeats:
        say(f"Canary's messages stay in the chat. To have the old ones deleted: {driver.clean_up}.")


def _browser_lines(chat: Chat, folder: Path, offline: bool) -> list[str]:
    """Return the lines of the keys with which a built-in driver connects as a browser does."""
    if offline or not capabilities(chat.driver).browser_keys:
        return []
    return [
        line for key in _further_keys(_check_plan(chat, folder)) if key.is_used for line in key_lines(key)
    ]


def _is_template(chat: Chat) -> bool:
    """Return True if the chat needs a description, and the operator could not be asked for it."""
    return chat.draft is None and capabilities(chat.driver).guide is not None


def _check_plan(chat: Chat, folder: Path) -> Plan:
    """Return the plan of a trial. One node is enough for it, because the question about nodes comes later."""
    config = parse_chat(chat, configuration_text(chat), folder)
    shards = tuple(shard if shard.entries[0].node else replace(shard, min_nodes=1) for shard in config.shards)
    return make_plan(spot_check(replace(config, shards=shards)), Random())


def _completed(chat: Chat, folder: Path) -> tuple[Chat, UnfinishedDraft | None]:
    """Return the chat with the description that the driver's trial has completed, and print the findings.

    A trial that fails after it has found keys is returned too. After any other error, print it and exit.
    """

    def read(draft: Draft) -> tuple[Shard, Sequence[Canary]]:
        config = parse_chat(chat, configuration_text(replace(chat, draft=draft)), folder)
        plan = make_plan(spot_check(config), Random())
        return plan.config.shards[0], plan.canaries

    guide = capabilities(chat.driver).guide
    if not (chat.draft and guide and guide.complete):
        return chat, None
    with exit_on_error(), detailed_errors():
        shard, _ = read(chat.draft)
        say(f"Connecting to {', '.join(shard.urls)} ...")
        try:
            draft = trio.run(
                guide.complete, chat.draft, read, Sockets(shard=shard), lambda text: say(f"  {text}")
            )
        except UnfinishedDraft as failure:
            return replace(chat, draft=failure.draft), failure
    further = _further_keys(_check_plan(replace(chat, draft=draft), folder))
    return replace(chat, draft=replace(draft, keys=[*draft.keys, *further])), None


def _further_keys(plan: Plan) -> Sequence[DraftKey]:
    """Return the keys that test more, and print what their trial has found."""
    with exit_on_error():
        try:
            keys = trio.run(further_keys, plan, plan.config.shards[0])
        except DriverError as error:
            say(untried_text(plan.config.shards[0], error))
            return ()
    for key in keys:
        say(f"{key.means} `{key.name}` is {'set' if key.is_used else 'not set'}.")
    return keys


def _require_healthy(plan: Plan) -> set[str]:
    """Run a spot check, print its diagnosis, and return the nodes of its sessions. Exit unless healthy."""
    say("Login and subscription work. Sending heartbeats ...")
    check, events = SpotCheck(plan, "canary check"), list[Event]()
    with detailed_errors():
        summary = check.summary(events, trio.run(check.send, events, None, say), None)
    say(diagnosis_text(summary))
    if summary.health is not Health.HEALTHY:
        sys.exit(2)
    return {event.node for event in events if isinstance(event, Attached)}


async def connect(config: Config, network: Network) -> set[str]:
    """Create the users and channels of `canary check`, and open and close a session at each address.

    Returns the nodes of these sessions. Raises DriverError if the chat refuses or does not answer, and
    ConfigError if the configuration would exceed one of its limits.
    """
    plan, nodes = make_plan(spot_check(config), Random()), set[str]()
    failed = await try_shard(plan, plan.config.shards[0].name, network, CONNECT_S, nodes.add)
    if failed:
        raise next(iter(failed.values()))
    return nodes


# --- files --------------------------------------------------------------------------------------------------


def _require_new(path: Path) -> None:
    # Before the questions, so that no answer is lost.
    if path.exists():
        exit_with(f"{path} exists already and is not changed; name a new file with --config, or delete it")
    folder = path.parent
    if not folder.is_dir() or not os.access(folder, os.W_OK):
        reason = "no write permission" if folder.is_dir() else "no such directory"
        exit_with(f"cannot write {path}: {reason}; name another place with --config")


def _write_new(path: Path, text: str, mode: int) -> None:
    """Write `text` to a new file with the permissions `mode`.

    If that fails or the file exists, print why and exit.
    """
    try:
        data = text.encode()
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    except (OSError, UnicodeEncodeError) as error:
        exit_with(f"cannot write {path}: {getattr(error, 'strerror', None) or error}")
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
    except OSError as error:
        path.unlink()  # half a configuration is worse than none
        exit_with(f"cannot write {path}: {error.strerror}")


def _seen_from(folder: Path, path: str) -> str:
    return path if folder.resolve() == Path.cwd() else str(Path(path).absolute())


def _next_steps(chat: Chat, config_path: str, is_unfinished: bool = False) -> str:
    lines = [f"{config_path} is written."]
    if _is_template(chat):
        lines.append(
            "It is a template that was not tried. Replace its paths and names by those of your chat."
        )
    if is_unfinished:
        lines.append(
            f"It does not work yet. docs/reference/{chat.driver}.md has the keys "
            "that the questions do not cover."
        )
    for name in chat.typed_secrets:
        file = Path(config_path).with_name(name)
        lines.append(f"A secret is in {file}, which only you can read. Keep it out of version control.")
    if chat.on_call and chat.on_call.signing_key:
        lines.append(f"Your webhook can verify each alert with the key in {chat.on_call.signing_file}.")
    lines.append(f"An editor can check the keys with {SCHEMA_FILE.name}, which is in the same folder.")
    if chat.secret_env:
        lines.append(f"Set {chat.secret_env} wherever canary runs.")
    more = "" if config_path == "regions.toml" else f" --config {shlex.quote(config_path)}"
    steps: Sequence[tuple[str, str]] = (
        (f"canary check{more}", "send a few heartbeats, and get a diagnosis"),
        (f"canary run{more}", f"monitor, with a live page at http://{PAGE_ADDRESS}/"),
    )
    if chat.on_call:
        steps = [(f"canary alerts --test{more}", f"send a test alert to {chat.on_call.kind}"), *steps]
    if is_unfinished or _is_template(chat):
        steps = [
            (f"canary check --trial{more}", "after each edit: get the chat's answer, or the lines to add"),
            *steps,
        ]
    width = max(len(command) for command, _ in steps)
    lines += ["Next:", *(f"  {command:<{width}}  {what}" for command, what in steps)]
    if not chat.on_call:
        lines.append(f"No alert destination is set yet: fill in [alerts.oncall] at the end of {config_path}.")
    return fitted("\n".join(lines), sys.stdout)
