"""The start of a post-mortem in Markdown."""

from msgspec.structs import replace

from canary.events import Kind, Stalled, Verdict
from canary.outputs.report.postmortem import render_postmortem
from tests.outputs.records import FAR, closed, heartbeat, settled
from tests.outputs.report.outages import outage_report, plain_outage_report
from tests.support.golden import assert_golden


def sections(text: str) -> dict[str, list[str]]:
    """Lines by heading."""
    found: dict[str, list[str]] = {}
    for line in text.splitlines():
        if line.startswith("#"):
            found[line] = []
        elif line:
            found[next(reversed(found))].append(line)
    return found


def test_a_postmortem_has_the_known_facts_and_leaves_open_what_people_must_find_out(tmp_path):
    stalls = [Stalled(at, 1.5, "too little CPU") for at in (120.0, 130.0)]
    of = heartbeat(155, 155.0)
    void = closed(of, settled(of), settled(of, FAR, Verdict.VOID, None))
    report = outage_report(tmp_path, *stalls, void)
    assert report.incident is not None
    wide = replace(report.incident, shards=("eu", "us-east"), also=(Kind.LATE,), reason="timeout")
    text = render_postmortem(replace(report, incident=wide, agents=("eu", "us")))
    assert_golden("report", "post-mortem", text)


def test_examples_are_links_to_their_traces():
    (first, *_, last) = sections(render_postmortem(plain_outage_report()))["## Example traces"]
    assert " delivered: `canary trace e1." in last
    trace = heartbeat(100).trace_id
    assert first.startswith(f"- [{trace}](<http://127.0.0.1:16686/trace/{trace}>) failed: `canary trace e1.")


def test_a_backtick_in_the_name_of_the_fleet_ends_no_code_span():
    assert " of fleet `a'b'`." in render_postmortem(replace(plain_outage_report(), fleet="a`b`"))
