"""The values of command-line options: durations, moments and shares, as people type them."""

from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from canary.cli.options import chat_options, journals_option, parse_duration, parse_moment, parse_share


def parsed(parse, value):
    """Return the value that a command gets, or the error that its user sees."""
    try:
        return parse(None, None, value)
    except click.BadParameter as error:
        return error.message


@pytest.mark.parametrize(
    ("parse", "given", "expected"),
    [
        (parse_duration, None, None),
        (parse_duration, "500ms", 0.5),
        (parse_duration, "5", '"5" is not a duration; write it like "500ms", "5s", "1h30m" or "30d"'),
        (parse_moment, None, None),
        (parse_moment, "2026-12-24T02:00+01:00", 1798074000.0),
        (parse_moment, "2026-12-24T02:00Z", 1798077600.0),
        (
            parse_moment,
            "2026-12-24T02:00",
            (
                '"2026-12-24T02:00" has no time zone; write it like "2026-12-24T02:00Z", '
                '"2026-12-24 02:00 Europe/Berlin" or "02:00 UTC"'
            ),
        ),
        (
            parse_moment,
            "soon",
            (
                '"soon" is not a date and time; write it like "2026-12-24T02:00Z", '
                '"2026-12-24 02:00 Europe/Berlin" or "02:00 UTC"'
            ),
        ),
        (parse_share, "5%", 0.05),
        (parse_share, "0.05", 0.05),
        (parse_share, "1", "it must lie between 0 and 100%"),
        (parse_share, "0%", "it must lie between 0 and 100%"),
        (parse_share, "few", '"few" is not a share; write it like "5%" or "0.05"'),
    ],
)
def test_an_option_is_read_as_people_type_it_or_refused_with_an_example(parse, given, expected):
    assert parsed(parse, given) == expected


def test_a_command_gets_all_options_of_a_chat_and_each_journal():
    given = {}

    @click.command()
    @chat_options
    @journals_option
    def command(**options: object) -> None:
        given.update(options)

    words = (
        "--driver xmpp --api-key k --secret-env S --secret-file f --set a=b --set c=d --journal 1 --journal 2"
    )
    assert CliRunner().invoke(command, words.split()).exit_code == 0
    assert given == {
        "driver": "xmpp",
        "api_key": "k",
        "secret_env": "S",
        "secret_file": "f",
        "settings": ("a=b", "c=d"),
        "journals": (Path("1"), Path("2")),
    }
    assert CliRunner().invoke(command, env={"CANARY_JOURNAL": "a:b c"}).exit_code == 0
    assert given["journals"] == (Path("a:b c"),), "the variable has one path"
