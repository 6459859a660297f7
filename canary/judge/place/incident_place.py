"""Reads the `Place` of an incident from its record.

`incident_place` combines the place of the scope (`place.py`) with the nodes that are down or lost, the
failing users and the network.

    scope   the conditions that separate the failed tests from the others, such as "sent through node a"
    row     the results of one activity, such as sending. It *hurts* if it is failing or slow
    down    a node on which no canary gets a session
    lost    behind a load balancer, a node whose sessions broke and which no canary has reached since
"""

from collections.abc import Iterable, Sequence
from itertools import chain

from msgspec.structs import replace

from canary.events import (
    Activity,
    Doubt,
    ErrorClass,
    FailingDelivery,
    FailingFunction,
    FailingUsers,
    Incident,
    Kind,
    LostNode,
    ResultRow,
    RowAlarm,
)
from canary.judge.place.certainty import CERTAIN_ODDS, is_refusal
from canary.judge.place.failing_paths import FailingPaths, joined_paths
from canary.judge.place.place import Place, scope_place
from canary.judge.place.suspects import described_parts, is_down, is_on_a_link
from canary.judge.record.rates import NEARLY_ALL, STRETCH_CALLS_MIN
from canary.judge.share.leading import has_share, is_sample, leading_row
from canary.judge.share.sums import stated_rows
from canary.judge.timeline.rollouts import SOON_S, WORKED_S


def incident_place(incident: Incident) -> Place:
    """Return the place of an incident. A ticket about nodes has none, because its headline names them."""
    if incident.network_cause:  # the nodes at which tests fail first are then a matter of chance
        return Place(network=incident.path, is_chat_down=is_down(incident))
    match incident.subject:
        case FailingUsers() as users:
            return Place(users=users)
        case FailingFunction():  # its first probe after a change may come much later
            place, within_s = _functions_place(incident), SOON_S
        case FailingDelivery():
            place, within_s = _delivery_place(incident), WORKED_S
        case _:
            return Place()
    # Neither chance nor an account explains why a failure begins just when its nodes are changed.
    began_with_change = any(abs(wall - incident.onset_wall) <= within_s for wall in _changes(incident, place))
    return replace(place, network=incident.path, doubt=None if began_with_change else place.doubt)


def _changes(incident: Incident, place: Place) -> list[float]:
    """Return when the failing nodes got a build, or were started by a suspect rollout."""
    walls = [deploy.wall for deploy in incident.deploys if deploy.node in place.nodes]
    if incident.rollout and incident.rollout.is_suspect:
        walls += [start.wall for start in incident.rollout.starts]
    return walls


def _functions_place(incident: Incident) -> Place:
    all_paths: list[FailingPaths] = []
    has_rivals = False
    doubt = None
    for part in described_parts(incident):
        if part.kind is not Kind.UNMEASURED:
            place = scope_place(part.scope, part.kind, part.topology, function=part.function)
            all_paths += place.paths
            has_rivals = has_rivals or place.has_rivals
            doubt = doubt or place.doubt
    return Place(joined_paths(all_paths), has_rivals, doubt=doubt)


def _delivery_place(incident: Incident) -> Place:
    if is_down(incident):
        return Place(down=tuple(incident.down_nodes), is_chat_down=True)
    rows = stated_rows(incident)
    place = scope_place(incident.scope, incident.kind, incident.topology, rows, incident.pattern)
    if place.nodes and _fails_everywhere(incident, place, rows):
        return Place()
    if place.doubt is Doubt.ONE_ACCOUNT and _is_beyond_one_account(incident, place, rows):
        odds = (rule.basis.odds for rule in incident.scope.rules if rule.basis and rule.doubt)
        place = replace(place, doubt=Doubt.CHANCE if min(odds) < CERTAIN_ODDS else None)
    # `down_shards` have no session at all. With such a shard, no single nodes are listed as down.
    down = () if incident.down_shards else tuple(incident.down_nodes)
    lost = _lost_nodes(incident, rows, place.nodes) if incident.topology.is_balanced else ()
    if is_on_a_link(incident.scope):  # only the clients of a region fail, so its link may be at fault
        return place
    if not (down or lost):
        return place
    place = replace(
        place,
        paths=_unexplained_paths(place.paths, down, lost),
        down=down,
        lost=lost,
        others_work=False,
        is_way_in=False,
        refuses_logins=any(_is_refused_login(row) for row in rows),
    )
    place = replace(place, doubt=_doubt_beside_outage(incident, place, rows))
    return replace(place, working=_working_nodes(incident, rows, place))


