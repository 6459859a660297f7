"""`peer.service` has the whole name of a node, unless the operator asks for short names."""

import pytest
import trio

from canary.outputs.traces import spans
from canary.outputs.traces.process import TraceExport, export_rest
from canary.outputs.traces.short_names import short_name
from tests.journal.journals import opened
from tests.outputs.collector import Collector
from tests.outputs.records import labels
from tests.outputs.traces.exporting import missing

POD = "chat-gateway-7d9f8b6c5d-x2k4p"


@pytest.mark.parametrize(("keys", "peer"), [({}, POD), ({"short_names": True}, "…x2k4p")])
def test_only_the_key_shortens_the_exported_name(tmp_path, keys, peer):
    with opened(tmp_path / "journal") as journal, Collector() as collector:
        journal.append([missing(labels(POD, sender_node=POD))])
        trio.run(export_rest, TraceExport(tmp_path / "journal", collector.endpoint, **keys), print)
    (receive,) = (span for span in collector.spans if span.name == "receive")
    assert [receive.attributes[name] for name in (spans.PEER, spans.PEER_NAME, spans.NODE)] == [
        peer,
        POD,
        POD,
    ]


@pytest.mark.parametrize(
    ("node", "short"),
    [
        ("us-east-2", "us-east-2"),
        ("chat-12.prod.example.com", "chat-12"),
        ("192.168.100.101:8080", "192.168.100.101:8080"),
    ],
)
def test_a_short_name_keeps_the_part_in_which_nodes_differ(node, short):
    assert short_name(node) == short
