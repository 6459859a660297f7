"""Behind one address, the answers to reads name the node at which they fail."""

import pytest

from canary.events import Activity, Aspect, Attached, Canary, CanaryName, Tried
from canary.judge.results.calls import CallResults
from canary.judge.results.rows import Alarms, row_of

CANARIES = {
    node: Canary(CanaryName(f"at-{node}"), "here", "chat", "http://door", sends=True) for node in ("n1", "n2")
}


@pytest.mark.parametrize(
    ("failing", "working", "named"),
    [
        ("n2", ["n1"], "n2"),
        ("n2", [], None),  # all reads may go to one node, and the others may fail too
        ("<NOSRV>", ["n1", "n2"], None),
    ],
)
def test_failed_reads_name_a_known_node_if_reads_work_at_another(failing, working, named):
    calls = CallResults(CANARIES.values(), restart_s=5.0)
    for node, canary in CANARIES.items():
        calls.observe(Attached(canary.name, 0.0, node, "b1", node))
    for second in range(1, 6):
        for node in (failing, *working):
            error = "HTTP 500" if node == failing else ""
            calls.observe(Tried(CANARIES["n1"].name, Aspect.READ, second, second + 0.1, error, node=node))
    row = row_of(Activity.HISTORY, calls.calls("chat", Aspect.READ, 0.0, 0.0), Alarms())
    assert (row.node and row.node.name) == named
