"""The tables `[maintenance.NAME]`."""

import re
from datetime import UTC, datetime

import pytest

from canary.config import Config, ConfigError, RecurringMaintenance, parse
from canary.config.records import WEEKDAYS
from canary.drivers.stream import CAPABILITIES
from canary.judge.incident.maintenance import coming_windows
from tests.support.proving import ROOT

FLEET = """\
[regions.eu]
watches = ["east"]
[shards.east]
region = "eu"
api_key = "key"
secret_env = "SECRET"
url = "http://10.0.0.1"
"""
WEEKLY = """\
[maintenance.weekly]
start = "02:30"
duration = "45m"
time_zone = "Europe/Berlin"
why = "update of the database"
"""


def read(text: str) -> Config:
    return parse(FLEET + text, {"SECRET": "s"}, lambda _: "", {"stream": CAPABILITIES})


def test_maintenance_applies_to_every_day_and_shard_unless_some_are_named():
    assert read("").maintenance == ()
    (found,) = read(WEEKLY).maintenance
    assert found == RecurringMaintenance(
        "weekly", "02:30", 2700.0, "Europe/Berlin", "update of the database", WEEKDAYS, ()
    )
    (found,) = read(f'{WEEKLY}weekdays = ["sunday"]\nshards = ["east"]').maintenance
    assert (found.weekdays, found.shards) == (("sunday",), ("east",))


def test_maintenance_may_begin_at_any_minute_and_last_half_a_day():
    for start in ("00:00", "19:59", "23:59"):
        (found,) = read(WEEKLY.replace("02:30", start).replace("45m", "12h")).maintenance
        assert (found.start, found.duration_s) == (start, 43_200.0)


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ('start = "02:30"\n', "", "start: missing"),
        ('"02:30"', "230", 'start: must be a time of day, such as "02:30", in quotes'),
        ("02:30", "2.30", 'start: "2.30" is not a time of day; write it like "02:30" or "14:00"'),
        ("02:30", "24:00", 'start: "24:00" is the end of a day; write "00:00" of the next day'),
        ('duration = "45m"\n', "", "duration: missing"),
        ("45m", "45", 'duration: "45" is not a duration; write it like "500ms", "5s", "1h30m" or "30d"'),
        ("45m", "8d", "duration: must be at most 7d, because no alert is sent in this time"),
        (
            "45m",
            "24h",
            "duration: covers the whole week, so no alert about `east` would ever be sent; leave a gap",
        ),
        ('time_zone = "Europe/Berlin"\n', "", "time_zone: missing"),
        (
            "Europe/Berlin",
            "Europe/Berln",
            'time_zone: "Europe/Berln" is not a known time zone; name a place of the tz database, '
            'like "Europe/Berlin", or write "UTC"',
        ),
        ('why = "update of the database"\n', "", "why: missing"),
        ("update of the database", "", "why: is empty"),
        ("[maintenance.weekly]", "[maintenance.Weekly]", "a name is made of a-z, 0-9 and `-`"),
    ],
)
def test_an_invalid_maintenance_setting_is_one_error_with_place_and_remedy(old: str, new: str, problem: str):
    assert old in WEEKLY
    with pytest.raises(ConfigError) as invalid:
        read(WEEKLY.replace(old, new))
    (found,) = invalid.value.problems
    assert str(found).endswith(problem)
    assert ": maintenance." in str(found)


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ('shards = ["east", "eest"]', "shards: there is no shard `eest`; did you mean `east`?"),
        ("shards = []", "shards: is empty; remove the key if you mean every shard"),
        ('weekdays = ["monday", "sundy"]', "weekdays: there is no weekday `sundy`; did you mean `sunday`?"),
        ('location = "UTC"', "location: unknown key; use `time_zone`"),
        ('until = "03:00"', "until: unknown key"),
    ],
)
def test_shards_and_weekdays_must_exist(line: str, problem: str):
    with pytest.raises(ConfigError) as invalid:
        read(f"{WEEKLY}{line}\n")
    assert str(invalid.value) == f"line 13: maintenance.weekly.{problem}"


def test_other_spellings_give_the_same_record():
    other = WEEKLY.replace('"02:30"', "02:30:00").replace("Europe/Berlin", "europe/berlin")
    assert read(f'{other}weekdays = "Sat, sat-Sun"') == read(f'{WEEKLY}weekdays = ["saturday", "sunday"]')


def test_a_window_can_last_a_weekend():
    recurring = read(
        WEEKLY.replace("02:30", "18:00").replace("45m", "62h") + 'weekdays = ["fri"]'
    ).maintenance
    monday_morning = datetime(2027, 1, 11, 6, 30, tzinfo=UTC).timestamp()
    present, coming = coming_windows(recurring, [], monday_morning)
    assert (present.id, present.end_wall - monday_morning) == ("weekly-20270108", 1800)
    assert coming.id == "weekly-20270115"


def test_windows_that_together_cover_all_time_are_refused():
    day = WEEKLY.replace("45m", "12h")
    night = day.replace("weekly", "night").replace("Europe/Berlin", "UTC")
    assert len(read(day + night.replace("02:30", "14:30")).maintenance) == 2
    for start in ("13:30", "12:30"):  # in winter, in summer
        with pytest.raises(
            ConfigError, match=r"night\.duration: covers the whole week, with maintenance\.weekly,"
        ):
            read(day + night.replace("02:30", start))


def test_the_example_of_the_how_to_is_valid():
    page = (ROOT / "docs" / "howto" / "alerts.md").read_text().partition("## Plan maintenance")[2]
    (example,) = re.findall(r"```toml\n(.*?)```", page, re.DOTALL)
    (found,) = read(example.replace('"eu"', '"east"')).maintenance
    assert (found.name, found.duration_s, found.shards) == ("backup", 2700.0, ("east",))
