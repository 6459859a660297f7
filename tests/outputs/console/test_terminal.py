"""The console prints foreign text unchanged, except for control characters."""

import io

import pytest
from rich.table import Table
from rich.text import Text

from canary.outputs.console.terminal import FittedTable, TextConsole, WrappedText


def printed(renderable: object, color_system: str | None = None) -> str:
    file = io.StringIO()
    TextConsole(file=file, width=80, color_system=color_system).print(renderable)
    return file.getvalue()


@pytest.mark.parametrize(
    "text", ["[/var/lib/chat/log]", "n[/1]", "[red]no colour[/red]", ":warning:", "two\nlines"]
)
def test_markup_and_emoji_codes_are_printed_as_they_are(text):
    assert printed(text) == f"{text}\n"


def test_control_characters_are_left_out_also_in_tables_and_styled_text():
    table = Table(box=None, pad_edge=False, show_header=False)
    table.add_row("a\x1b[2Jb", Text("c\x9bd\u202ee"))
    assert printed(table).split() == ["a[2Jb", "cde"]


def test_output_that_no_program_reads_is_an_error_of_its_own():
    """Rich would end the process with exit code 1, which means that the chat fails."""

    class ClosedPipe(io.StringIO):
        def write(self, _):
            raise BrokenPipeError

    console = TextConsole(file=ClosedPipe(), width=80, height=7)
    assert console.size == (80, 7)
    with pytest.raises(BrokenPipeError):
        console.print("text")


def test_styles_of_our_own_are_kept():
    assert printed(Text("a\x1bb", style="red"), "standard") == "\x1b[31mab\x1b[0m\n"
    assert printed(WrappedText("a b", "red"), "standard") == "\x1b[31ma b\x1b[0m\n"


@pytest.mark.parametrize(
    ("width", "lines"),
    [
        (19, ["shard eu", "node  state   ratio", "eu-1  READY  1 of 5", "eu-2         2 of 5"]),
        (18, ["shard eu", "node eu-1", "  state READY,", "  ratio 1 of 5", "node eu-2", "  ratio 2 of 5"]),
    ],
    ids=["fits", "is too wide"],
)
def test_a_table_that_is_too_wide_is_printed_as_a_list(width, lines):
    table = Table(title="shard eu", title_justify="left", box=None, pad_edge=False)
    table.add_column("node", no_wrap=True)
    table.add_column("state")
    table.add_column("ratio", justify="right", no_wrap=True)
    table.add_row("eu-1", Text("READY", style="green"), "1 of 5")
    table.add_row("eu-2", "", "2 of 5")
    console = TextConsole(file=io.StringIO(), width=width)
    console.print(FittedTable(table))
    assert [line.rstrip() for line in console.file.getvalue().splitlines()] == lines


def test_a_text_is_wrapped_between_words_and_its_commands_and_urls_stay_whole():
    text = (
        "a short line\n  its first part, `canary incidents --open`, and more\nits trace: "
        "canary trace 1a2.3 --journal /tmp/journal.sqlite"
    )
    console = TextConsole(file=io.StringIO(), width=30)
    console.print(WrappedText(text), soft_wrap=True)
    assert console.file.getvalue().splitlines() == [
        "a short line",
        "  its first part,",
        "    `canary incidents --open`,",
        "    and more",
        "its trace:",
        "canary trace 1a2.3 --journal /tmp/journal.sqlite",
    ]
