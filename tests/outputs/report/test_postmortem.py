"""The start of a post-mortem in Markdown."""

from msgspec.structs import replace

from canary.events import Detached, Kind, Rate, Rule, Scope, Stalled, Verdict
from canary.outputs.report.postmortem import render_postmortem
from tests.outputs.records import FAR, NEAR, alarm, closed, heartbeat, settled
from tests.outputs.report.html_pages import hostile
from tests.outputs.report.outages import attached, outage_report, plain_outage_report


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
    earlier = Scope((Rule(((("sender.node", "a"),),), Rate(1, 2)),), Rate(0, 9))
    wide = replace(
        report.incident,
        shards=("eu", "us-east"),
        earlier=(earlier, report.incident.scope),
        also=(Kind.LATE,),
        reason="timeout",
        stored=Rate(4, 16),
    )
    trace, last = (heartbeat(seq).trace_id for seq in (100, 150))
    text = render_postmortem(replace(report, incident=wide, agents=("eu", "us"), untold=3))
    assert text.replace(trace, "TRACE").replace(last, "LAST") == FULL


FULL = """\
# Undelivered on eu, us-east, 2023-11-14

## Summary

eu and us-east: messages did not arrive, from 22:15:00 UTC for 1 min. Messages sent through nodes with build local-fanout reached only clients of the node that accepted them. 4 of 16 that were looked up were not found in the store. Also, messages arrived late. The error: "timeout".

Incident `i1` of fleet `test`, seen from `eu`, `us`.

## Impact

- lasted: **1 min** (22:15:00Z to 22:16:00Z)
- paged after: **4 s** (at 22:15:04Z)
- availability: **58%** (on us-east; \\<1% not watched)
- deliveries failed: **42%** (50 of 119)
- availability at its worst: **50%** (at 22:15:00Z)
- heartbeats affected: **83%** (50 of 60 sent)
- not stored / replayed: **25% / 0%** (of 16 missing live)

## Timeline (UTC)

| time | what | |
|---|---|---|
| 22:14:58Z | build | us-east-2 runs local-fanout, was good-1 |
| 22:15:00Z | onset | the first heartbeat that failed was due, as estimated |
| 22:15:02Z | suspect | us-east: it seems that messages do not arrive, since 22:15:00Z on us-east-1-a -> us-east-2-a and 1 more route |
| 22:15:04Z | page | us-east: messages do not arrive, since 22:15:00Z on us-east-1-a -> us-east-2-a and 1 more route |
| 22:15:04Z | incident | us-east: messages do not arrive, since 22:15:00 UTC. Messages sent through nodes with build local-fanout reach only clients of the node that accepted them. They are stored: a reload shows them. Next: roll back local-fanout if it is new. Kind: UNDELIVERED \\[i1\\] |
| 22:16:00Z | resolved | us-east: messages did not arrive, from 22:15:00 UTC for 1 min. \\[i1\\] |
| 22:16:00Z | ok | us-east delivers again |

3 more lines are in `canary report --incident i1`.

## Scope

- messages accepted on build local-fanout and received on another node
- missing inside 100% (16/16), outside 0% (0/56)

## Earlier explanations

1. messages accepted on node a; missing inside 50% (1/2), outside 0% (0/9)
2. messages accepted on build local-fanout and received on another node; missing inside 100% (16/16), outside 0% (0/56)

## Evidence

- of those missing live, not stored 25% (4/16), not replayed 0% (0/16)
- undelivered: 50
- lookups, not replayed: 0% (0/50)
- lookups, not stored: 0% (0/50)
- the shard's answer to sends, accepted: 60
- fault of an agent, too little CPU: 2 times, 3.0 s
- deliveries that could not be judged: 1

Routes that failed most, of 2:

| route | failed |
|---|---|
| us-east-1-a -> us-east-2-a | 85% (50/59) |

## Example traces

- [TRACE](<http://127.0.0.1:16686/trace/TRACE>) failed: `canary trace e1.us-east-1-a.100`
- [e4516a9d90c5510ccc395f712d662752](<http://127.0.0.1:16686/trace/e4516a9d90c5510ccc395f712d662752>) failed: `canary trace e1.us-east-1-a.101`
- [f2504ec0860c7bc776d9d03de2ad1508](<http://127.0.0.1:16686/trace/f2504ec0860c7bc776d9d03de2ad1508>) failed: `canary trace e1.us-east-1-a.102`
- [LAST](<http://127.0.0.1:16686/trace/LAST>) delivered: `canary trace e1.us-east-1-a.150`

## Root cause

_To be filled in._

## What went well, what went badly

_To be filled in._

## Actions

| action | owner | due |
|---|---|---|
| | | |
"""


def test_the_timeline_is_in_order_and_begins_with_the_cause_not_with_the_page(tmp_path):
    restarted = Detached(NEAR, 110.0, "restart"), attached(NEAR, 115.0, "us-east-1", "good-1")
    report = outage_report(tmp_path, *restarted, attached(FAR, 155.0, "us-east-2", "good-2"))
    rows = sections(render_postmortem(report))["## Timeline (UTC)"][2:]
    marks = [row.split(" | ")[1] for row in rows]
    assert marks == ["build", "onset", "suspect", "page", "incident", "build", "resolved", "ok"]
    assert rows[0] == "| 22:14:58Z | build | us-east-2 runs local-fanout, was good-1 |"
    assert rows == sorted(rows, key=lambda row: row.split(" | ")[0])


def test_examples_are_links_to_their_traces():
    (first, *_, last) = sections(render_postmortem(plain_outage_report()))["## Example traces"]
    assert " delivered: `canary trace e1." in last
    trace = heartbeat(100).trace_id
    assert first.startswith(f"- [{trace}](<http://127.0.0.1:16686/trace/{trace}>) failed: `canary trace e1.")


def test_text_from_outside_stays_text(tmp_path):
    text = render_postmortem(hostile(tmp_path))
    assert "<script" not in text.replace("\\<script", "")
    assert "<img" not in text.replace("\\<img", "")
    assert " of fleet `a'b'`." in render_postmortem(replace(plain_outage_report(), fleet="a`b`"))
    assert list(sections(text))[1:] == list(sections(render_postmortem(plain_outage_report())))[1:]


def test_earlier_explanations_are_numbered():
    report = plain_outage_report()
    assert report.incident is not None
    heading = "## Earlier explanations"
    assert sections(render_postmortem(report))[heading] == ["None: the first explanation was kept."]
    earlier = Scope((Rule(((("sender.node", "a"),),), Rate(1, 2)),), Rate(0, 9))
    twice = replace(report.incident, earlier=(earlier, report.incident.scope))
    first, second = sections(render_postmortem(replace(report, incident=twice)))[heading]
    assert first == "1. messages accepted on node a; missing inside 50% (1/2), outside 0% (0/9)"
    assert second.startswith(
        "2. messages accepted on build local-fanout and received on another node; missing"
    )


def test_a_long_timeline_keeps_its_beginning_and_counts_the_rest(tmp_path):
    alarms = [alarm(at=105.0 + number / 10) for number in range(100)]
    text = render_postmortem(outage_report(tmp_path, *alarms))
    assert "| 22:15:02Z | suspect |" in text
    assert "| 22:16:00Z | resolved |" not in text
    assert "\n45 more lines are in `canary report --incident i1`." in text
