import json

from canary.events import Attached, Blind, CanaryName, Detached
from canary.outputs.console.changes import write_changes
from canary.outputs.feed import Feed
from canary.outputs.log.lines import json_line
from tests.outputs.records import closed, heartbeat

ONE = CanaryName("one")


async def test_only_changes_are_written_in_the_form_of_all_json_lines(autojump_clock):
    events = [
        Attached(ONE, 1.0, "node", "1.0", "a"),
        closed(heartbeat()),
        Attached(ONE, 2.0, "node", "1.0", "renewed"),
        Attached(ONE, 3.0, "node", "1.1", "new build"),
        Detached(ONE, 4.0, "closed"),
        Attached(ONE, 5.0, "node", "1.1", "back"),
        Blind(6.0, 5.0, "no network", over=False),
    ]
    feed, lines = Feed(), []
    for event in events:
        feed.put(event)
    feed.close()
    await write_changes(feed, lines.append, 100.0)
    assert [json.loads(line)["wall"] for line in lines] == [101, 103, 104, 105, 106]
    assert lines[-1] == json_line(events[-1], 100.0)
