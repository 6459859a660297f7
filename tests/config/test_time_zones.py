from datetime import UTC, datetime, timedelta

import pytest

from canary.config import times
from canary.config.times import time_zone


def test_a_time_zone_is_found_by_its_name():
    summer = datetime(2026, 7, 1, tzinfo=time_zone("Europe/Berlin"))
    assert summer.utcoffset() == timedelta(hours=2)


@pytest.mark.parametrize(
    "name", ["Europe", "../etc/passwd", "/etc/localtime", "CET+1", "UTC+2", "berlin", "IST", "\0"]
)
def test_an_unknown_time_zone_is_one_error(name: str):
    with pytest.raises(ValueError, match=r'is not a known time zone; .* like "Europe/Berlin"'):
        time_zone(name)


def test_a_machine_without_a_tz_database_has_only_utc_and_the_error_names_the_package(monkeypatch):
    monkeypatch.setattr(times, "available_timezones", set)
    assert time_zone("UTC") is UTC
    with pytest.raises(ValueError, match="install the package tzdata, or write UTC"):
        time_zone("Europe/Nowhere")


@pytest.mark.parametrize(
    ("written", "name"),
    [("utc", "UTC"), ("Z", "UTC"), ("america/new york", "America/New_York"), (":Asia/Tokyo", "Asia/Tokyo")],
)
def test_case_and_spaces_do_not_matter(written: str, name: str):
    assert str(time_zone(written)) == name
