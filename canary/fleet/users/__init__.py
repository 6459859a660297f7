"""Do all accounts of a shard with `users` work? Makes the visits that the judge requests.

`canary.judge.users` explains the method. Begin with `start_visits` below. `visits.py` makes one visit, and
`spares.py` creates the spare users.
"""

from collections.abc import Callable, Sequence

import trio

from canary.events import Attached, CanaryName, EventHandlers, UserChosen, VisitDue
from canary.events.fleet_memory import FleetMemory
from canary.fleet.bugs import BugReporter
from canary.fleet.client import Client
from canary.fleet.sender import ReportFact
from canary.fleet.users.visits import Visits
from canary.plan import Plan


def start_visits(
    nursery: trio.Nursery,
    plan: Plan,
    clients: Sequence[Client],
    tell: ReportFact,
    bugs: BugReporter,
    say: Callable[[str], None],
    memory: FleetMemory | None = None,
) -> EventHandlers:
    """Start a task for the visits of each shard with `users`. Return the handlers for the judge's events."""
    visits_by_canary: dict[CanaryName, Visits] = {}
    for shard in plan.spare_users:
        shard_clients = [client for client in clients if client.canary.shard == shard]
        # The senders in the shard's own region come first.
        shard_clients.sort(key=lambda client: not plan.is_at_home(client.canary))
        accepted = memory.users.setdefault(shard, set()) if memory else None
        shard_visits = Visits(plan, shard_clients, tell, bugs, say, accepted)
        visits_by_canary |= {client.canary.name: shard_visits for client in shard_clients}
        nursery.start_soon(shard_visits.run)
    clients_by_name = {
        client.canary.name: client for client in clients if client.canary.name in visits_by_canary
    }

    def note_session(session: Attached) -> None:
        if session.canary in visits_by_canary:
            visits_by_canary[session.canary].is_prepared.set()

    def request(visit: VisitDue) -> None:
        visits_by_canary[visit.canary].request(visit)

    def change_user(chosen: UserChosen) -> None:
        clients_by_name[chosen.canary].change_user(chosen.user)

    return EventHandlers({Attached: note_session, VisitDue: request, UserChosen: change_user})
