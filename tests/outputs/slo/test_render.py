"""The words, the bars and the badge of service levels."""

from xml.etree import ElementTree

import pytest
from msgspec.structs import replace

from canary.config import Objectives
from canary.journal import follow
from canary.outputs.slo.levels import level_report
from canary.outputs.slo.period import month_period
from canary.outputs.slo.records import ObjectiveResult
from canary.outputs.slo.render import BADGE_COLOURS, render_badge, render_markdown, render_page
from canary.outputs.slo.words import exact_share_text
from tests.journal.several_agents import write
from tests.outputs.report.html_pages import HOSTILE, Elements
from tests.outputs.report.outages import outage_journal
from tests.outputs.slo.levels_rig import BAD_MINUTE, TEN_MINUTES, beats, report_of, watched_journal
from tests.support.golden import assert_golden


@pytest.mark.parametrize(
    ("share", "objective", "text"),
    [
        (None, None, "unknown"),
        (0.0, None, "0.000%"),
        (0.9995, None, "99.950%"),
        (0.9989999, 0.999, "99.899%"),
        (1 - 1e-13, None, "99.999%"),
        (0.999994, 0.99999, "99.9994%"),
        (1.0, None, "100%"),
    ],
)
def test_a_share_is_rounded_down(share, objective, text):
    assert exact_share_text(share, objective) == text


@pytest.mark.parametrize(
    ("seconds", "failing", "goal", "value", "result", "look"),
    [
        (600, range(0), 0.99, "100%", ObjectiveResult.KEPT, "d-good"),
        (600, BAD_MINUTE, 0.99, "95.000%, objective missed", ObjectiveResult.MISSED, "d-bad"),
        (600, BAD_MINUTE, None, "95.000%", ObjectiveResult.NO_OBJECTIVE, "d-bad"),
        (60, None, 0.99, "100%, partly watched", ObjectiveResult.UNKNOWN, "d-good"),
        (0, None, None, "not watched", ObjectiveResult.UNKNOWN, "d-unwatched"),
    ],
)
def test_badge_and_bar_are_green_only_for_what_was_watched(
    tmp_path, seconds, failing, goal, value, result, look
):
    path = (
        watched_journal(tmp_path, failing)
        if seconds == 600
        else write(tmp_path / "short", beats(range(seconds)))
    )
    report = report_of(path, Objectives(goal), expected=["us-east"])
    badge = render_badge("chat", report.levels)
    assert ElementTree.fromstring(badge).get("aria-label") == f"chat: {value}"
    assert BADGE_COLOURS[result] in badge
    (bar,) = [attributes for tag, attributes in Elements(render_page(report)).found if tag == "i"]
    assert (bar["class"], bar["style"]) == (look, f"--share:{seconds // 6}%")


def test_text_from_outside_stays_text(tmp_path):
    report = report_of(watched_journal(tmp_path, BAD_MINUTE), Objectives(0.99))
    (level,) = report.levels
    name = f"{HOSTILE} | a\n# b \x1b \ud800"
    level = replace(level, shard=name, builds=(replace(level.builds[0], build=name),))
    report = replace(report, fleet=name, agents=(name,), levels=(level,))
    assert not {"script", "img"} & {tag for tag, _ in Elements(render_page(report)).found}
    assert len([*ElementTree.fromstring(render_badge(name, [level]).encode()).iter()]) == 10
    markdown = render_markdown(report).encode().decode()
    assert markdown.count("<script") == markdown.count("\\<script") > 0
    assert " | a" not in markdown.replace("| availability", "")
    assert "\n# b" not in markdown


def test_the_whole_text_of_a_missed_objective(tmp_path):
    report = report_of(watched_journal(tmp_path, BAD_MINUTE), Objectives(0.99, latency_s=0.5))
    assert_golden("report", "service levels", render_markdown(report))


def test_the_present_month_has_the_minutes_of_its_whole_budget(tmp_path):
    with follow(watched_journal(tmp_path, BAD_MINUTE)) as journal:
        month = month_period("2023-11", TEN_MINUTES.span.end_wall)
        report = level_report(journal, month, Objectives(0.999))
    for document in (render_markdown(report), render_page(report)):
        assert "0.5 of 43.2 min" in document


def test_only_a_served_page_links_to_the_live_page_and_to_its_incidents(tmp_path):
    report = report_of(outage_journal(tmp_path), Objectives(0.99))
    for link in ('<a href="./">Live page</a>', '<a href="incident?id=i1">'):
        assert link in render_page(report, is_served=True)
        assert link not in render_page(report)
