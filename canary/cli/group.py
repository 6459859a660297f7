"""A click group that imports a command only when it is used.

So `canary --help` and completion answer at once.
"""

import errno
import os
import sys
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from contextlib import contextmanager
from importlib import import_module

import click

LOST_OUTPUT = (errno.EPIPE, errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)
"""Errors of writing to standard output: the reader has ended, or the disk of the file is full."""


@contextmanager
def exit_if_output_is_lost() -> Iterator[None]:
    """Run the `with` block.

    If standard output does not accept what the block prints, exit with code 3, inconclusive. The reason is
    printed, unless the reader of a pipe has ended, such as `head`. An exit code that the block has chosen
    already is kept, because it is the result of a check.

    Otherwise Python and Click would exit with code 1, which means that the chat or a new build fails.
    """
    try:
        try:
            yield
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except OSError as error:
        if error.errno not in LOST_OUTPUT or error.filename is not None:
            raise
        if error.errno != errno.EPIPE:
            click.echo(f"canary: cannot write to standard output: {error.strerror}", err=True)
        # Python flushes it once more at the end.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if isinstance(error.__context__, SystemExit):
            raise error.__context__ from None
        sys.exit(3)


class LazyGroup(click.Group):
    """A click group that imports the module of a command only when the command is used.

    `places` maps each command's name to its code, as `module:attribute`, and its line of help. So listing the
    commands imports none. `tasks` has the headings of the help, each with its commands.
    """

    def __init__(
        self,
        places: Mapping[str, tuple[str, str]],
        *,
        tasks: Mapping[str, Sequence[str]] = {},
        **settings: object,
    ) -> None:
        super().__init__(**settings)  # type: ignore[arg-type]
        self._places, self._tasks = places, tasks
        self.commands = _Commands(places)

    def invoke(self, ctx: click.Context) -> object:
        """Run the command that the arguments name."""
        with exit_if_output_is_lost():
            return super().invoke(ctx)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by task, and last those that belong to none."""
        commands = {name: found for name in self.list_commands(ctx) if (found := self.get_command(ctx, name))}
        others = sorted(set(commands).difference(*self._tasks.values()))
        width = max(map(len, commands), default=0)
        for task, names in {**self._tasks, "Other commands": others}.items():
            if names:
                with formatter.section(task):
                    formatter.write_dl(
                        [(name.ljust(width), commands[name].get_short_help_str()) for name in names]
                    )

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command `cmd_name` with only its name and line of help, or None if it does not exist.

        This is enough to list the commands, and avoids the slow import of their modules.
        """
        if cmd_name not in self._places:
            return super().get_command(ctx, cmd_name)  # one that was added, or none
        return click.Command(cmd_name, short_help=self._places[cmd_name][1])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command whose name is the first item of `args`, and import its module.

        Returns the name of the command, the command, and the remaining arguments. Raises click.UsageError if
        the command does not exist.
        """
        name, found, rest = super().resolve_command(ctx, args)
        return name, self.commands[name] if name and found else found, rest


class _Commands(MutableMapping[str, click.Command]):
    """A mapping from names to commands. A command is imported when it is read for the first time."""

    def __init__(self, places: Mapping[str, tuple[str, str]]) -> None:
        self._places = dict(places)
        self._loaded: dict[str, click.Command] = {}

    def __getitem__(self, name: str) -> click.Command:
        if name not in self._loaded:
            module, _, attribute = self._places[name][0].partition(":")
            self._loaded[name] = getattr(import_module(module), attribute)
        return self._loaded[name]

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._places.setdefault(name, ("", command.get_short_help_str()))
        self._loaded[name] = command

    def __delitem__(self, name: str) -> None:
        del self._places[name]
        self._loaded.pop(name, None)

    def __iter__(self) -> Iterator[str]:
        return iter(self._places)

    def __len__(self) -> int:
        return len(self._places)
