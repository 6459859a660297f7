"""Options that several commands share."""

import time
from collections.abc import Callable
from pathlib import Path

import click

from canary.cli.completion import shard_names
from canary.cli.default_files import DEFAULT_CONFIG, DEFAULT_JOURNAL
from canary.cli.writing import OutputOption
from canary.functions import FUNCTIONS, TEXT
from canary.recipes import RECIPES

PACKAGE = Path(__file__).parent.parent
SHIPPED_FILES = PACKAGE if (PACKAGE / "scenarios").is_dir() else PACKAGE.parent
"""Folder with the shipped scenarios and the example configuration: the package in a wheel, the repository in
a clone.
"""

Command = Callable[..., None]


class _SinglePath(click.Path):
    """The type of a command-line option whose value is a path, and which may be given several times.

    If the value comes from an environment variable, the whole variable is one path. By default, click would
    split it.
    """

    envvar_list_splitter = "\0"  # no variable contains this character


config_option = click.option(
    "--config",
    "config_path",
    type=click.Path(),
    default=DEFAULT_CONFIG,
    envvar="CANARY_CONFIG",
    show_default=True,
    show_envvar=True,
    help="Configuration file.",
)
instance_option = click.option(
    "--instance",
    metavar="NAME",
    default="",
    envvar="CANARY_INSTANCE",
    show_envvar=True,
    help=(
        "Which agent this is, if a region has several: a name in `[regions.NAME] instances`. Default: "
        "the first agent."
    ),
)
shard_option = click.option(
    "--shard",
    "shards",
    multiple=True,
    shell_complete=shard_names,
    help="Use only this shard of the configuration; may be repeated.",
)


def parse_functions(_: click.Context, __: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Convert the values of a repeatable option, such as `("edit,search", "text")`, to names of functions.

    Raises click.BadParameter if one is not a function.
    """
    names = tuple(dict.fromkeys(name.strip() for value in values for name in value.split(",")))
    for name in names:
        if name not in (TEXT, *FUNCTIONS):
            raise click.BadParameter(
                f"there is no function `{name}`; there are {', '.join((TEXT, *FUNCTIONS))}"
            )
    return names


def function_names(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    """Complete the last name in a list of functions."""
    before, comma, last = incomplete.rpartition(",")
    return [f"{before}{comma}{name}" for name in (TEXT, *FUNCTIONS) if name.startswith(last)]


only_option = click.option(
    "--only",
    multiple=True,
    metavar="NAME,...",
    callback=parse_functions,
    shell_complete=function_names,
    help=(
        "Probe only these functions of the configuration, such as edit,search. Heartbeats are always sent; "
        "`text` selects nothing else."
    ),
)
journal_option = click.option(
    "--journal",
    type=click.Path(path_type=Path),
    default=DEFAULT_JOURNAL,
    envvar="CANARY_JOURNAL",
    show_default=True,
    show_envvar=True,
    help="Journal file, in which `canary run` stores heartbeats and incidents.",
)

journals_option = click.option(
    "--journal",
    "journals",
    type=_SinglePath(path_type=Path),
    default=(DEFAULT_JOURNAL,),
    multiple=True,
    envvar="CANARY_JOURNAL",
    show_default=True,
    show_envvar=True,
    help=(
        "Journal file, in which `canary run` stores heartbeats and incidents. "
        "Repeat it to read the journals of several agents as one."
    ),
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
junit_option = click.option(
    "--junit",
    "junit_path",
    cls=OutputOption,
    result_format="junit",
    help="Also write the result to this file as JUnit XML, for CI.",
)
secret_env_option = click.option(
    "--secret-env", metavar="NAME", help="Environment variable with the secret of the chat service."
)
secret_file_option = click.option(
    "--secret-file", type=click.Path(), help="File with the secret, instead of an environment variable."
)


def _driver_names(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    # Without `canary.drivers.plugins`, whose imports would delay the completion.
    from importlib.metadata import entry_points

    names = {*entry_points(group="canary.drivers").names, *RECIPES}
    return sorted(name for name in names if name.startswith(incomplete))


driver_option = click.option(
    "--driver",
    shell_complete=_driver_names,
    help="The chat at URL or its protocol, such as mattermost or matrix; a wrong name lists all. "
    "Default: the driver for the scheme of URL, and stream for http(s).",
)
settings_option = click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="KEY=VALUE",
    help="Option of the driver, such as domain=example.com; may be repeated.",
)


def chat_options(command: Command) -> Command:
    """Add the options that describe a chat service to a click command.

    They give driver, API key, secret and further settings.
    """
    api_key = click.option("--api-key", help="API key of the application in Stream Chat.")
    for option in (settings_option, secret_file_option, secret_env_option, api_key, driver_option):
        command = option(command)
    return command


def incident_id(argument: str | None, option: str | None) -> str | None:
    """Return the incident that the argument ID or the option --incident names.

    Raises click.UsageError if they differ.
    """
    if argument and option and argument != option:
        raise click.UsageError("give either the argument ID or --incident, not both")
    return argument or option


def parse_duration(_: click.Context, __: click.Parameter, value: str | None) -> float | None:
    """Convert the value of a command-line option to seconds: `"500ms"` to 0.5, `"10m"` to 600.

    None stays None. Raises click.BadParameter if the value is not a duration.
    """
    if value is None:  # as while the shell completes another option, which must not take long
        return None
    from canary.config.quantities import seconds

    try:
        return seconds(value)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def parse_moment(_: click.Context, __: click.Parameter, value: str | None) -> float | None:
    """Convert the value of a command-line option to Unix time: `"2026-12-24T02:00+01:00"` to 1798074000.

    None stays None. Raises click.BadParameter if `canary.config.times.moment` does not accept the value.
    """
    if value is None:
        return None
    from canary.config.times import moment

    try:
        return moment(value, time.time())
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def parse_share(context: click.Context, parameter: click.Parameter, value: str) -> float:
    """Convert the value of a command-line option to a number: both `"5%"` and `"0.05"` to 0.05.

    Raises click.BadParameter if the value is not between 0 and 100%, both excluded. The option needs a
    default value, because None is not accepted.
    """
    try:
        given = float(value.removesuffix("%")) / (100 if value.endswith("%") else 1)
    except ValueError:
        raise click.BadParameter(f'"{value}" is not a share; write it like "5%" or "0.05"') from None
    if not 0 < given < 1:
        raise click.BadParameter("it must lie between 0 and 100%")
    return given
