"""The input and the result of the choice of a next step: `Findings` and `Advice`.

`next_step.py` chooses the advice, and `advice_words.py` words it.
"""

from typing import NamedTuple

from msgspec import Struct

from canary.events import (
    Activity,
    ErrorClass,
    ErrorCode,
    Kind,
    NodeCoverage,
    ResultRow,
    RowState,
    Topology,
    Unobserved,
)
from canary.events.heartbeats import Word
from canary.functions import TEXT
from canary.judge.place.place import Place
from canary.outputs.briefing.suspect_changes import Suspects

NEW_NODES = "the new nodes"
"""The name in an advice for the nodes of a rollout."""

LIMIT_STATUSES = (429, 503)
"""The HTTP statuses with which proxies refuse too many connections. 503 is the default of nginx."""


class Remedy(Word):
    """What the person on call should do."""

    ROLL_BACK = "roll-back"
    UNDO_ROLLOUT = "undo-rollout"
    TAKE_OUT = "take-out"
    CLOSE_CONNECTIONS = "close-connections"
    CHECK_LOST_NODE = "check-lost-node"
    READ_LOGS = "read-logs"
    FIND_RESTARTING = "find-restarting"
    CHECK_SERVERS = "check-servers"
    CHECK_SHARED = "check-shared"
    CHECK_NODE_LINKS = "check-node-links"
    CHECK_FEDERATION = "check-federation"
    CHECK_ROOMS_SERVER = "check-rooms-server"
    CHECK_NETWORK = "check-network"
    CHECK_REGION = "check-region"
    TRY_ELSEWHERE = "try-elsewhere"
    RENEW_CERTIFICATE = "renew-certificate"
    CHECK_HTTP2 = "check-http2"
    CHECK_DNS = "check-dns"
    CHECK_PODS = "check-pods"
    CHECK_SELECTOR = "check-selector"
    CHECK_WAY_IN = "check-way-in"
    CHECK_RATE_LIMIT = "check-rate-limit"
    SLOW_DOWN = "slow-down"
    CHECK_LOGIN = "check-login"
    CHECK_SCRIPT = "check-script"
    CHECK_DESCRIPTION = "check-description"
    CHECK_FUNCTION = "check-function"
    CHECK_ACCOUNTS = "check-accounts"
    RECONNECT_CLIENTS = "reconnect-clients"
    CHECK_SUBSCRIPTIONS = "check-subscriptions"
    TEST_NODES = "test-nodes"
    TEST_OLD_CLIENT = "test-old-client"
    CHECK_TEST_CLIENTS = "check-test-clients"
    REACH_MORE_NODES = "reach-more-nodes"
    REMOVE_PEOPLE = "remove-people"
    CHECK_PROXY = "check-proxy"
    AWAIT_TESTS = "await-tests"
    READ_CHAT_LOGS = "read-chat-logs"
    CHECK_TIME_LIMIT = "check-time-limit"
    CHECK_ROLLOUT = "check-rollout"
    TRY_OTHER_ACCOUNT = "try-other-account"

    @property
    def changes_production(self) -> bool:
        """True if it does harm at the wrong place. All other remedies only have the reader look."""
        moves_clients = self in (Remedy.TAKE_OUT, Remedy.CLOSE_CONNECTIONS, Remedy.RECONNECT_CLIENTS)
        return moves_clients or self in (Remedy.ROLL_BACK, Remedy.UNDO_ROLLOUT)


class Advice(Struct, frozen=True):
    """The next step: an action, with the builds, nodes, regions or functions to which it applies."""

    action: Remedy
    names: tuple[str, ...] = ()
    to_build: str = ""
    """For a rollback: the build to return to, if that is not the previous one."""


class Findings(NamedTuple):
    """The measured facts on which advice depends."""

    place: Place
    kind: Kind | None = None
    """The kind of the alarm. None for a ticket about nodes."""
    row: ResultRow | None = None
    """The row of results that the headline states."""
    topology: Topology = Topology()
    suspects: Suspects = Suspects()
    function: str = TEXT
    is_rate_limited: bool = False
    restarting: tuple[str, ...] | None = None
    """The nodes that keep restarting; empty if they have no names. None if no node does."""
    coverage: NodeCoverage | None = None
    """Set in the ticket for too few tested nodes."""
    has_people: bool = False
    """True in the ticket for people in the rooms of the heartbeats."""
    unobserved: Unobserved | None = None
    """Set if the incident is closed without proof."""
    unreached: tuple[str, ...] = ()
    """The failing nodes that are no longer tested, because a load balancer has moved the test clients."""
    unlisted: tuple[str, ...] = ()
    """The nodes that have left the list of nodes, and still have connections."""
    has_no_session: bool = False
    """True if the row for connect shows that all test clients have lost their sessions."""
    doubted_steps: tuple[str, ...] = ()
    """In `canary check`: the steps of the chat's description in which a mistake would cause the failure."""
    is_alert: bool = False
    """True permits the general advice of the last two `STEPS`. It is False in a spot check, which has steps
    of its own for that case."""
    rows: tuple[ResultRow, ...] = ()
    breaks_at_age: bool = False
    """True if the connections break at one age."""
    sessions: int = 0
    """How many sessions the test clients hold."""
    limit_code: ErrorCode | None = None
    """The error with which a limit on connections has made the trial of an added test client fail."""

    @property
    def may_be_at_limit(self) -> bool:
        """True if canary's own sessions may have used up a limit on connections.

        A trial has then met a limit, and new connections fail with the same error, which is one that a limit
        gives. No node explains that, and the open connections get their messages.
        """
        rows = {row.activity: row for row in self.rows}
        connect, receive, code = rows.get(Activity.CONNECT), rows.get(Activity.RECEIVE), self.limit_code
        if connect is None or receive is None or code is None or not self.sessions:
            return False
        if self.breaks_at_age or (code.status and code.status not in LIMIT_STATUSES):
            return False
        is_refused_alike = connect.failed > 0 and connect.code == code
        return is_refused_alike and receive.state is RowState.OK and not self.place.nodes

    @property
    def fails_only_over_http2(self) -> bool:
        return bool(self.row and self.row.code and self.row.code.only_http2)

    @property
    def error_class(self) -> ErrorClass | None:
        if self.is_rate_limited:
            return ErrorClass.RATE_LIMIT
        return self.row.code.error_class if self.row and self.row.code else None
