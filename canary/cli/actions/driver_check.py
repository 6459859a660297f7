"""`canary driver-check`: tests a chat driver against a real server and reports which duties it keeps."""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import click
import msgspec
import trio
from rich.console import Console
from rich.table import Table
from rich.text import Text

from canary.cli.actions.function_trial import obstacle, probe_once
from canary.cli.chat import (
    NOT_SETTINGS,
    capabilities,
    errors_name_options,
    likely_driver,
    parse_settings,
    setting_line,
    split_node,
    toml_value,
)
from canary.cli.console import exit_on_error, output_console, print_json, run_main, say
from canary.cli.result_files import write_report
from canary.config import Config, ConfigError, Problem, Shard, parse
from canary.conformance import (
    CHECKS,
    PROBE_CHECKS,
    Check,
    ConformanceResult,
    Rig,
    Standing,
    duty_of,
    name_of,
    run_check,
    verify_reachable,
    without_secret,
)
from canary.drivers.network import Sockets
from canary.drivers.plugins import Drivers
from canary.functions import FUNCTIONS
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck.functions import CheckedFunction
from canary.loading.config_file import load_config
from canary.loading.encoding import file_reader
from canary.outputs.console.functions import function_text
from canary.outputs.console.terminal import WrappedText
from canary.outputs.junit import Case, CaseOutcome, junit_text
from canary.outputs.text import one_line
from canary.probe_plan import TEAM_MAX

COMMAND_LINE_SHARD = "here"
"""Name of the region and of the shard that the command line describes without a configuration file."""


def driver_check(
    urls: tuple[str, ...],
    driver: str | None,
    secret_env: str | None,
    secret_file: str | None,
    settings: tuple[str, ...],
    config_path: str | None,
    shard_name: str | None,
    only: tuple[str, ...],
    junit_path: Path | None,
    as_json: bool,
) -> None:
    """Run `canary driver-check`. The arguments are its options."""
    if bool(urls) == bool(config_path):
        raise click.UsageError("give either the URLs of the server, or --config")
    if config_path is not None:
        if secret_env or secret_file or settings:
            raise click.UsageError("--secret-env, --secret-file and --set cannot be combined with --config")
        config, shard = _shard_from_file(config_path, shard_name)
    else:
        if shard_name:
            raise click.UsageError("--shard needs --config")
        config, shard = _shard_from_options(
            urls,
            driver or likely_driver(urls),
            {"secret_env": secret_env, "secret_file": secret_file},
            settings,
        )
    if shard.driver.opens_pages:
        raise click.UsageError("these checks cannot intercept a browser's connections; use `canary check`")
    declared = [FUNCTION_CHECKS[name] for name in FUNCTIONS if name in shard.driver.functions]
    names = only or [*map(name_of, CHECKS + PROBE_CHECKS * bool(shard.driver.functions)), *declared]
    checks = [check for check in (*CHECKS, *PROBE_CHECKS) if name_of(check) in names]
    functions = [name for name, check in FUNCTION_CHECKS.items() if check in names]
    results = run_main(_DriverCheck(config, shard, checks, functions, quiet=as_json).check)
    if junit_path is not None:
        write_report(junit_path, _junit(results))
    if as_json:
        print_json([msgspec.to_builtins(result) | {"duty": DUTIES[result.check]} for result in results])
    else:
        console = output_console()
        console.print(_table(results))
        console.print(WrappedText(_summary_text(shard, results)), soft_wrap=True)
    sys.exit(any(result.standing is Standing.FAILED for result in results))


FUNCTION_CHECKS = {name: f"function-{name.replace('_', '-')}" for name in FUNCTIONS}
"""Function -> the name of its check."""

DUTIES = {name_of(check): duty_of(check) for check in (*CHECKS, *PROBE_CHECKS)} | {
    check: f"A probe of `{name}` shows that {FUNCTIONS[name].works}."
    for name, check in FUNCTION_CHECKS.items()
}
"""Check name -> the duty that it tests, as a sentence."""


# --- the shard ----------------------------------------------------------------------------------------------


def _shard_from_file(config_path: str, name: str | None) -> tuple[Config, Shard]:
    """Return a configuration and its shard `name`, or its only shard if `name` is None.

    Otherwise print an error and exit.
    """
    with exit_on_error(config_path):
        config = load_config(config_path)
        shards = {shard.name: shard for shard in config.shards}
        if name is None and len(shards) == 1:
            return config, config.shards[0]
        if name not in shards:
            what = f"there is no shard `{name}`" if name else "the configuration has several shards; name one"
            raise ConfigError([Problem("--shard", None, f"{what}; there are {', '.join(sorted(shards))}")])
        return config, shards[name]


