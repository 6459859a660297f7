"""Adds up the rows of several shards or agents, so that an incident states one row for each activity."""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain

from msgspec.structs import replace

from canary.events import (
    Activity,
    CommonNode,
    ConnectedNode,
    FailureRecord,
    Kind,
    LostNode,
    ResultRow,
    ShardResults,
)
from canary.judge.place.evident import Path
from canary.judge.share.leading import is_sample
from canary.judge.share.rows import NODE_PAIRS_MAX, kinds_in_order, row_priority


def stated_rows(failure: FailureRecord) -> tuple[ResultRow, ...]:
    """Return the rows of all its shards: the latest, or the worst if it has stopped."""
    if failure.has_stopped:
        return summed(results.worst for results in failure.measured)
    return summed(results.recent for results in failure.measured)


def has_vacant_nodes(failure: FailureRecord) -> bool:
    """Return True if a known node has no canary, or if new connections fail behind a load balancer."""
    is_refused = any(row.kind is Kind.UNCONNECTABLE and is_sample(row) for row in stated_rows(failure))
    return failure.vacant_nodes.missed > 0 or is_refused


def summed(lists: Iterable[Sequence[ResultRow]]) -> tuple[ResultRow, ...]:
    """Return one row for each activity, from the rows of several shards or agents."""
    by_activity: dict[Activity, list[ResultRow]] = {}
    for row in chain.from_iterable(lists):
        by_activity.setdefault(row.activity, []).append(row)
    return tuple(_sum(by_activity[activity]) for activity in Activity if activity in by_activity)


def _sum(rows: Sequence[ResultRow]) -> ResultRow:
    """Add up rows of one activity. The one that hurts most gives the state, the error and the latency."""
    main = max(rows, key=lambda row: (row_priority(row), row.tests))
    # The row for connect counts either canaries or attempts, which cannot be added up.
    alike = [row for row in rows if row.tests and _counts_canaries(row) == _counts_canaries(main)]
    if len(alike) < 2:
        return main
    same_state = [row for row in alike if row.state is main.state]
    node_pairs = set[Path]().union(*(row.node_pairs for row in same_state))
    send_shares = [row.send_share for row in (main, *alike) if row.send_share is not None]
    tests = sum(row.tests for row in alike)
    kinds = Counter[Kind]()
    for row in alike:
        kinds += Counter(dict(row.kinds))
    return replace(
        main,
        tests=tests,
        kinds=kinds_in_order(kinds, tests, {main.kind} if main.kind else set()),
        failed=sum(row.failed for row in alike),
        slow=sum(row.slow for row in alike),
        node=_node_of_all(same_state),
        is_exact=all(row.is_exact for row in alike),
        is_partial=any(row.is_partial for row in alike),
        is_steady=all(row.is_steady for row in same_state),
        node_pairs=tuple(sorted(node_pairs))[:NODE_PAIRS_MAX],
        send_share=send_shares[0] if send_shares else None,
        from_wall=min(row.from_wall for row in alike),
        until_wall=max(row.until_wall for row in alike),
    )


def _counts_canaries(row: ResultRow) -> bool:
    return row.kind is Kind.DETACHED


def _node_of_all(rows: Sequence[ResultRow]) -> CommonNode | None:
    """Return the node that each of the rows names. None if they do not agree."""
    nodes = [row.node for row in rows if row.node]
    if len(nodes) < len(rows) or len({node.name for node in nodes}) != 1:
        return None
    is_sender = any(node.is_sender for node in nodes)
    is_receiver = any(node.is_receiver for node in nodes)
    return CommonNode(nodes[0].name, is_sender, is_receiver)


def combined_results(records: Iterable[Sequence[ShardResults]]) -> tuple[ShardResults, ...]:
    """Return the results that several agents have of one incident, as one record for each shard."""
    by_shard: dict[str, list[ShardResults]] = {}
    for results in chain.from_iterable(records):
        by_shard.setdefault(results.shard, []).append(results)
    return tuple(_of_one_shard(of_agents) for of_agents in by_shard.values())


def _of_one_shard(of_agents: Sequence[ShardResults]) -> ShardResults:
    connected: dict[str, ConnectedNode] = {}
    lost: dict[str, LostNode] = {}
    faulty_builds = set[str]()
    retested_nodes = set[str]()
    untested_nodes = set[str]()
    for results in of_agents:
        connected.update({node.name: node for node in results.connected_nodes})
        lost.update({node.name: node for node in results.lost_nodes})
        faulty_builds.update(results.faulty_builds)
        retested_nodes.update(results.retested_nodes)
        untested_nodes.update(results.untested_nodes)
    return ShardResults(
        shard=of_agents[0].shard,
        recent=summed(results.recent for results in of_agents),
        worst=summed(results.worst for results in of_agents),
        lost_nodes=tuple(lost[name] for name in sorted(lost) if name not in connected),
        connected_nodes=tuple(connected[name] for name in sorted(connected)),
        faulty_builds=tuple(sorted(faulty_builds)),
        retested_nodes=tuple(sorted(retested_nodes)),
        untested_nodes=tuple(sorted(untested_nodes - connected.keys())),
    )