def _fails_everywhere(incident: Incident, place: Place, rows: Sequence[ResultRow]) -> bool:
    """Return True if nearly all tests fail, also outside `place`.

    A row follows a growth at once. The scope counts older tests too, and may still name only the first node.
    """

    def is_beyond_place(row: ResultRow) -> bool:
        if is_sample(row):
            return row.tests >= STRETCH_CALLS_MIN and not row.node
        return any(set(pair).isdisjoint(place.nodes) for pair in row.node_pairs)

    total = (row for row in rows if row.alarm is RowAlarm.OWN and row.share >= NEARLY_ALL)
    return not incident.has_stopped and any(map(is_beyond_place, total))


def _is_beyond_one_account(incident: Incident, place: Place, rows: Sequence[ResultRow]) -> bool:
    """Return True if the account works elsewhere, or if calls fail at the place as no account makes them.

    That several activities fail is not enough, because a banned account is refused in all of them.
    """
    if set(place.nodes) & set(incident.cleared_nodes):
        return True
    at_place = (row for row in rows if row.node_pairs and {*chain(*row.node_pairs)} <= {*place.nodes})
    return any(row.alarm is RowAlarm.OWN and row.code and not is_refusal(row.code) for row in at_place)


def _doubt_beside_outage(incident: Incident, place: Place, rows: Sequence[ResultRow]) -> Doubt | None:
    """Return the doubt about a place with an outage. A node only seems down if it refuses one account."""
    may_be_up = set(place.down) - set(incident.cleared_nodes)
    for row in rows:
        if may_be_up and row.kind is Kind.DETACHED and row.failed == 1 and is_refusal(row.code):
            return Doubt.ONE_ACCOUNT
    return place.doubt if place.paths else None


def _unexplained_paths(
    all_paths: Iterable[FailingPaths], down: Sequence[str], lost: Sequence[LostNode]
) -> tuple[FailingPaths, ...]:
    """Return the paths whose failures the nodes that are down or lost do not explain."""
    gone = {*down, *(node.name for node in lost)}
    unexplained = []
    for paths in all_paths:
        # Lost sessions explain failures everywhere, and those of single clients.
        if paths.is_everywhere or paths.is_of_some_clients:
            continue
        if paths.nodes and gone.issuperset(paths.nodes):
            continue
        still_up = set(paths.at_nodes) - set(down)
        unexplained.append(replace(paths, at_nodes=tuple(sorted(still_up))))
    return tuple(unexplained)


def _is_refused_login(row: ResultRow) -> bool:
    return (
        row.activity is Activity.CONNECT and row.code is not None and row.code.error_class is ErrorClass.LOGIN
    )


def _lost_nodes(incident: Incident, rows: Sequence[ResultRow], blamed: Sequence[str]) -> tuple[LostNode, ...]:
    """Return the nodes behind a load balancer that seem to have died, if that explains the failure.

    Only sessions that were lost after the last deploy count. `blamed` are the nodes that the scope names.
    The result is empty in these cases too:

    * A blamed node is not lost. The result would contradict the scope.
    * Only blamed nodes are lost. The result would add nothing.
    * Several nodes are lost, and no canary is connected anywhere.
    """
    # A dead node makes a part of the calls fail. It does not explain that messages are slow or missing.
    row = leading_row(rows)
    if incident.has_stopped or row is None or row.activity is Activity.RECEIVE or not row.failed:
        return ()
    if row.share >= NEARLY_ALL and has_share(row):
        return ()  # all calls fail, so the other nodes do too
    last_deploy_wall = incident.deploys[-1].wall if incident.deploys else 0.0
    lost: list[LostNode] = []
    for results in incident.measured:
        lost += [node for node in results.lost_nodes if node.wall > last_deploy_wall]
    are_all_lost = len(lost) > 1 and not any(results.connected_nodes for results in incident.measured)
    include_blamed_and_more = {node.name for node in lost} > set(blamed)
    if are_all_lost or not include_blamed_and_more:
        return ()
    return tuple(lost)


def _working_nodes(incident: Incident, rows: Sequence[ResultRow], place: Place) -> tuple[str, ...]:
    """Return the connected nodes outside `place`, if messages are known to arrive there."""
    receive = {row.activity: row for row in rows}.get(Activity.RECEIVE)
    do_messages_arrive = receive is not None and receive.tests > 0 and not receive.hurts
    if incident.has_stopped or place.paths or not do_messages_arrive:
        return ()
    connected: set[str] = set()
    for results in incident.measured:
        connected.update(node.name for node in results.connected_nodes)
    return tuple(sorted(connected - set(place.nodes)))
