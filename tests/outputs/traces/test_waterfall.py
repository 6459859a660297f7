"""The waterfall of one heartbeat in the terminal."""

import re

import pytest
from msgspec.structs import replace
from rich.console import Console

from canary.events import CanaryName, Closed, Verdict
from canary.outputs.traces.waterfall import BAR_WIDTH, render_waterfall
from tests.outputs.records import FAR, OUTSIDER, closed, complete_record, failed, heartbeat, labels, settled

AWAY = CanaryName("singapore-1-a")


def shown(of: Closed, width: int = 80) -> list[str]:
    console = Console(width=width, record=True, force_terminal=False)
    with console.capture() as captured:
        console.print(render_waterfall(of))
    return captured.get().splitlines()


RED, GREEN, YELLOW = "31", "32", "33"


def in_colour(of: Closed) -> list[str]:
    console = Console(width=140, force_terminal=True, color_system="standard", _environ={})
    with console.capture() as captured:
        console.print(render_waterfall(of))
    return captured.get().splitlines()


def colours_of(line: str) -> str:
    """Return the colours of this line, each once."""
    return " ".join(dict.fromkeys(re.findall(r"\x1b\[(?:\d;)?(3\d)m", line)))


def row(of: Closed, *words: str) -> str:
    (found,) = [line for line in shown(of, width=100) if all(word in line for word in words)]
    return found


def test_the_failure_and_its_reason_come_first():
    lines = shown(failed(heartbeat()), width=120)
    assert lines[1].startswith("e1.us-east-1-a.1  shard us-east, due 2023-11-14 22:15:00.000 UTC")
    assert lines[2] == f"trace {heartbeat().trace_id}"
    assert lines[0].startswith("UNDELIVERED  messages do not arrive live: nothing live")


def test_each_row_has_place_time_and_result():
    of = failed(heartbeat())
    assert "2 ms  accepted (good-1)" in row(of, "  send")
    assert "3 ms  delivered" in row(of, "receive", "us-east-1")
    assert "5.4 s  undelivered" in row(of, "receive", "us-east-2")
    assert "200 ms  found" in row(of, "audit stored")
    assert " 1.0 s " in row(closed(heartbeat(), settled(heartbeat(), latency_s=1.0)), "heartbeat  ")


def test_a_bar_shows_the_time_of_its_span_and_is_never_empty():
    of = failed(heartbeat())
    begins = row(of, "heartbeat  ").index("█")
    assert row(of, "receive", "us-east-2").count("█") == BAR_WIDTH
    assert row(of, "  send")[begins] == "▏"
    audit = row(of, "audit stored")
    assert begins + BAR_WIDTH - 3 < audit.index("█") < begins + BAR_WIDTH


def test_a_span_at_the_very_end_has_a_bar_in_the_last_cell():
    of = failed(heartbeat())
    last = replace(of.looks[0], began_at=of.at, at=of.at)
    of = replace(of, looks=(last,))
    assert row(of, "audit stored").index("█") == row(of, "heartbeat  ").rindex("█")


def test_the_rows_are_in_the_order_in_which_the_spans_began():
    of = replace(failed(heartbeat()), leaks=(OUTSIDER,))
    names = [line.split()[0] for line in shown(of, width=100)[4:]]
    assert names == ["heartbeat", "send", "receive", "leak", "receive", "audit", "audit"]


def test_a_heartbeat_of_another_agent_has_all_rows_too():
    of = closed(heartbeat())
    assert shown(replace(of, remote=True), width=100) == shown(of, width=100)


def test_a_long_place_keeps_its_end():
    of = closed(
        heartbeat(), replace(settled(heartbeat()), labels=labels("a-node-with-a-long-name-in-us-east-1"))
    )
    assert " …-long-name-in-us-east-1 " in row(of, "receive")


def test_flags_and_leaks_are_shown():
    of = complete_record()
    assert "delivered, duplicated" in row(of, "receive", "us-east-2")
    assert "misdelivered" in row(of, "  leak", "us-east-1-outside")
    assert "stale" in row(of, "audit stored")
    assert "found" in row(of, "audit replayed")
    assert (
        shown(of, width=120)[0]
        == "MISDELIVERED  messages reach clients outside the channel: leaked to us-east-1-outside"
    )
    refused = replace(of, answer="HTTP 500")  # so a look-up that finds nothing is no failure
    assert "not found" in row(refused, "audit stored")
    assert shown(of, width=120)[1] == (
        "e1.us-east-1-a.1  shard us-east, due 2023-11-14 22:15:00.000 UTC, large unicode in messaging:demo"
    )


@pytest.mark.parametrize("verdict", [Verdict.VOID, Verdict.DETACHED, Verdict.UNACKED])
def test_an_undetermined_result_is_neither_green_nor_red(verdict):
    unknown = replace(settled(heartbeat(), FAR, verdict, None), reason="the agent stalled")
    of = closed(heartbeat(), settled(heartbeat()), unknown)
    told = (
        f"{verdict.value.upper()} AND DELIVERED  neither a success nor a failure, "
        "because the result is unknown: the agent stalled"
    )
    assert told in shown(of, width=120)
    coloured = {
        colours_of(line) for line in in_colour(of) if verdict.value.upper() in line or verdict.value in line
    }
    assert coloured == {YELLOW}
    assert GREEN in colours_of(
        next(line for line in in_colour(of) if "us-east-1" in line and "receive" in line)
    )


def test_each_result_has_its_word_and_its_colour():
    for of, colour in ((closed(heartbeat()), GREEN), (failed(heartbeat()), RED)):
        assert colours_of(in_colour(of)[0]) == colour
    assert "DELIVERED  accepted" in shown(closed(heartbeat()))
    nobody = replace(closed(heartbeat()), settled=())
    assert "NOT JUDGED  accepted" in shown(nobody)
    assert colours_of(in_colour(nobody)[0]) == YELLOW


def test_canaries_on_the_same_node_are_distinguished_by_region():
    away = replace(settled(heartbeat(), AWAY), labels=labels("us-east-1", receiver_region="singapore"))
    of = closed(heartbeat(), settled(heartbeat()), settled(heartbeat(), FAR), away)
    assert "us-east-1 us-east " in row(of, "receive", "us-east-1 us-east ")
    assert "us-east-1 singapore" in row(of, "receive", "singapore")
    assert "us-east-2 us-east" not in row(of, "receive", "us-east-2")


def test_a_failed_send_shows_the_response_of_the_shard():
    of = replace(closed(heartbeat()), answer="HTTP 503", node=None, build=None)
    assert "HTTP 503" in row(of, "  send")


def test_no_result_is_cut_in_eighty_columns():
    lines = shown(complete_record())
    assert all(len(line) <= 80 for line in lines)
    for result in ("delivered, misdelivered", "accepted (good-1)", "delivered, duplicated", "stale", "found"):
        assert any(line.rstrip().endswith(f" {result}") for line in lines), result


def test_a_waterfall_fits_into_eighty_columns():
    for of in (failed(heartbeat()), closed(heartbeat())):
        table = [line for line in shown(of) if line.startswith((" ", "heartbeat", "span"))]
        assert len(table) == len(shown(of, width=200)) - 3  # no row needed a second line
    for width, scale in (
        (80, ["0", "5.4", "s"]),
        (58, ["5.4", "s"]),
    ):  # a short bar has no room for its begin
        (head,) = (line for line in shown(failed(heartbeat()), width) if line.startswith("span"))
        assert head.split() == ["span", "at", *scale, "took", "result"]
