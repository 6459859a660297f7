"""The bars and the badge that an agent serves."""

import pytest
from msgspec.structs import replace

from canary.config import Objectives
from canary.events import Recovering
from canary.journal import follow
from canary.outputs.page.history import History
from canary.outputs.page.views import Views
from canary.outputs.slo.recent import RENEW_S, RecentLevels
from canary.outputs.slo.stored import objectives_note
from tests.journal.several_agents import write
from tests.outputs.page.states import HEALTHY
from tests.outputs.page.views_rig import ask
from tests.outputs.probes import NODES, all_nodes
from tests.outputs.records import WALL_OFFSET_S, incident
from tests.outputs.report.html_pages import Elements
from tests.outputs.slo.levels_rig import BAD_MINUTE, beats, watched_journal


@pytest.fixture
def journal(tmp_path):
    return watched_journal(tmp_path, BAD_MINUTE)


def test_each_of_30_days_has_a_bar(journal):
    html = RecentLevels(journal, lambda: WALL_OFFSET_S + 86400).page(HEALTHY)
    bars = [attributes for tag, attributes in Elements(html).found if tag == "i"]
    assert [bar["class"] for bar in bars] == [*28 * ["d-unwatched"], "d-bad", "d-unwatched"]
    assert bars[0]["title"] == "2023-10-17: 1 d not watched"
    assert "0.5 min down, 23 h 5" in bars[28]["title"]


def test_the_month_of_a_shard_is_one_figure_with_its_doubts(journal):
    month = RecentLevels(journal, lambda: WALL_OFFSET_S + 86400).months(HEALTHY)["us-east"]
    assert (month.text, month.note) == ("95.000%", "partly watched")


def test_a_shard_that_fails_now_is_not_green_however_good_its_month_was(tmp_path):
    levels = RecentLevels(write(tmp_path / "canary.sqlite", beats(range(20))), lambda: WALL_OFFSET_S + 900)
    recovering = replace(incident(), recovering=Recovering(WALL_OFFSET_S, WALL_OFFSET_S + 120))
    for incidents, is_failing in (((), False), ((incident(),), True), ((recovering,), False)):
        status = replace(HEALTHY, incidents=incidents)
        assert ("incident now" in levels.months(status)["us-east"].note) == is_failing
        assert ("incident now" in levels.badge(status)) == is_failing


def test_the_badge_shows_text_messages_unless_it_is_asked_for_a_function(tmp_path):
    journal = write(tmp_path / "canary.sqlite", [*beats(range(60)), *all_nodes("edit", 40.0, NODES)])
    levels = RecentLevels(journal, lambda: WALL_OFFSET_S + 900)
    assert "text messages in time, us-east, 30 days: 100%" in levels.badge(HEALTHY)
    assert "edit in time, us-east, 30 days: 0.000%" in levels.badge(HEALTHY, function="edit")


def test_new_objectives_are_shown_after_a_pause(journal):
    now = [WALL_OFFSET_S + 86400]
    levels = RecentLevels(journal, lambda: now[0])
    before = levels.badge(HEALTHY)
    with follow(journal) as follower:
        follower.write_notes(objectives_note(Objectives(0.999)))
    assert levels.badge(HEALTHY) == before
    now[0] += RENEW_S
    assert "objective missed" in levels.badge(HEALTHY)


def test_the_badge_is_an_image_of_a_known_shard_and_function(journal):
    views = Views(journal, History(journal))
    badge = ask(views, "/badge.svg?shard=us-east&function=text")
    assert (badge.status, badge.content_type) == (200, "image/svg+xml")
    assert b"text messages in time, us-east, 30 days: not watched" in badge.body
    assert [ask(views, f"/badge.svg?{key}=other").status for key in ("shard", "function")] == [404, 404]
    assert b"Nothing was watched in the last 30 days" in ask(views, "/service-levels").body


def test_the_live_page_works_without_a_readable_journal(tmp_path):
    views = Views(tmp_path / "none.sqlite", History(tmp_path / "none.sqlite"))
    assert [ask(views, path).status for path in ("/", "/badge.svg")] == [200, 503]
