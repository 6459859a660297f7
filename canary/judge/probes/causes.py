"""Answers whether a probe may have failed for another cause than its function.

The causes are failing heartbeats (*text*), a failing account, and the restart of a node. `TextHealth` records
them by node and user, and this module looks them up for the route of a probe.
"""

from collections.abc import Collection

from canary.events import CanaryName, Route
from canary.judge.probes.health import TextHealth
from canary.probe_plan import ProbeGroup


class OtherCauses:
    """The other causes for the probes of one function on one shard.

    `down_s` is the setting `session_down`. In the methods, `due_at` is when the failed probe was due, and
    `callers` are the users that have made its failed calls.
    """

    def __init__(self, group: ProbeGroup, health: TextHealth, down_s: float) -> None:
        self._traits = group.function.traits
        self._node_of = {user.name: user.node for user in group.canaries}
        self._health = health
        self._pause_max_s = 2 * down_s
        """As long as the restart of one node may disturb the others, as while they elect a leader."""

    def is_explained(self, route: Route, due_at: float, callers: Collection[CanaryName] = ()) -> bool:
        """Return True if a failure that has an alarm of its own explains that of a probe."""
        return (
            self.has_text_failed(route, due_at)
            or self._health.has_needed_call_failed(self._traits, due_at)
            or self.has_failing_user(route, callers)
        )

    def has_text_failed(self, route: Route, due_at: float) -> bool:
        return self._health.have_messages_failed(*self._nodes_of(route), due_at)

    def has_failing_user(self, route: Route, callers: Collection[CanaryName]) -> bool:
        users = self._health.failing_users | self._health.deaf_users
        return not users.isdisjoint([route.sender, route.receiver, *callers])

    def has_missed_any_node(self, sender: CanaryName, due_at: float) -> bool:
        """Return True if heartbeats from the sender's node are missing anywhere.

        A node that cannot pass a message on may refuse other calls.
        """
        sender_node = self._node_of[sender]
        return any(self._health.has_missed(sender_node, node, due_at) for node in set(self._node_of.values()))

    def has_own_node_restarted(self, route: Route, due_at: float) -> bool:
        return self._health.has_restarted(due_at, self._nodes_of(route))

    def is_explained_by_restart(self, route: Route, due_at: float, failing_since: float) -> bool:
        """Return True if a restart explains a failure on a route that has been failing since that time.

        A restart of one of the route's nodes excuses it for `restart_max_s`, and that of any other node for
        the shorter `_pause_max_s`.
        """
        if self.has_own_node_restarted(route, due_at):
            return due_at < failing_since + self._health.restart_max_s
        return due_at < failing_since + self._pause_max_s and self._health.has_restarted(due_at)

    def _nodes_of(self, route: Route) -> tuple[str, str]:
        return self._node_of[route.sender], self._node_of[route.receiver]
