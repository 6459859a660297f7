"""A console that shows text from outside as text, and tables and texts that fit a narrow terminal.

Error messages and the names of nodes come from the chat servers, so they may contain Rich markup or escape
sequences.
"""

import re
import textwrap
from collections.abc import Iterable, Sequence
from typing import IO

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderableType
from rich.padding import Padding
from rich.segment import Segment
from rich.table import Column, Table
from rich.text import Text


class TextConsole(Console):
    """A Rich console that prints text as it is, but without control characters, also in tables and `Text`.

    It interprets neither markup (`[red]`) nor emoji codes (`:bird:`): use `Text` and styles instead. Colours
    and cursor movements of Rich itself are kept.
    """

    def __init__(
        self,
        *,
        file: IO[str] | None = None,
        stderr: bool = False,
        width: int | None = None,
        height: int | None = None,
        color_system: str | None = "auto",
    ) -> None:
        super().__init__(
            file=file,
            stderr=stderr,
            width=width,
            height=height,
            color_system=color_system,  # type: ignore[arg-type]  # Rich lists the names, mypy sees a str
            markup=False,
            emoji=False,
            highlight=False,
        )

    def on_broken_pipe(self) -> None:
        raise  # Rich would exit with code 1, which means that the chat fails

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        for segment in super().render(renderable, options):
            is_harmless = segment.control or segment.text.isprintable()
            yield segment if is_harmless else segment._replace(text=_visible(segment.text))


def _visible(text: str) -> str:
    # Control characters are replaced by spaces of the same width. Most have the width 0, and are removed.
    # Rich has measured the columns of a table already, so the width must not change.
    return "".join(
        letter if letter.isprintable() or letter == "\n" else " " * cell_len(letter) for letter in text
    )


COMMAND = re.compile(r"`[^`]*`|(?<=: )canary .*")
"""A command inside a line: in backquotes, or at the end after a colon."""


class WrappedText:
    """Lines of text that are wrapped between words. Commands and URLs stay whole, so that they can be copied.

    Print it with Rich's option `soft_wrap`, or the console cuts off what is longer than a line.
    """

    def __init__(self, text: str, style: str = "") -> None:
        self.text, self.style = text, style

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterable[RenderableType]:
        yield Text(wrap(self.text, options.max_width), self.style)


def wrap(text: str, width: int) -> str:
    """Return the text with line breaks between words, as `WrappedText` prints it in `width` columns."""
    return "\n".join(_wrapped(line, width) for line in text.split("\n"))


def hanging_indent(line: str) -> str:
    """Return the indent for the rest of a line. A row such as `  send   ok` continues below its value."""
    if row := re.match(r" +\w{1,16}  +", line):
        return " " * row.end()
    indent = len(line) - len(line.lstrip())
    return " " * (indent + 2) if indent else ""


def _wrapped(line: str, width: int) -> str:
    # `textwrap` breaks no line at a no-break space.
    if cell_len(line) <= width:
        return line
    words = line.lstrip()
    indent = line[: len(line) - len(words)]
    unbreakable = COMMAND.sub(lambda command: command[0].replace(" ", "\xa0"), words)
    lines = textwrap.wrap(
        unbreakable,
        width,
        initial_indent=indent,
        subsequent_indent=hanging_indent(line),
        break_long_words=False,
        break_on_hyphens=False,
    )
    return "\n".join(lines).replace("\xa0", " ")


def aligned(rows: Sequence[Sequence[Text]], gap: int = 2) -> list[Text]:
    """Return a line for each row, with the cells of a column below each other."""
    widths = [max(cell.cell_len for cell in column) + gap for column in zip(*rows, strict=True)]
    lines = []
    for row in rows:
        line = Text()
        for cell, width in zip(row, widths, strict=True):
            line.append_text(cell)
            line.append(" " * (width - cell.cell_len))
        line.rstrip()
        lines.append(line)
    return lines


class FittedTable:
    """A table that is printed as a list if the terminal is too narrow for it.

    Rich would cut off values or wrap inside words. Each value in the list has the heading of
    its column.
    """

    def __init__(self, table: Table) -> None:
        self.table = table

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterable[RenderableType]:
        columns = self.table.columns
        gaps = 2 * (len(columns) - 1)
        if self.table.pad_edge:
            gaps += 2
        if sum(map(_width_needed, columns)) + gaps <= options.max_width:
            yield self.table
            return
        if self.table.title:
            yield Text(str(self.table.title), style="italic")
        headings = [" ".join(str(column.header).split()) for column in columns]
        for first, *others in zip(*(column.cells for column in columns), strict=True):
            yield Text(f"{headings[0]} {first}", style="bold")
            values = [
                _labelled(heading, cell)
                for heading, cell in zip(headings[1:], others, strict=True)
                if str(cell)
            ]
            yield Padding(Text(", ").join(values), (0, 0, 0, 2))


def _labelled(heading: str, cell: RenderableType) -> Text:
    value = cell.copy() if isinstance(cell, Text) else Text(str(cell))
    return Text(f"{heading} ").append_text(value) if heading else value


def _width_needed(column: Column) -> int:
    # Without a line break inside a word, or anywhere if the column allows none.
    texts = [str(column.header), *map(str, column.cells)]
    split = str.splitlines if column.no_wrap else str.split
    parts = [part for text in texts for part in split(text)]
    return max(map(cell_len, parts), default=0)
