"""A rollout that breaks a canary's own account, through the whole judge: it is one incident from its first
node on.
"""

from dataclasses import replace

import pytest

from canary.events import Attached, CanaryName, Change, UserChosen, VisitDue, Visited
from canary.functions import TEXT
from canary.outputs.briefing import briefing
from tests.judge.probed_fleet import ProbedFleet, plan_with

SPARES = tuple(CanaryName(f"spare-{number}") for number in range(21))
PLAN = replace(plan_with([], period_s=2.0), spare_users={"chat": SPARES})
NODE_OF = {canary.name: canary.node for canary in PLAN.canaries}
DEAF = PLAN.canaries[0].name


class Rollout(ProbedFleet):
    """The account of the canary on n1 gets no messages on the nodes in `broken`.

    `dead` gets none for any account.
    """

    def __init__(self) -> None:
        self.broken: set[str] = set()
        self.dead = ""
        self.user_on_n1 = DEAF
        super().__init__(PLAN, lambda function, sender, receiver, at: self._fate(receiver))

    def _fate(self, node: str) -> str:
        is_deaf = node == "n1" and node in self.broken and self.user_on_n1 == DEAF
        return "lost" if is_deaf or node == self.dead else ""

    def roll(self, build: str, *nodes: str) -> None:
        for node in nodes:
            self.deploy(node, build)
        self.broken = self.broken | set(nodes) if build == "b7" else set()

    def _keep(self, findings) -> None:
        super()._keep(findings)
        for finding in findings:
            match finding:
                case VisitDue(canary, user):
                    node = NODE_OF[canary]
                    is_deaf = node == self.dead or (user == DEAF and node in self.broken)
                    self.put(TEXT, Visited(canary, user, self.now, self.now + 0.5, True, not is_deaf))
                case UserChosen(canary, user):
                    self.user_on_n1 = user
                    build = "b7" if self.broken else "v1"
                    self.put(TEXT, Attached(canary, self.now, "n1", build, "c", user=user))


@pytest.fixture
def fleet() -> Rollout:
    fleet = Rollout()
    fleet.run(20).roll("b7", "n1")
    assert len(fleet.run(50).opened) == 1
    return fleet


def test_the_incident_of_the_first_node_goes_on_as_that_of_the_users(fleet):
    fleet.roll("b7", "n2", "n3")
    incident = fleet.run(200).changes[-1].incident
    assert all(change.incident.is_failing for change in fleet.changes)
    assert (incident.users.names, incident.alerted_wall) == ((DEAF,), fleet.opened[0].alerted_wall)
    assert briefing(incident).next_step == "Next: roll back b7."

    fleet.roll("v1", "n1", "n2", "n3")
    last = fleet.run(350).changes[-1]
    assert {change.incident.id for change in fleet.changes} == {incident.id}
    assert last.change is Change.RESOLVED
    assert last.incident.duration_s == pytest.approx(180, abs=8)


def test_the_node_pages_again_if_it_then_fails_for_all_accounts(fleet):
    fleet.roll("b7", "n2", "n3")
    fleet.run(120).dead = "n1"
    _, second = fleet.run(180).opened
    assert second.users is None
