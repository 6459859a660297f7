"""What the failures behind a load balancer have in common, where no label of a scope describes it."""

from msgspec import Struct

from canary.events.heartbeats import Word


class Form(Word):
    """The patterns in which some connections fail while others work, such as only the older ones."""

    SPLIT = "split"
    """Messages arrive within groups of clients, and none passes between the groups."""
    SCATTERED = "scattered"
    """Each message reaches at most one group of clients, whoever sends it. Sends meet different nodes."""
    OLD_DEAF = "old_deaf"
    """The older sessions get no messages. Those that were opened during the failure get all."""
    NEW_DEAF = "new_deaf"
    """The newer sessions have never got a message. The older ones get all."""
    NEW_REFUSED = "new_refused"
    """Calls fail, and no new session opens. The open sessions stay."""


class Pattern(Struct, frozen=True, gc=False):
    """A pattern in the failing connections, such as two groups of clients that miss each other's messages."""

    form: Form
    groups: tuple[tuple[str, ...], ...] = ()
    """The nodes of each group, the smallest group first. Nodes without a name are not listed."""
    is_history_incomplete: bool = False
    """True if lookups have missed messages since the groups formed, which may have separate stores."""
    confining_nodes: tuple[str, ...] = ()
    """For `scattered`, if some messages reach all groups: each missing one has reached the clients of just
    one of these nodes."""
