"""`canary report --month` and `--since` as a user runs them."""

from pathlib import Path

import pytest

from canary.config import Objectives
from canary.journal import open_journal
from canary.outputs.slo.stored import objectives_note
from tests.outputs.records import WALL_OFFSET_S
from tests.outputs.report.html_pages import words_of
from tests.outputs.report.outages import outage_journal
from tests.support.proving import invoke

MONTH = ("report", "--month", "2023-11")
LITTLE = 'watched = "0.001%"'


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """Return a folder with a journal of 220 s of November 2023, whose availability is 88.6 %."""
    outage_journal(tmp_path)
    return tmp_path


def configure(place: Path, objectives: str, shards: str = "[shards.us-east]") -> None:
    (place / "regions.toml").write_text(f"{shards}\n[objectives]\n{objectives}\n")


@pytest.mark.parametrize(
    ("objectives", "code", "headline"),
    [
        ("", 0, "Service levels in November 2023; no objective is set"),
        (f'availability = "80%"\n{LITTLE}', 0, "All objectives kept in November 2023"),
        ('availability = "99.9%"', 1, "text on us-east had 88.636% availability, less than 99.9%"),
        ('latency = "1ms"', 1, "text on us-east had 0.000% within 1 ms, less than 99%"),
        ('availability = "80%"', 3, "text on us-east was not watched for 29 d 23 h"),
    ],
)
def test_the_exit_code_is_the_result_in_every_format(place, objectives, code, headline):
    configure(place, objectives)
    page, markdown, data = (invoke(*MONTH, *form, cwd=place) for form in ((), ["--markdown"], ["--json"]))
    assert (page.code, markdown.code, data.code) == (code, code, code)
    assert headline in page.stderr
    assert headline in words_of((place / "report.html").read_text())
    assert headline in markdown.stdout
    assert "did not arrive, from 2023-11-14 22:15:00 UTC for 1 min. | 4 s | 1 min |" in markdown.stdout
    (level,) = data.json["service_levels"]["levels"]
    assert level["uptime"]["availability"] == pytest.approx(390 / 440)


def test_a_month_without_heartbeats_is_not_kept(place):
    configure(place, f'availability = "80%"\n{LITTLE}')
    done = invoke("report", "--month", "2023-10", cwd=place)
    assert (done.code, done.complaints[0]) == (3, "Nothing was watched in October 2023")


def test_a_recent_period_keeps_its_fields_and_gets_the_service_levels(place):
    before = invoke("report", "--since", "9999d", "--json", cwd=place)
    configure(place, 'availability = "99.9%"')
    after = invoke("report", "--since", "9999d", "--json", cwd=place)
    assert (before.code, after.code) == (0, 1)
    assert before.json.keys() == after.json.keys() > {"headline", "tried", "service_levels"}
    assert invoke("report", "--since", "9999d", cwd=place).code == 1
    said = words_of((place / "report.html").read_text())
    assert "Objectives missed in the last 9999 d" in said
    assert "What happened when" in said
    assert invoke("report", "--since", "1h", cwd=place).code == 3
    assert invoke("report", cwd=place).code == 0


def test_without_a_configuration_the_objectives_are_those_of_the_agent(place):
    with open_journal(
        place / "canary.sqlite", "test", WALL_OFFSET_S, notes=objectives_note(Objectives(0.999))
    ):
        pass
    (place / "regions.toml").write_text("not TOML")
    assert invoke(*MONTH, "--json", cwd=place).code == 1
    configure(place, f'availability = "80%"\n{LITTLE}')
    assert invoke(*MONTH, "--json", cwd=place).code == 0


def test_a_configured_shard_that_no_journal_has_is_not_kept(place):
    configure(place, f'availability = "80%"\n{LITTLE}', "[shards.us-east]\n[shards.asia]")
    assert invoke(*MONTH, cwd=place).code == 3
    assert invoke(*MONTH, "--shard", "us-east", cwd=place).code == 0
    journals = ("--journal", "canary.sqlite", "--journal", "lost")
    assert invoke(*MONTH, "--shard", "us-east", *journals, cwd=place).code == 3


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["report", "--month", "11/2023"], 'is not a month; write it like "2026-11"'),
        ([*MONTH, "--since", "1h"], "give either --since or --month, not both"),
        ([*MONTH, "--json", "--markdown"], "give either --json or --markdown, not both"),
        (["report", "--markdown"], "need --month or --since"),
        ([*MONTH, "--shard", "asia"], "--shard asia: it has no heartbeat in November 2023"),
        ([*MONTH, "--config", "none.toml"], "--config none.toml cannot be read"),
        ([*MONTH, "--config", "bad.toml"], "bad.toml: line 2: objectives.availability: must be a share"),
    ],
)
def test_wrong_input_is_an_error(place, words, complaint):
    (place / "bad.toml").write_text('[objectives]\navailability = "high"')
    done = invoke(*words, cwd=place)
    assert done.code == 2
    assert complaint in done.stderr
