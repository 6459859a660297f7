"""A stored incident keeps the node that only its rows name."""

import pytest
from msgspec.structs import replace

from canary.events import Activity, CommonNode, Kind, Rate, ResultRow, RowAlarm, RowState, Scope, ShardResults
from canary.outputs.briefing import briefing
from tests.journal.journals import opened
from tests.outputs.records import incident, incident_changed


@pytest.mark.parametrize(
    ("activity", "kind", "node", "field"),
    [
        (Activity.RECEIVE, Kind.UNDELIVERED, CommonNode("n7", True, False), "senders"),
        (Activity.RECEIVE, Kind.UNDELIVERED, CommonNode("n7", True, True), "around"),
        (Activity.HISTORY, Kind.UNREADABLE, CommonNode("n7", False, False), "at_nodes"),
    ],
)
def test_the_node_of_the_leading_row_is_the_place_if_the_scope_has_none(path, activity, kind, node, field):
    row = ResultRow(activity, RowState.FAILING, 18, 6, kinds=((kind, 6),), alarm=RowAlarm.OWN, node=node)
    measured = (ShardResults("us-east", (row,), (row,)),)
    old = replace(incident(resolved=True), kind=kind, scope=Scope((), Rate(6, 18)), measured=measured)
    with opened(path) as journal:
        journal.append([replace(incident_changed(), incident=old)])
        (stored,) = journal.incidents()
    assert [getattr(one, field) for one in briefing(stored).place.paths] == [("n7",)]
