"""Finds the deploys that may have caused a failure, and which of their builds are gone again.

A `Deploy` is the moment at which one node was first seen with another build: it replaces the build `was` by
`build`. At each pass of an open incident, `incident/suspects.py` stores the result of `deploys_of` in
`failure.deploys`, and then asks for `gone_builds`. A gone build is *cleared* if the failure has outlasted it,
and else *withdrawn*. The failure lists both.

For example, a failure begins at 12:00 on nodes that all ran b1:

    11:59   n1 gets b2                     listed: the last deploy of n1 before the onset
    12:01   n2 gets b2                     listed: the suspect build spreads
    12:05   n1 gets b3, which fails too    listed: a second deploy of n1
    12:09   n1 and n2 return to b1         not listed: a rollback. Now b2 and b3 are gone
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from operator import attrgetter

from canary.events import Deploy
from canary.judge.place.evident import nodes_in
from canary.judge.record.outline import Outline
from canary.judge.timeline.builds import NO_NAMES
from canary.judge.timeline.timeline import Timeline

BEFORE_S = 600.0
"""A deploy is reported with an incident if it is at most this much older than the onset."""

AFTER_S = 5.0
"""A deploy may be seen this much later than its first effect, because a canary must reconnect to see it."""

PROVEN_FAILURES = 10
"""The build of a second deploy fails too if the scope names it with at least so many failed tests. Fewer
may have been under way while it was deployed."""

ShardAndNode = tuple[str, str]


def deploys_of(timeline: Timeline, failure: Outline) -> tuple[Deploy, ...]:
    """Return the deploys that may have caused a failure, oldest first, at most two for each node.

    A node's *main* deploy is its last one before the onset, or the later one that brought it a suspect build.
    Its *second* deploy follows that, and has brought a new build which fails too.

    `failure.deploys` is searched too, because the timeline lacks the deploys of the agent's earlier runs.
    """
    deploys = [
        deploy for deploy in (*failure.deploys, *timeline.builds.deploys) if deploy.shard in failure.shards
    ]
    deploys = [deploy for deploy in deploys if not _had_gone(timeline, failure, deploy)]
    deploys.sort(key=attrgetter("wall"))
    before_onset = _last_before_onset(failure, deploys)
    main_deploys = _with_spread_of_suspects(failure, before_onset, deploys)
    second_deploys = _second_deploys(failure, main_deploys, deploys)
    return tuple(sorted([*main_deploys.values(), *second_deploys], key=attrgetter("wall")))


def _last_before_onset(failure: Outline, deploys: Sequence[Deploy]) -> dict[ShardAndNode, Deploy]:
    """Return the last deploy of each node shortly before the onset. `deploys` are oldest first."""
    by_node: dict[ShardAndNode, Deploy] = {}
    for deploy in deploys:
        if -BEFORE_S <= deploy.wall - failure.onset_wall <= AFTER_S:
            by_node[deploy.shard, deploy.node] = deploy
    return by_node


def _with_spread_of_suspects(
    failure: Outline, before_onset: Mapping[ShardAndNode, Deploy], deploys: Sequence[Deploy]
) -> dict[ShardAndNode, Deploy]:
    """Return `before_onset`, with the later deploy that first brought a suspect build to each other node."""
    suspects = _suspect_builds(failure, before_onset.values())
    by_node = dict(before_onset)
    for deploy in deploys:
        if deploy.wall <= failure.onset_wall or deploy.build not in suspects:
            continue
        chosen = by_node.get((deploy.shard, deploy.node))
        if chosen is None or chosen.build not in suspects:
            by_node[deploy.shard, deploy.node] = deploy
    return by_node


def _suspect_builds(failure: Outline, before_onset: Collection[Deploy]) -> set[str]:
    """Return the last build that was deployed before the onset, and those that the scope names.

    A build of the scope is left out if it is an old one, which a deploy before the onset has replaced.
    """
    builds = set(failure.scope.builds) - {deploy.was for deploy in before_onset}
    if before_onset:
        builds.add(max(before_onset, key=attrgetter("wall")).build)
    return builds


def _second_deploys(
    failure: Outline, main_deploys: Mapping[ShardAndNode, Deploy], deploys: Iterable[Deploy]
) -> Iterable[Deploy]:
    """Return for each node the last deploy after its main one that has brought a new build which fails too.

    Such a build, as from an attempted fix, may have the same fault or a worse one. A rollback is not listed:
    if the failure goes on with the old build, the deploys were not its cause.
    """
    old_builds = {deploy.was for deploy in main_deploys.values()}
    proven_builds = failure.scope.only(lambda rule: rule.inside.missed >= PROVEN_FAILURES).builds
    by_node = {}
    for deploy in deploys:
        main = main_deploys.get((deploy.shard, deploy.node))
        if main is None or deploy.wall <= main.wall:
            continue
        is_new_build = deploy.build != main.build and deploy.build not in old_builds
        # If the failure has outlasted the replaced build, it goes on with this one.
        fails_too = deploy.build in proven_builds or deploy.was in failure.cleared_builds
        is_listed_already = deploy in failure.deploys
        if is_new_build and (fails_too or is_listed_already):
            by_node[deploy.shard, deploy.node] = deploy
    return by_node.values()


def gone_builds(timeline: Timeline, failure: Outline) -> tuple[str, ...]:
    """Return the builds that may have caused a failure, and that no node of its shards runs any more."""
    running = {build for shard in failure.shards for build in timeline.builds.running(shard)}
    if not running or running & NO_NAMES:
        return ()  # the build of some node is unknown, and may be a suspect one
    suspects = {deploy.build for deploy in failure.deploys}
    if not suspects:
        # No deploy was seen, so the builds of the scope are the suspects. But `running` comes from sessions.
        # It also lacks a build that has only answered calls, as after an upgrade in place, although that
        # still runs. So only builds count on which a canary has had a session.
        had_sessions = {*timeline.builds.left_builds, *failure.withdrawn_builds, *failure.cleared_builds}
        suspects = had_sessions.intersection(failure.scope.builds)
    return tuple(sorted(suspects - running - NO_NAMES))


def _had_gone(timeline: Timeline, failure: Outline, deploy: Deploy) -> bool:
    """Return True if the node of a deploy had left before the failure began, and is not blamed for it."""
    lost = {node.name for results in failure.measured for node in results.lost_nodes}
    if deploy.node in lost | nodes_in(failure.scope):
        return False
    onset_at = failure.onset_wall - timeline.wall_offset_s
    return timeline.was_last_used_before(deploy.shard, deploy.node, onset_at - AFTER_S)
