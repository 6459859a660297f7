"""Follows the canaries' sessions and the nodes' builds, so that a log can leave out routine renewals."""

from canary.events import UNKNOWN, Attached, CanaryName, Detached

FORGOTTEN_S = 6 * 3600.0
"""A node that no canary uses is forgotten this long after its last new session.

Each deploy may bring new names of nodes.
"""


class KnownSessions:
    """Pass each `Attached` to `attach` and each `Detached` to `detach`, in order."""

    def __init__(self) -> None:
        self.nodes: dict[CanaryName, str] = {}
        """The node of each canary's latest session, even if that has ended."""
        self.builds: dict[str, str] = {}
        """The build that was last logged for each node. The caller notes it when it writes the line."""
        self._connected: set[CanaryName] = set()
        self._attached_at: dict[str, float] = {}

    def attach(self, event: Attached) -> bool:
        """Record a new session.

        Return False if it only replaces a working one, on a node that runs its known build.
        """
        is_logged = event.node in self.builds and event.build in (UNKNOWN, self.builds[event.node])
        is_renewal = event.canary in self._connected and is_logged
        self._connected.add(event.canary)
        self.nodes[event.canary] = event.node
        if event.node not in self._attached_at:
            self._forget_nodes(unused_since_at=event.at - FORGOTTEN_S)
        self._attached_at[event.node] = event.at
        return not is_renewal

    def note_build(self, node: str, build: str) -> None:
        """Record a logged build. An unknown one replaces none: the chat may name it only to subscribers."""
        if build != UNKNOWN or node not in self.builds:
            self.builds[node] = build

    def is_connected(self, canary: CanaryName) -> bool:
        return canary in self._connected

    def detach(self, event: Detached) -> None:
        self._connected.discard(event.canary)

    def _forget_nodes(self, unused_since_at: float) -> None:
        for node in self._attached_at.keys() - self.nodes.values():
            if self._attached_at[node] < unused_since_at:
                del self._attached_at[node]
                self.builds.pop(node, None)
