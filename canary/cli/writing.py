"""Declares commands that write a file, and the option that names it."""

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import click

if TYPE_CHECKING:
    from canary.cli.result_files import ResultFile


class OutputOption(click.Option):
    """An option of a `WritingCommand` that names a file which the command writes.

    With a `result_format`, it is a `ResultFile`, to which the command writes with `write_report`.
    """

    def __init__(
        self, names: Sequence[str], result_format: Literal["junit", "json"] | None = None, **settings: Any
    ) -> None:
        settings.setdefault("type", click.Path(path_type=Path))
        super().__init__(names, **settings)
        self.result_format = result_format


class WritingCommand(click.Command):
    """A command with one `OutputOption`.

    Before it begins, it exits with code 2 if that file, or its journal, would replace an input.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args.copy())
        except click.UsageError as error:
            # Also this error must replace the result of an earlier run.
            lenient = click.Context(self, resilient_parsing=True, ignore_unknown_options=True)
            super().parse_args(lenient, args)
            if result := self._checked_result_file(lenient.params):
                result.write_error(error.format_message())
            raise

    def invoke(self, ctx: click.Context) -> Any:
        from canary.cli import inputs  # here because completion and --help must be fast

        result = ctx.obj = self._checked_result_file(ctx.params)
        with result.of_this_run() if result else nullcontext():
            if ctx.params.get("journal") is not None:
                inputs.refuse_journal_over_input(ctx.params["journal"], ctx.params)
            return super().invoke(ctx)

    def _checked_result_file(self, options: Mapping[str, Any]) -> ResultFile | None:
        from canary.cli import inputs, result_files

        output = next(option for option in self.params if isinstance(option, OutputOption))
        if (path := options.get(str(output.name))) is None:
            return None
        inputs.refuse_overwriting(output.opts[-1], path, options)
        if output.result_format is None:
            return None
        return result_files.ResultFile(path, str(self.name), output.result_format)