def _shard_from_options(
    urls: Sequence[str], driver: str, secret: dict[str, str | None], settings: Sequence[str]
) -> tuple[Config, Shard]:
    # `urls` are the addresses of the chat server, and `settings` are further keys as KEY=VALUE. Error
    # messages name the options. The options are written as a configuration file and parsed as one, so that
    # the same rules apply.
    keys = {"driver": driver, **{key: value for key, value in secret.items() if value}}
    keys |= parse_settings(settings, (*NOT_SETTINGS, "channel"))
    nodes = [split_node(text, number) for number, text in enumerate(urls, 1)]
    lines = [
        f"[regions.{COMMAND_LINE_SHARD}]",
        f'watches = ["{COMMAND_LINE_SHARD}"]',
        f"[shards.{COMMAND_LINE_SHARD}]",
    ]
    with exit_on_error():
        chosen = capabilities(driver)
    lines += [setting_line(key, value, chosen) for key, value in keys.items()]
    lines += [
        f"[shards.{COMMAND_LINE_SHARD}.nodes]",
        *(f"{toml_value(name)} = {toml_value(url)}" for name, url, _ in nodes),
    ]
    with exit_on_error(), errors_name_options(COMMAND_LINE_SHARD):
        config = parse("\n".join(lines), os.environ, file_reader(Path()), Drivers())
    shard = config.shard(COMMAND_LINE_SHARD)
    named = {name for name, _, is_named in nodes if is_named}
    entries = tuple(replace(entry, node=entry.node if entry.name in named else "") for entry in shard.entries)
    return config, replace(shard, entries=entries)


# --- the run ------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _DriverCheck:
    config: Config
    shard: Shard
    checks: Sequence[Check]
    functions: Sequence[str]
    quiet: bool

    async def check(self) -> list[ConformanceResult]:
        rig = Rig(self.shard, Drivers().open, Sockets().for_shard(self.shard))
        await verify_reachable(rig)
        results = []
        with _progress(self.quiet) as show:
            for number, check in enumerate(self.checks, 1):
                show(f"{number} of {len(self.checks)}: {name_of(check)}")
                results.append(await run_check(check, rig))
            if self.functions:
                show("the functions")
                results += [without_secret(result, rig) for result in await self._check_functions()]
        return results

    async def _check_functions(self) -> list[ConformanceResult]:
        # They are probed together, so the first has the time of all.
        began_at = trio.current_time()
        found = {
            name: (Standing.UNSHOWN, why)
            for name in self.functions
            if (why := obstacle(self.config, self.shard, name))
        }
        if possible := [name for name in self.functions if name not in found]:
            team = replace(self.shard, entries=self.shard.entries[:TEAM_MAX])
            bugs: list[str] = []
            results = await probe_once(self.config, team, possible, "-trial", bugs.append)
            found |= {one.function: _standing(one, bugs) for one in results}
        took_s = round(trio.current_time() - began_at, 3)
        return [
            ConformanceResult(FUNCTION_CHECKS[name], *found[name], 0.0 if number else took_s)
            for number, name in enumerate(self.functions)
        ]


def _standing(one: CheckedFunction, bugs: Sequence[str]) -> tuple[Standing, str]:
    if one.state is FunctionState.OK:
        return Standing.PASSED, f"{one.worked} results were right and in time"
    if one.state is FunctionState.OFF:
        return Standing.UNSHOWN, one_line(f"switched off on this server: {one.remedy}")
    text = function_text(one).removeprefix(f"{one.shard}: ")
    if one.state is FunctionState.UNJUDGED and bugs:
        return Standing.FAILED, one_line(f"{text} {bugs[0]}")
    return Standing.FAILED if one.state is FunctionState.FAILED else Standing.UNSHOWN, text


@contextmanager
def _progress(quiet: bool) -> Iterator[Callable[[str], None]]:
    """Yield a function that shows a text as the current progress, on standard error.

    On a terminal, the text replaces the one before and disappears at the end. With `quiet`, nothing is shown.
    """
    if quiet:
        yield lambda _: None
    elif sys.stderr.isatty():
        with Console(stderr=True).status("") as status:
            yield status.update
    else:
        yield say


# --- the answer ---------------------------------------------------------------------------------------------

STYLES = {Standing.PASSED: "green", Standing.FAILED: "bold red", Standing.UNSHOWN: "dim"}


def _table(results: Sequence[ConformanceResult]) -> Table:
    table = Table(box=None)
    for column in ("check", "result", "observed"):
        table.add_column(column, overflow="fold")
    table.add_column("s", justify="right")
    for result in results:
        standing = Text(result.standing.value, STYLES[result.standing])
        table.add_row(result.check, standing, Text(result.seen), f"{result.took_s:.1f}")
    return table


def _summary_text(shard: Shard, results: Sequence[ConformanceResult]) -> str:
    """Return the number of checks that passed and failed, and a line for each failed one."""
    counts = {standing: sum(result.standing is standing for result in results) for standing in Standing}
    unshown = f", {counts[Standing.UNSHOWN]} cannot be tested here" if counts[Standing.UNSHOWN] else ""
    lines = [
        f"driver {shard.driver.name}: {counts[Standing.PASSED]} of {len(results)} checks passed, "
        f"{counts[Standing.FAILED]} failed{unshown}"
    ]
    failed = [result.check for result in results if result.standing is Standing.FAILED]
    return "\n".join(lines + [f"{check} failed. Required: {DUTIES[check]}" for check in failed])


OUTCOMES = {
    Standing.PASSED: None,
    Standing.FAILED: CaseOutcome.FAILURE,
    Standing.UNSHOWN: CaseOutcome.SKIPPED,
}


def _junit(results: Sequence[ConformanceResult]) -> str:
    cases = [
        Case("driver", result.check, OUTCOMES[result.standing], result.seen, text=DUTIES[result.check])
        for result in results
    ]
    return junit_text("canary driver-check", cases, sum(result.took_s for result in results))
