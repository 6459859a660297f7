import pytest
from hypothesis import given
from hypothesis import strategies as st

from canary.config.quantities import SECONDS, seconds, size_bytes


@pytest.mark.parametrize(
    ("text", "expected_s"),
    [
        ("500ms", 0.5),
        ("250 milliseconds", 0.25),
        ("2 minutes", 120),
        ("5s", 5),
        ("5 s", 5),
        ("10sec", 10),
        ("3 min", 180),
        ("1h30m", 5400),
        ("1 h 30 min", 5400),
        ("1.5 hours", 5400),
        ("30 D", 2_592_000),
        (" 2d ", 172_800),
        ("5\u00a0s", 5),  # copied from a web page
    ],
)
def test_a_duration_is_read_as_people_type_it(text, expected_s):
    assert seconds(text) == expected_s


@pytest.mark.parametrize(
    ("names", "unit_s"),
    [
        ("ms msec millisecond milliseconds", 0.001),
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3600),
        ("d day days", 86_400),
        ("w week weeks", 604_800),
    ],
)
def test_a_unit_may_be_written_out(names, unit_s):
    assert [seconds(f"2 {name}") for name in names.split()] == [2 * unit_s] * len(names.split())


@pytest.mark.parametrize(
    "text",
    ["", "5", "s", "5x", "1,5h", "-1s", "30m1h", "1m1m", "1h 30", "1e3s", "5 s later", f"{'9' * 400}s"],
)
def test_an_unclear_duration_is_rejected_with_an_example(text):
    with pytest.raises(ValueError, match="is not a duration; write it like"):
        seconds(text)


@given(st.lists(st.integers(1, 99), min_size=6, max_size=6), st.sampled_from(["", " "]))
def test_all_units_can_be_combined_from_the_largest_to_the_smallest(numbers, gap):
    units = list(reversed(SECONDS))
    text = gap.join(f"{number}{gap}{unit}" for number, unit in zip(numbers, units, strict=True))
    assert seconds(text) == pytest.approx(
        sum(n * SECONDS[unit] for n, unit in zip(numbers, units, strict=True))
    )


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("500MB", 5 * 10**8),
        ("1 GB", 10**9),
        ("1.5 gb", 15 * 10**8),
        ("2GiB", 2**31),
        ("1G", 10**9),
        ("64 KiB", 65536),
        ("3kB", 3000),
        ("2TB", 2 * 10**12),
        ("3MiB", 3 * 2**20),
        ("1 TiB", 2**40),
    ],
)
def test_a_size_is_read_as_people_type_it(text, expected):
    assert size_bytes(text) == expected


@pytest.mark.parametrize("text", ["", "5", "GB", "0MB", "5 apples", "1GB500MB", "-1GB", f"{'9' * 400}GB"])
def test_an_unclear_size_is_rejected_with_an_example(text):
    with pytest.raises(ValueError, match="is not a size; write it like"):
        size_bytes(text)
