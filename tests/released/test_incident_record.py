"""`Incident` keeps the order of its arguments, and its parts keep the members of an incident."""

import pytest

from canary.events import FunctionPart, Incident
from canary.outputs.briefing import briefing
from tests.outputs.records import incident

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")

FIELDS = """
id kind shards scope earlier onset_wall opened_wall resolved_wall stored replayed routes examples also
reason counted_wall maintenance paged_wall deliveries unfound deploys outages function is_ticket topology
stranded current worst last_failure_wall recovering escalations late_s is_rate_limited cleared_builds
withdrawn_builds users parts episodes restarting left_nodes has_paused unreached_nodes spans_runs pattern
coverage unobserved path
"""
PROPERTIES = """
node_ticket kind_name network_cause kinds down_shards down_nodes functions is_failing has_stopped
ended_wall duration_s severity alerted_wall phase
"""


def test_each_argument_has_its_released_position():
    names = FIELDS.split()
    made = Incident(*names)
    assert [getattr(made, name) for name in names] == names


def test_a_part_can_be_used_as_an_incident():
    whole = Incident.of(incident())
    part = FunctionPart.of(whole)
    for name in (FIELDS + PROPERTIES).split():
        assert getattr(part, name) == getattr(whole, name), name
    assert part.by_function == part.open_parts == (part,)
    assert (part.is_worse_than(part), part.pages_again_after(part)) == (False, False)
    assert briefing(part) == briefing(whole)
