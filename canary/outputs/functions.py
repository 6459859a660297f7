"""Keeps the present state of each probed function.

It serves the live screen, the live page, `canary status` and the metrics.
A function is `ok` only while each of its probers has a current result and all of these worked.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from canary.config import Shard
from canary.events import FailureRecord, Incident, Kind, Probed, Tier
from canary.functions import FUNCTIONS, TEXT
from canary.judge.probe_results import FunctionState, failed_step_text
from canary.judge.spotcheck.functions import CheckedFunction, check_functions
from canary.lists import first_names_text
from canary.outputs.briefing import short_headline
from canary.outputs.text import duration_text, one_line
from canary.probe_plan import TEAM_MAX, ProbeGroup

OK, SUSPECT, PAGE = (tier.value for tier in Tier)
TICKET = "ticket"
"""An incident is open, of a function that does not page."""
UNKNOWN_STATE = "unknown"
"""Nothing can be judged now, so the state is neither good nor bad."""
STARTING = "starting"
"""Shown in place of `unknown` while a new agent waits for its first results. Programs still read that."""
RECOVERING = "recovering"
"""Shown in place of `page` and `ticket` once the failure has stopped.

Programs still read those, because the incident is open.
"""

FAILING_STATES = (SUSPECT, TICKET, PAGE)

FUNCTION_STATES = (OK, UNKNOWN_STATE, *FAILING_STATES)
"""The gravest is last. `canary.function.state` is the index."""

CELL_WORDS = {
    OK: "ok",
    UNKNOWN_STATE: "?",
    SUSPECT: "failed",
    TICKET: "FAILED",
    PAGE: "FAILED",
    RECOVERING: "better",
}
"""What a table shows for the state of a node."""

REASON_MAX = 200
"""The most letters of an error text."""

NAMED_MAX = 3
"""The most functions, shards or agents that a headline names in one list."""

_RANKS = {name: rank for rank, name in enumerate((TEXT, *FUNCTIONS))}


class FunctionStatus(Struct, frozen=True):
    """The state of one probed function of a shard."""

    shard: str
    function: str
    region: str
    """The region of its probers."""
    state: str
    """`page` or `ticket` while an incident is open, `suspect` if a latest probe failed, `unknown` if one is
    missing, else `ok`.
    """
    text: str
    """The state as a sentence without an end."""
    nodes: dict[str, str] = {}
    """By node: `ok`, `unknown`, or the state of the function if the failures point to this node."""
    availability: float | None = None
    """The share of the latest results that worked, 0 to 1. None if none was judged."""
    is_recovering: bool = False
    """True if its incident is open, and the failure has stopped."""
    is_late: bool = False
    """True if its incident is about results that come late, and not about missing or wrong ones."""

    @property
    def fails(self) -> bool:
        return self.state in FAILING_STATES

    @property
    def gravity(self) -> int:
        """The index of `state` in FUNCTION_STATES. A state of a later version counts as `unknown`."""
        return FUNCTION_STATES.index(self.state if self.state in FUNCTION_STATES else UNKNOWN_STATE)

    @property
    def shown_state(self) -> str:
        return RECOVERING if self.is_recovering else FUNCTION_STATES[self.gravity]

    @property
    def failing_nodes(self) -> list[str]:
        return [node for node, state in self.nodes.items() if state in FAILING_STATES]

    def cell(self, node: str) -> tuple[str, str]:
        """Return the state and the word that a table shows for this function on a node."""
        state = self.nodes.get(node)
        if state not in FAILING_STATES:
            state = OK if state == OK else UNKNOWN_STATE
        elif self.is_recovering:
            state = RECOVERING
        elif self.is_late:
            return state, "LATE"
        return state, CELL_WORDS[state]


class FunctionTable(NamedTuple):
    """The functions of one shard, to be shown by node."""

    shard: str
    nodes: list[str]
    rows: list[FunctionStatus]
    """The functions that fail, gravest first."""
    unmeasured: dict[str, list[str]]
    """The names of those that are not measured, by the reason."""
    working: list[str]
    """The names of the others."""


def rank_of(function: str) -> tuple[int, str]:
    """Return a key that sorts functions as they are shown: text first, and those of a later version last."""
    return _RANKS.get(function, len(_RANKS)), function


def incident_state(incidents: Iterable[FailureRecord]) -> str:
    """Return the state that these open incidents cause."""
    return TICKET if all(incident.is_ticket for incident in incidents) else PAGE


def shown_state(incidents: Iterable[Incident]) -> str:
    """Return the state to show for these open incidents.

    It is that of their functions that still fail, or else `recovering`.
    """
    failing = [part for incident in incidents for part in incident.open_parts if part.is_failing]
    return incident_state(failing) if failing else RECOVERING


def parts_about(incidents: Iterable[Incident], shard: str, function: str) -> list[Incident]:
    """Return the open records of one function of a shard, also from incidents that list several functions."""
    parts = ((incident, part) for incident in incidents for part in incident.open_parts)
    return [whole.only(part) for whole, part in parts if part.function == function and shard in part.shards]


def are_late(parts: Collection[Incident]) -> bool:
    """Return True if there are records, and all are only about results that come late."""
    return bool(parts) and all(part.kind is Kind.LATE and not part.also for part in parts)


def failure_text(probed: Probed) -> str:
    """Return why a probe failed or was not judged.

    That is its remedy, its first failed step, or the reason of a result. Else an empty text.
    """
    texts = [probed.remedy, failed_step_text(probed)]
    texts += [seen.reason or seen.failed.value for seen in probed.observations if seen.failed]
    texts += [seen.reason for seen in probed.observations if not seen.is_judged]
    first_text = next(filter(None, texts), "")
    return one_line(first_text)[:REASON_MAX]


def untested_login_text(shard: str, reason: str) -> str:
    return f"Logging in is not tested on {shard}: {reason.removesuffix('.')}."


def untested_logins(shards: Iterable[Shard]) -> list[str]:
    """Return a sentence for each shard whose settings leave logging in untested."""
    return [untested_login_text(shard.name, shard.login_gap) for shard in shards if shard.login_gap]


def untested_ways_in(shards: Iterable[Shard]) -> list[str]:
    """Return a sentence for each shard whose test clients all bypass the address that users connect to."""
    return [
        f"Only the nodes of {shard.name} are tested, and no ingress or load balancer in front of them. "
        "To test that too, set `public_url`."
        for shard in shards
        if shard.lists_nodes and not (shard.way_in or shard.driver.topology.is_federated)
    ]


def switched_off_text(name: str, reason: str, remedy: str) -> str:
    """Return a sentence without an end about a function that the chat does not offer or permit."""
    return f"{name} is switched off in the chat ({reason}); {remedy.removesuffix('.')}"


def function_tables(functions: Iterable[FunctionStatus]) -> list[FunctionTable]:
    """Return a table for each shard, the one with the gravest function first."""
    by_shard = defaultdict[str, list[FunctionStatus]](list)
    for status in sorted(functions, key=_gravest_first):
        by_shard[status.shard].append(status)
    return [_table(shard, statuses) for shard, statuses in by_shard.items()]


def _table(shard: str, statuses: Sequence[FunctionStatus]) -> FunctionTable:
    nodes = {node for status in statuses for node in status.nodes}
    table = FunctionTable(shard, sorted(nodes), rows=[], unmeasured={}, working=[])
    for status in statuses:
        if status.fails:
            table.rows.append(status)
        elif status.state == OK:
            table.working.append(status.function)
        else:
            table.unmeasured.setdefault(status.text, []).append(status.function)
    return table


def few_names_text(names: Iterable[str]) -> str:
    """Return the first of some names, each once, such as `edit, search, push and 2 more`."""
    return first_names_text(list(dict.fromkeys(names)), NAMED_MAX)


def functions_text(functions: Sequence[FunctionStatus]) -> str:
    """Return the names of some functions and of their shards, such as `edit, search on us-east`."""
    names = few_names_text(status.function for status in functions)
    shards = few_names_text(status.shard for status in functions)
    return f"{names} on {shards}"


def _gravest_first(status: FunctionStatus) -> tuple[int, str, tuple[int, str]]:
    return -status.gravity, status.shard, rank_of(status.function)


@dataclass(slots=True)
class LatestProbes:
    """The latest result on each route of the probes. Pass each `Probed` to `observe`."""

    groups: Sequence[ProbeGroup] = ()
    _latest: defaultdict[tuple[str, str], dict[tuple[str, ...], Probed]] = field(
        default_factory=lambda: defaultdict(dict)
    )
    """By shard and function, then by prober and receivers."""

    def observe(self, probed: Probed) -> None:
        users = [probed.sender.canary]
        # A probe without a result disproves no earlier failure. It is stored under the prober alone, so that
        # it replaces none.
        if _has_result(probed):
            users += [seen.receiver.canary for seen in probed.observations]
        latest = self._latest[probed.shard, probed.function]
        previous = latest.get(tuple(users))
        # A failure is decided at its deadline, which may be after the success of a later probe.
        if previous is None or probed.due_at >= previous.due_at:
            latest[tuple(users)] = probed

    def statuses(
        self, now: float, incidents: Collection[Incident], nodes: Collection[str] = ()
    ) -> list[FunctionStatus]:
        """Return the state of each function at the monotonic time `now`, gravest first.

        `incidents` are all open ones. `nodes` are those that canaries use now: of a shard whose nodes come
        and go, no other is named. A function that is probed by default and has no result is left to
        `untested`.
        """
        statuses = []
        for group in self.groups:
            parts = parts_about(incidents, group.shard, group.function.name)
            status = _status(group, self._current(group, now), parts)
            if group.function.is_default and status.state == UNKNOWN_STATE:
                continue
            if group.canaries[0].entry:
                status = replace(
                    status, nodes={node: one for node, one in status.nodes.items() if node in nodes}
                )
            statuses.append(status)
        return sorted(statuses, key=_gravest_first)

    def untested(self, now: float, incidents: Collection[Incident]) -> list[str]:
        """Return a sentence for each function that `statuses` leaves out."""
        sentences = []
        for group in (group for group in self.groups if group.function.is_default):
            current = self._current(group, now)
            status = _status(group, current, parts_about(incidents, group.shard, group.function.name))
            if status.state == UNKNOWN_STATE:
                period = duration_text(group.function.period_s)
                reason = status.text if current else f"its first probe is still to come, within {period}"
                sentences.append(untested_login_text(group.shard, reason))
        return sentences

    def first_wait_s(self, status: FunctionStatus) -> float:
        """Return how long the first probes of a function take at most. 0 if an agent begins with them."""
        functions = (group.function for group in self.groups if group.shard == status.shard)
        function = next(one for one in functions if one.name == status.function)
        return function.period_s + function.deadline_s if function.needs_long_wait else 0.0

    def _current(self, group: ProbeGroup, now: float) -> list[Probed]:
        """Return the latest probes of a group that are recent enough to count, oldest first."""
        function = group.function
        # The receivers may take turns, so a route has a result only once in as many periods as a team has
        # members.
        since_at = now - TEAM_MAX * function.period_s - function.deadline_s
        latest = self._latest[group.shard, function.name].values()
        return sorted((probed for probed in latest if probed.at >= since_at), key=attrgetter("due_at"))


def _status(group: ProbeGroup, current: Sequence[Probed], incidents: Sequence[Incident]) -> FunctionStatus:
    newest_by_prober = {probed.sender.canary: probed for probed in current}
    failed = [probed for probed in current if probed.has_failed]
    unjudged = [probed for probed in newest_by_prober.values() if not probed.is_judged]
    silent_probers = [user for user in group.canaries if user.sends and user.name not in newest_by_prober]

    if incidents:
        state = incident_state(incidents)
        text = "; ".join(short_headline(incident) for incident in incidents)
    elif failed:
        state = SUSPECT
        text = f"{len(failed)} of the last {len(current)} probes failed: {failure_text(failed[-1])}"
    elif unjudged:
        state = UNKNOWN_STATE
        text = failure_text(unjudged[0]) or "the probe was skipped"
    elif silent_probers:
        state = UNKNOWN_STATE
        text = "not every node has a current result"
    else:
        state = OK
        text = "the last probes worked"

    # A probe without a result counts only while it is the newest of its prober.
    counted = [probed for probed in current if _has_result(probed) or probed in unjudged]
    (checked,) = check_functions([group], counted)
    nodes = _node_states(checked, [prober.node for prober in silent_probers if prober.node], state)
    judged = checked.worked + checked.failed
    availability = checked.worked / judged if judged else None
    return FunctionStatus(
        group.shard,
        group.function.name,
        group.canaries[0].region,
        state,
        text,
        nodes,
        availability,
        is_recovering=bool(incidents) and shown_state(incidents) == RECOVERING,
        is_late=are_late(incidents),
    )


def _node_states(
    checked: CheckedFunction, silent_nodes: Sequence[str], function_state: str
) -> dict[str, str]:
    """Return `FunctionStatus.nodes`.

    As in a spot check, a node is not marked for failures that another node explains.
    """
    states = dict.fromkeys(silent_nodes, UNKNOWN_STATE)
    for node, result in checked.nodes.items():
        if result is FunctionState.FAILED:
            states[node] = function_state
        elif result is FunctionState.OK and node not in silent_nodes:
            states[node] = OK
        else:
            states[node] = UNKNOWN_STATE
    return states


def _has_result(probed: Probed) -> bool:
    return probed.is_judged or probed.has_failed
