"""An alert's search finds its examples, although they were exported before it."""

import json
from urllib.parse import parse_qsl, urlsplit

from msgspec.structs import replace

from canary.events import Attached, Deploy
from canary.outputs.traces import spans
from canary.outputs.traces.links import jaeger_links
from tests.journal.journals import opened
from tests.outputs.collector import Collector
from tests.outputs.records import heartbeat, labels
from tests.outputs.traces.exporting import drain, missing, opening

PATH = labels("n2", sender_node="n1")
DEPLOY = Deploy("us-east", "n2", PATH.receiver.build, "old", 60.0)


def paging(node: str):
    change = opening("i1", ("receiver.node", node), examples=(heartbeat().id,))
    return replace(change, incident=replace(change.incident, traced_as="i1", trace_region="us-east"))


def exported_in_turn(tmp_path, *steps):
    """Return the fleet's name and the spans, if the exporter catches up after each list of events."""
    with opened(tmp_path / "journal") as journal, Collector() as collector:
        for events in steps:
            journal.append(events)
            assert drain(journal, collector) == ""
        assert not any(journal.waiting().values())
        return journal.fleet, collector.spans


def test_the_search_finds_an_early_example_with_the_blamed_receiver_and_its_deploy(tmp_path):
    session = Attached("a", 1.0, "n2", DEPLOY.build, "", deploy=DEPLOY)
    page = paging("n2")
    fleet, exported = exported_in_turn(tmp_path, [session, missing(PATH)], [page, page])
    link = jaeger_links(page.incident, "http://jaeger/trace/{trace_id}", fleet).search
    query = dict(parse_qsl(urlsplit(link).query))
    wanted = json.loads(query["tags"]) | {"service.name": query["service"]}
    (found,) = (span for span in exported if wanted.items() <= (span.resource | span.attributes).items())
    assert (found.trace_id, found.parent) == (heartbeat().trace_id, exported[0].id)
    assert int(query["start"]) <= found.start_s * 1e6 <= int(query["end"])
    shown = [found.attributes[name] for name in (spans.BLAMED_NODE, spans.PEER, spans.BUILD_BEFORE)]
    assert shown == ["n2", "n2", "old"]
    assert all(spans.EXAMPLE in spans.ATTRIBUTES[name].on for name in found.attributes)


def test_an_example_that_ends_after_the_alert_has_the_blame_in_its_own_spans(tmp_path):
    _, exported = exported_in_turn(tmp_path, [paging("n2")], [missing(PATH)])
    assert exported[0].attributes[spans.BLAMED_NODE] == "n2"


def test_an_example_gets_no_node_that_is_not_on_its_path(tmp_path):
    _, exported = exported_in_turn(tmp_path, [missing(PATH)], [paging("n7")])
    assert exported[-1].attributes.keys() == {spans.INCIDENT, spans.SYNTHETIC}
