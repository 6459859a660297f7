"""Implements `canary check`: send a few heartbeats on every route, then print the result."""

import logging
import os
import shlex
import sys
from collections.abc import AsyncIterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random

import click
import msgspec
from click.core import ParameterSource

from canary.api.spot_check import beats_for, plan_check
from canary.cli.actions.check_run import CommandCheck
from canary.cli.actions.check_watch import watch_checks
from canary.cli.actions.description_trial import FRAMES, detailed_errors, try_descriptions
from canary.cli.actions.journal_file import journal_at
from canary.cli.chat import chat_from_options, configuration_text, function_lines, parse_chat
from canary.cli.console import exit_on_error, output_console, print_json, run_main, say
from canary.cli.default_files import DEFAULT_JOURNAL
from canary.cli.result_files import write_report
from canary.drivers.logins.memory import logging_refusals
from canary.events import Event
from canary.journal.database import JournalError, JournalUnwritable
from canary.journal.resuming.fleet import allow_logins
from canary.judge.spotcheck import Health
from canary.judge.spotcheck.latency import LatencyLimit
from canary.loading.config_file import load_config
from canary.outputs.console.redrawing import show_live
from canary.outputs.console.spotcheck import SpotCheckView
from canary.outputs.console.summary import Summary, diagnosis_text, junit, render_summary
from canary.outputs.console.terminal import TextConsole
from canary.plan import Plan, make_plan, spot_check

INTERRUPTED_CODE = 130
"""Exit code after Ctrl-C or SIGTERM: 128 and the number of the signal of Ctrl-C, as a shell reports it."""


def check(
    regions: tuple[str, ...],
    shards: tuple[str, ...],
    driver: str | None,
    api_key: str | None,
    secret_env: str | None,
    secret_file: str | None,
    settings: tuple[str, ...],
    journal: Path | None,
    junit_path: Path | None,
    quiet: bool,
    config_path: str,
    as_json: bool,
    heartbeats: int | None = None,
    max_p50: float | None = None,
    max_p95: float | None = None,
    max_p99: float | None = None,
    watch: bool = False,
    region_options: tuple[str, ...] = (),
    frames: bool = False,
    only: tuple[str, ...] = (),
    trial: bool = False,
) -> None:
    """Run `canary check`. The arguments are its options."""
    of_single_check = {"--quiet": quiet, "--journal": journal, "--junit": junit_path}
    _require_compatible(of_single_check, as_json, watch, frames, trial)
    regions = tuple(dict.fromkeys(regions + region_options)) if region_options else regions
    limits = _latency_limits({50: max_p50, 95: max_p95, 99: max_p99})
    chat_options = (driver, api_key, secret_env, secret_file, settings)
    if any("://" in word for word in regions):
        _require_urls(regions, shards)
        plan, again = _plan_without_file(regions, *chat_options, only)
    elif any(chat_options):
        raise click.UsageError(
            "--driver, --api-key, --secret-env, --secret-file and --set need the URL of a chat"
        )
    else:
        with exit_on_error(config_path):
            plan = plan_check(load_config(config_path), regions, shards, only)
        again = _repeat_command(regions, shards, config_path)
    again += "".join(f" --max-p{limit.percentile} {limit.limit_s * 1000:.10g}ms" for limit in limits)
    again += f" --heartbeats {heartbeats}" if heartbeats else ""
    again += f" --only {','.join(only)}" if only else ""
    command_check = CommandCheck(
        plan, again, heartbeats or beats_for(plan, limits), limits, tries_further=not (quiet or watch)
    )
    click.get_current_context().with_resource(detailed_errors())
    click.get_current_context().with_resource(logging_refusals())
    if frames:
        click.get_current_context().with_resource(_printing_frames(plan))
    if trial:
        with exit_on_error(config_path):
            sys.exit(0 if try_descriptions(plan, Path(config_path), regions) else 1)
    if watch:
        health = run_main(partial(watch_checks, command_check, as_json))
        sys.exit(INTERRUPTED_CODE if health is None else health.value)
    summary = _check_once(command_check, journal, junit_path, quiet, as_json)
    if not summary.interrupted:
        _allow_agents_logins(plan)
    sys.exit(INTERRUPTED_CODE if summary.interrupted else summary.health.value)


def _allow_agents_logins(plan: Plan) -> None:
    """Record in the agent's journal that the chat has not refused the passwords of a check."""
    path = Path(os.environ.get("CANARY_JOURNAL") or DEFAULT_JOURNAL)
    try:
        allow_logins(path, [load.shard for load in plan.loads])
    except (JournalError, JournalUnwritable) as error:
        say(f"canary: the agent will not try its refused password again: {error}")


