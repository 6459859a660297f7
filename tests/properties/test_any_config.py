"""Any text of regions.toml becomes a Config, or raises ConfigError with existing line numbers."""

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from canary.config import Config, ConfigError, parse, seconds
from canary.config.quantities import SECONDS
from tests.properties.configurations import DRIVERS, ENVIRON, Written, toml, written


def read(text: str) -> Config | ConfigError:
    """Parse the text. Return the Config or the ConfigError; any other exception fails the test."""
    try:
        return parse(text, ENVIRON, lambda path: "secret", DRIVERS)
    except ConfigError as error:
        return error


def is_answered(text: str) -> Config | ConfigError:
    answer = read(text)
    if isinstance(answer, ConfigError):
        assert answer.problems
        for problem in answer.problems:
            assert problem.text
            assert problem.line is None or 1 <= problem.line <= text.count("\n") + 1, problem
    return answer


@given(written())
def test_the_parsed_configuration_has_the_written_values(one: Written):
    config = one.parsed()
    assert (config.shards, config.regions) == (one.shards, one.regions)
    assert {name: getattr(config.heartbeat, name) for name in one.times} == one.times


@given(written(), st.data())
def test_a_configuration_with_a_deleted_doubled_or_moved_line_is_parsed_or_rejected(
    one: Written, data: st.DataObject
):
    lines = one.text.splitlines()
    place = data.draw(st.integers(0, len(lines) - 1))
    line = lines.pop(place)
    for _ in range(data.draw(st.integers(0, 2))):
        lines.insert(data.draw(st.integers(0, len(lines))), line)
    is_answered("\n".join(lines))


values = st.one_of(
    st.sampled_from([True, False]).map(lambda value: str(value).lower()),
    st.integers(-(2**70), 2**70).map(str),
    st.sampled_from(
        ["0", "-1", "nan", "inf", "1e400", "[]", "{}", "[[]]", "1979-05-27", "07:32:00", "0x10", '"1e3s"']
    ),
    st.from_regex(r"[ -!#-\[\]-~]{0,12}", fullmatch=True).map(toml),
    st.lists(st.sampled_from(["s0", "r0", ""]), max_size=3).map(toml),
)


@given(written(), values, st.data())
def test_any_value_of_any_key_is_accepted_or_rejected(one: Written, value: str, data: st.DataObject):
    lines = one.text.splitlines()
    places = [place for place, line in enumerate(lines) if " = " in line]
    place = data.draw(st.sampled_from(places))
    lines[place] = f"{lines[place].partition(' = ')[0]} = {value}"
    is_answered("\n".join(lines))


@given(written(), st.from_regex(r"[a-z_]{1,9}", fullmatch=True), st.data())
def test_an_unknown_key_is_rejected_with_its_line(one: Written, key: str, data: st.DataObject):
    lines = one.text.splitlines()
    headers = [
        place for place, line in enumerate(lines) if line in ("[heartbeat]",) or line.startswith("[shards.")
    ]
    place = data.draw(st.sampled_from([at for at in headers if not lines[at].endswith(".nodes]")]))
    lines.insert(place + 1, f'{key}x = "7"')
    answer = is_answered("\n".join(lines))
    assert isinstance(answer, ConfigError)
    assert [problem.line for problem in answer.problems if "unknown key" in problem.text] == [place + 2]


@given(st.text(), st.text())
def test_any_text_is_parsed_or_rejected(before: str, after: str):
    is_answered(f"{before}\n{after}")


@given(st.integers(0, 10**9), st.sampled_from(sorted(SECONDS)))
def test_a_duration_is_its_number_times_its_unit(number: int, unit: str):
    assert seconds(f"{number}{unit}") == number * SECONDS[unit]


@given(st.text(max_size=8))
def test_an_invalid_duration_is_rejected_with_the_remedy(text: str):
    number = text.rstrip("smhd")
    assume(not number.replace(".", "", 1).isdecimal())
    with pytest.raises(ValueError, match="500ms"):
        seconds(text)
