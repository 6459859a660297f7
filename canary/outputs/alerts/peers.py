"""The keys of alerts that agents have in common without a common log, as across a cut link.

Each of them sends its own events, and PagerDuty joins those with one key. An agent lists its keys in `alerts`
of its status. One that finds no key there computes it from shard, day and the ids of all agents.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import count

from canary.events import Incident
from canary.functions import TEXT
from canary.outputs.alerts.fleet.answers import PeerAnswers
from canary.outputs.status.agent_status import AgentStatus


def alert_key(name: str) -> str:
    """Return a short key for an alert with this name, which may be of any length."""
    return f"canary-{blake2b(name.encode(), digest_size=16).hexdigest()}"


def first_keys(incident: Incident, answers: PeerAnswers, suffix: str) -> Iterator[str]:
    """Yield keys for the first page, in an order that is the same in every agent of one installation."""
    # With the day in them, an alert that no agent was left to end does not swallow the pages of later days.
    shard, day = min(incident.shards, default=""), incident.opened_wall // 86400
    agents = {answers.own_id, *(peer.known.id for peer in answers.peers)} - {""}
    place = "/".join([answers.fleet, *sorted(agents), shard, f"{day:.0f}"])
    if incident.function != TEXT:
        place += f"/{incident.function}"
    elif incident.node_ticket:  # a page of the shard must not get the key of this ticket
        place += f"/{incident.node_ticket}"
    yield alert_key(place) + suffix
    for number in count():
        yield alert_key(f"{place}/{incident.kind.value}/{number}") + suffix


def keys_after(key: str, suffix: str) -> Iterator[str]:
    """Yield keys for a further page, in an order that is the same in every agent that has `key`."""
    while True:
        key = alert_key(key) + suffix
        yield key


def listed_keys(
    statuses: Iterable[AgentStatus], destination: str, suffix: str
) -> Iterator[tuple[Incident, str]]:
    """Yield each open incident of these peers with its key at one service."""
    for status in statuses:
        incidents: dict[str, Incident] = {incident.id: incident for incident in status.incidents}
        for alert in status.alerts:
            # A key has no suffix if its agent had no peers when it paged.
            is_here = alert.key.endswith(suffix) if "." in alert.key else alert.destination == destination
            if suffix and is_here and alert.incident in incidents:
                yield incidents.pop(alert.incident), alert.key