def _require_compatible(
    of_single_check: Mapping[str, object], as_json: bool, watch: bool, frames: bool, trial: bool
) -> None:
    """Raise click.UsageError if two options exclude each other.

    `of_single_check` has the values of options by name.
    """
    given = [option for option, value in of_single_check.items() if value]
    if "--quiet" in given and as_json:
        raise click.UsageError("use --quiet or --json, not both")
    if watch and (given or frames):
        raise click.UsageError(
            f"{given[0] if given else '--frames'} applies to a single check, not to --watch"
        )
    if trial and (given or as_json or watch):
        raise click.UsageError(
            "--trial runs no check; remove --quiet, --journal, --junit, --json and --watch"
        )


class _ErrorsHandler(logging.Handler):
    """Writes to the present `sys.stderr`, which `background_output` replaces during the check."""

    def emit(self, record: logging.LogRecord) -> None:
        sys.stderr.write(f"{self.format(record)}\n")


@contextmanager
def _printing_frames(plan: Plan) -> Iterator[None]:
    """Print the log of frames to standard error during a `with` block.

    Raises click.UsageError if no driver writes it.
    """
    if not any(shard.driver.logs_frames for shard in plan.config.shards):
        raise click.UsageError("--frames applies only to a chat that the configuration describes")
    handler = _ErrorsHandler()
    FRAMES.addHandler(handler)
    FRAMES.setLevel(logging.DEBUG)
    try:
        yield
    finally:
        FRAMES.setLevel(logging.NOTSET)
        FRAMES.removeHandler(handler)


def _check_once(
    check: CommandCheck, journal: Path | None, junit_path: Path | None, quiet: bool, as_json: bool
) -> Summary:
    """Run the spot check once, print its summary, and return it.

    Without `journal`, a temporary one is used. `quiet` prints no progress, and no summary if the chat is
    healthy.
    """

    async def show(channel: AsyncIterable[Event]) -> None:
        # Removes the progress at the end, so that only the result stays.
        view = SpotCheckView(check.plan.canaries, check.plan.routes, check.beats)
        await show_live(channel, view.observe, view.render, TextConsole(stderr=True), transient=True)

    is_shown = sys.stderr.isatty() and not (quiet or as_json or FRAMES.handlers)
    with exit_on_error(), journal_at(journal, "check") as file:
        summary, took_s = run_main(partial(check.run, file, [show] if is_shown else []))
    if junit_path is not None:
        write_report(junit_path, junit(summary, took_s))
    if as_json:
        print_json(msgspec.to_builtins(summary) | {"health": summary.health.name.lower(), "took_s": took_s})
    elif not quiet:
        output_console().print(render_summary(summary), soft_wrap=True)
    elif summary.health is not Health.HEALTHY:
        print(diagnosis_text(summary))
    return summary


def _latency_limits(seconds: dict[int, float | None]) -> tuple[LatencyLimit, ...]:
    """Convert the values of `--max-p50`, `--max-p95` and `--max-p99`, by percentile, to latency limits.

    None means that the option is not given. Raises click.UsageError if a value is not more than zero.
    """
    for percentile, limit_s in seconds.items():
        if limit_s is not None and limit_s <= 0:
            raise click.UsageError(f"--max-p{percentile} must be more than zero, such as 300ms")
    return tuple(LatencyLimit(percentile, limit_s) for percentile, limit_s in seconds.items() if limit_s)


def _require_urls(words: Sequence[str], shards: Sequence[str]) -> None:
    """Raise click.UsageError unless all `words` are URLs, and neither `--config` nor `--shard` is given."""
    context = click.get_current_context()
    if any("://" not in word for word in words):
        raise click.UsageError("give either regions of the configuration, or URLs")
    if shards or context.get_parameter_source("config_path") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--config and --shard cannot be combined with a URL")


def _plan_without_file(
    urls: Sequence[str],
    driver: str | None,
    api_key: str | None,
    secret_env: str | None,
    secret_file: str | None,
    settings: Sequence[str],
    only: tuple[str, ...],
) -> tuple[Plan, str]:
    """Return the plan for a check of the chat at `urls`, and the command line that repeats this check.

    It probes the functions in `only`. If an option is not valid, print an error and exit.
    """
    with exit_on_error():
        chat = chat_from_options(urls, driver, api_key, secret_env, secret_file, settings)
        config = parse_chat(chat, configuration_text(chat, function_lines(only)), Path())
        plan = make_plan(spot_check(config, only=only), Random())
    words = ["canary", "check", *urls, "--driver", chat.driver]
    words += [word for key, value in chat.settings.items() for word in ("--set", f"{key}={value}")]
    words += ["--secret-env", chat.secret_env] if chat.secret_env else []
    words += ["--secret-file", chat.secret_file] if chat.secret_file and chat.secret is None else []
    return plan, shlex.join(words)


def _repeat_command(regions: Sequence[str], shards: Sequence[str], config_path: str) -> str:
    """Return the `canary check` command line with these arguments.

    An example is `canary check singapore --shard us-east`.
    """
    words = ["canary", "check", *regions, *(word for shard in shards for word in ("--shard", shard))]
    return shlex.join(words + (["--config", config_path] if config_path != "regions.toml" else []))
