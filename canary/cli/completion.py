"""`canary completion`: completion of commands, options, and names from the configuration and the journal.

A configuration or journal that cannot be read completes to nothing and causes no error, because the shell
would print that error into the user's command line.
"""

from pathlib import Path
from typing import TYPE_CHECKING

import click
from click.shell_completion import CompletionItem, get_completion_class

if TYPE_CHECKING:
    from canary.events import Incident

# The shell waits for this module at each TAB, so the functions import what only they need.


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print the completion script for a shell.

    With the completion script installed, the TAB key completes canary's commands, options, regions, shards,
    scenarios, incidents and heartbeats.

    \b
    mkdir -p ~/.local/share/bash-completion/completions && canary completion bash > ~/.local/share/bash-completion/completions/canary
    mkdir -p ~/.zfunc && canary completion zsh > ~/.zfunc/_canary   # with fpath+=~/.zfunc before compinit in ~/.zshrc
    mkdir -p ~/.config/fish/completions && canary completion fish > ~/.config/fish/completions/canary.fish

    Bash finds the installed completion script only with the package bash-completion. Without that package,
    add this line to ~/.bashrc: eval "$(canary completion bash)"

    Exit codes: 0 printed, 2 unknown shell.
    """  # noqa: E501 - commands to copy
    root = click.get_current_context().find_root()
    found = get_completion_class(shell)
    assert found is not None
    print(found(root.command, {}, "canary", "_CANARY_COMPLETE").source())


def region_names(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    """Return the configured regions whose names start with `incomplete`, for shell completion."""
    return _names(context, "regions", incomplete)


def shard_names(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    """Return the configured shards whose names start with `incomplete`, for shell completion."""
    return _names(context, "shards", incomplete)


def _names(context: click.Context, table: str, incomplete: str) -> list[str]:
    # The configuration is the file that the option --config names, or regions.toml.
    import tomllib

    from canary.loading.encoding import read_text

    path = Path(context.params.get("config_path") or "regions.toml")
    try:
        found = tomllib.loads(read_text(path)).get(table, {})
    except OSError, ValueError:
        return []
    return [name for name in found if name.startswith(incomplete)]


def incident_ids(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Return the ids of incidents that start with `incomplete`, newest first, for shell completion."""
    return [
        CompletionItem(incident.id, help=f"{incident.kind_name}, {', '.join(incident.shards)}")
        for incident in _incidents(context)
        if incident.id.startswith(incomplete)
    ]


def example_heartbeats(
    context: click.Context, parameter: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Return the ids of incidents' example heartbeats that start with `incomplete`, newest incident first.

    Trace ids are returned too, but only once `incomplete` has text, because they would double the list.
    """
    from canary.events import trace_id

    return [
        CompletionItem(name, help=f"{incident.kind_name}, {incident.id}")
        for incident in _incidents(context)
        for example in incident.examples
        for name in (example, trace_id(example))
        if name.startswith(incomplete) and (incomplete or name == example)
    ]


def _incidents(context: click.Context) -> list[Incident]:
    # The journals are the files that the option --journal names, or canary.sqlite. Newest first.
    from canary.journal import JournalError, follow

    found: list[Incident] = []
    for path in context.params.get("journals") or ["canary.sqlite"]:
        try:
            with follow(Path(path)) as follower:
                found += follower.incidents()
        except JournalError:
            continue
    return sorted(found, key=lambda incident: (incident.opened_wall, incident.id), reverse=True)
