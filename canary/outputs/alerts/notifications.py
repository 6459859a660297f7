"""Builds the text of alerts.

A notification describes the state of one subject: an incident, a fault of an agent, or a test. The modules of
the destinations (`webhook.py`, `slack.py` and others) turn it into their message formats, which contain the
same information. This module sends nothing.
"""

import re
import shlex
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple

from msgspec import structs

from canary.config.document import DEFAULT_FLEET, DEFAULT_REGION
from canary.events import Blind, Change, ClockWrong, Incident, IncidentChanged, Kind, Occasion, trace_url
from canary.functions import TEXT
from canary.judge.place.suspects import is_down
from canary.outputs.briefing import Briefing, briefing, runbook_name
from canary.outputs.briefing.rows import BriefingRow
from canary.outputs.briefing.wordings import sentences
from canary.outputs.news.claim import Claim, claim_of
from canary.outputs.news.differences import News, news_between
from canary.outputs.status.coordination import PeerStatus, Thread
from canary.outputs.text import (
    EXAMPLES_MAX,
    NOT_CONFIGURED,
    clock_text,
    conjunction_text,
    moment_text,
    one_line,
)
from canary.outputs.traces.links import JaegerLinks, jaeger_links

TEXT_MAX = 1000
"""Longest text, in characters. Some texts come from the shard, and a destination may reject a long one."""

PLAIN_MAX = 200
"""Longest summary of a message that replaces a refused one, in characters."""

AlertEvent = IncidentChanged | Blind | ClockWrong
"""The events that cause notifications."""

Stage = Literal["opened", "updated", "reminder", "acknowledged", "resolved"]
"""Whether a notification is the first about its subject, a later one, a repetition for people, `canary ack`,
or the last.
"""


@dataclass(frozen=True, slots=True)
class NotificationOrigin:
    """The agent that sends a notification: its fleet, its regions, and the URL templates for links."""

    fleet: str
    agent: str
    """The regions of the agent's canaries, separated by commas, with the name of the agent if they have
    several: `eu (b)`.
    """
    trace_view: str = ""
    """URL of a trace, with `{trace_id}` in it; empty: no links to traces."""
    runbook: str = ""
    """URL of the instructions for a kind of failure, with `{kind}` in it. It may be empty."""
    is_alone: bool = True
    """False if the fleet has other agents, which may see the same failure."""
    live_page: str = ""
    """URL of the agent's live page; empty: no link."""
    installation: str = ""
    """`AgentStatus.id` of the agent.

    Two installations may have the same names, and must not have the same keys.
    """
    regions: tuple[str, ...] = ()
    journal: str = ""
    """The absolute path of the agent's journal, for the command that shows a trace."""
    chats: Mapping[str, str] = field(default_factory=dict, hash=False)
    """Shard -> a digest of its addresses, which all agents of one installation have in common."""

    @property
    def agent_text(self) -> str:
        return "the agent" if self.agent == DEFAULT_REGION else f"the agent in {self.agent}"

    def runbook_url(self, name: str) -> str:
        """Return the link to a runbook: the configured one, or else that of the live page. Or none."""
        if self.runbook or not self.live_page:
            return self.runbook.replace("{kind}", name)
        return f"{self.live_page}runbook?kind={name}"


class NotifiedPart(NamedTuple):
    """One function of an incident."""

    function: str
    kind: str
    is_ticket: bool
    shards: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Notification:
    """A message to the operators about a failure of the chat, about a fault of an agent, or a test."""

    about: Literal["incident", "blind", "clock", "agent", "test"]
    """`agent` is another agent that does not answer."""
    subject: str
    """Identifies the incident; the same in all notifications about it."""
    kind: str
    function: str = TEXT
    is_ticket: bool = False
    """True for the incident of a function that is to wake no one."""
    also: tuple[str, ...] = ()
    shards: tuple[str, ...] = ()
    scope: tuple[str, ...] = ()
    """Where the failure is, as text: the best explanation for each fault."""
    reach: float | None = None
    """Share of the messages since the onset that arrived in time; None if the failure is not about
    arrival.
    """
    is_down: bool = False
    """True if no client can connect to these shards."""
    summary: str
    description: str
    """All that follows the summary, as one line. For an incident, it has the same content as `lines`."""
    next_step: str = ""
    """The part of `description` that advises the reader.

    A format with several lines begins a new one there.
    """
    brief: Briefing | None = field(default=None, compare=False, repr=False)
    """What it shows of an incident. Change it and the two following fields with `showing`."""
    news: str = ""
    """What has changed since the last message."""
    remarks: tuple[str, ...] = ()
    """The lines that follow the briefing."""
    since_wall: float
    """When the failure began, as estimated. All times are Unix times."""
    opened_wall: float
    """When the failure was proved. Alertmanager's `group_wait` begins at this time."""
    at_wall: float
    """When this state began."""
    resolved_wall: float | None = None
    traces: tuple[str, ...] = ()
    """URLs of example traces."""
    jaeger: JaegerLinks = field(default_factory=JaegerLinks)
    trace_command: str = ""
    """The command that shows such a trace from the agent's journal, as text for people."""
    runbook: str = ""
    is_held: bool = False
    """True if it must not be sent because of maintenance.

    If the incident still fails afterwards, another notification follows.
    """
    origin: NotificationOrigin
    incident: Incident | None = field(default=None, compare=False, repr=False)
    claim: Claim | None = field(default=None, compare=False, repr=False)
    """That of the incident. None too if a bug has prevented its description."""
    occasion: Occasion | None = None
    seen_from: tuple[str, ...] = ()
    """The agents whose figures it has. Empty: only that of `origin`."""
    peer: PeerStatus | None = None
    """The agent that does not answer."""
    is_start_refused: bool = False
    """As in `Blind`."""
    silent_shards: tuple[str, ...] = ()
    """As in `Blind`."""
    paged_parts: tuple[NotifiedPart, ...] = ()
    """`parts` with the kinds of the last page, and with all shards since.

    They identify alerts that have labels for a key.
    """

    @property
    def escalations(self) -> int:
        return self.incident.escalations if self.incident else 0

    @property
    def is_mild(self) -> bool:
        """True if it is to wake no one. With a wrong clock, the chat is still watched."""
        return self.is_ticket or self.about == "clock"

    @property
    def is_recovering(self) -> bool:
        return self.incident is not None and self.incident.recovering is not None

    @property
    def parts(self) -> tuple[NotifiedPart, ...]:
        """The functions that fail. At the end, all that have failed."""
        if self.incident is None or not self.incident.parts:
            return (NotifiedPart(self.function, self.kind, self.is_ticket, self.shards),)
        parts = self.incident.open_parts or self.incident.parts
        return tuple(NotifiedPart(one.function, one.kind.value, one.is_ticket, one.shards) for one in parts)

    @property
    def over(self) -> bool:
        return self.resolved_wall is not None

    @property
    def is_unobserved(self) -> bool:
        """True if the failure is no longer seen, and may still go on."""
        return self.incident is not None and self.incident.closed_in_doubt is not None

    @property
    def thread(self) -> str:
        """The id that all notifications about one failure share. It is unique among all agents."""
        return self.own_thread.name

    @property
    def own_thread(self) -> Thread:
        origin, absence_wall = self.origin, self.opened_wall if self.peer else None
        return Thread(origin.fleet, origin.agent, self.subject, origin.installation, absence_wall)

    @property
    def name(self) -> str:
        """The id of this notification.

        A repetition has the same id, also after a restart, so that a receiver can ignore it. A page that
        has become graver is no repetition.
        """
        return f"{self.thread}/{self.at_wall!r}/{self.escalations}/{self.is_ticket}"

    @property
    def signature(self) -> str:
        """The last line of a message to people: the subject, and the fleet and agents if they have names."""
        agents = clipped(", ".join(self.seen_from)) or self.origin.agent
        fleet = "" if self.origin.fleet == DEFAULT_FLEET else f", fleet {self.origin.fleet}"
        seen = "" if agents == DEFAULT_REGION else f", seen from {agents}"
        return f"{self.subject}{fleet}{seen}" if fleet or seen else f"id {self.subject}"

    @property
    def links(self) -> dict[str, str]:
        """The URLs by their names, in the order in which messages show them: live page, traces, runbook."""
        traces = {f"trace {number}": url for number, url in enumerate(self.traces, 1)}
        traces |= {"all failed traces": self.jaeger.search, "compare with a healthy one": self.jaeger.compare}
        links = {"live page": self.origin.live_page, **traces, "runbook": self.runbook}
        return {name: url for name, url in links.items() if url}

    @property
    def link_lines(self) -> list[str]:
        """The links as plain text, one on each line."""
        return [f"{name.capitalize()}: {url}" for name, url in self.links.items()]

    @property
    def above(self) -> list[str]:
        """The lines between the summary and the rows."""
        return list(filter(None, [self.news, *self.brief.preface])) if self.brief else []

    @property
    def rows(self) -> tuple[BriefingRow, ...]:
        return self.brief.rows if self.brief else ()

    @property
    def below(self) -> list[str]:
        """The lines after the rows."""
        if self.brief:
            lines = [*self.brief.notes, *self.remarks]
            is_short_end = self.over and not (self.rows or self.next_step)
            return [clipped(line) for line in ([sentences(*lines)] if is_short_end else lines)]
        if not self.next_step:
            return [self.description]
        return self.description.replace(f" {self.next_step}", f"\n{self.next_step}").split("\n")

    @property
    def lines(self) -> list[str]:
        """All that follows the summary, as plain text."""
        return [*self.above, *(self.brief.row_lines if self.brief else ()), *self.below]

    def showing(self, brief: Briefing, news: str = "", remarks: Sequence[str] = ()) -> Notification:
        """Return this notification with these texts. A long description is cut before its next step."""
        description = one_line(sentences(news, brief.body, *remarks))
        if len(description) > TEXT_MAX:
            ending = sentences(clipped(brief.next_step, TEXT_MAX // 3), *remarks)
            findings = sentences(news, structs.replace(brief, next_step="").body)
            description = sentences(clipped(findings, max(1, TEXT_MAX - len(ending) - 1)), ending)
        return replace(
            self,
            summary=clipped(brief.headline),
            description=description,
            next_step=brief.next_step,
            brief=brief,
            news=news,
            remarks=tuple(remarks),
        )

    def with_remark(self, remark: str) -> Notification:
        if self.brief:
            return self.showing(self.brief, self.news, (*self.remarks, remark))
        description = clipped(self.description, TEXT_MAX - len(remark) - 2).removesuffix(".")
        return replace(self, description=f"{description}. {remark}")

    def as_later_message(self, news: str) -> Notification:
        """Return this notification for a reader of the earlier ones about its failure."""
        if self.brief is None:
            return self
        if (short := self.brief.shortened()) is self.brief:
            return self.showing(short, news, self.remarks)
        remarks = [one for one in self.remarks if one != self.trace_command]
        return replace(self.showing(short, news, remarks), trace_command="")

    def without_links(self) -> Notification:
        """Return this notification with the command for an example trace, in place of links to traces."""
        if self.trace_command in self.remarks or not (self.trace_command or self.traces):
            return self
        unlinked = replace(self, traces=(), jaeger=JaegerLinks())
        return unlinked.with_remark(self.trace_command) if self.trace_command else unlinked

    def as_plain(self) -> Notification:
        """Return this notification as two short lines of ASCII text, without links and markup."""
        return replace(
            self,
            summary=one_line(re.sub(r"://|[^ A-Za-z0-9_.,:;%()/=-]+", " ", self.summary))[:PLAIN_MAX],
            description="The full message was refused. For details, run canary incidents.",
            next_step="",
            brief=None,
            scope=(),
            traces=(),
            jaeger=JaegerLinks(),
            runbook="",
            origin=replace(self.origin, live_page=""),
        )

    def as_replaced(self) -> Notification:
        """Return the end of an earlier alert about this failure, which must not read like a repair."""
        if self.over:
            return self
        return replace(self, summary=clipped(f"continues as: {self.summary}"), resolved_wall=self.at_wall)

    def reads_like(self, other: Notification) -> bool:
        """Return True if this notification contains nothing new for a person who has read the other one.

        Different failure rates do not count as new.
        """
        return self._gist() == other._gist()

    def is_urgent_after(self, earlier: Notification | None) -> bool:
        """Return True if it goes before the other notifications that wait, for a reader of `earlier`."""
        if self.over or self.is_ticket or self.is_recovering:
            return False
        if earlier is None or earlier.over:
            return True
        if self.claim and earlier.claim:
            return News.URGENT in news_between(earlier.claim, self.claim)
        return not self.reads_like(earlier)  # without claims, any change may be a page

    def _gist(self) -> tuple[object, ...]:
        state = self.is_down, self.is_recovering, self.over, self.silent_shards
        return self.kind, self.also, self.shards, self.scope, self.parts, self.escalations, state


def resolved_wall_of(event: AlertEvent) -> float | None:
    """Return when the subject of an event with Unix times has ended, or None if it has not."""
    if isinstance(event, IncidentChanged):
        return event.incident.resolved_wall
    return event.at if event.over else None


def notification_of(event: AlertEvent, origin: NotificationOrigin) -> Notification:
    """Return the notification about an event that reports the beginning, change or end of a failure.

    The event must have Unix times, as in the journal, not the monotonic times of a running agent.
    """
    minimal = minimal_notification_of(event, origin)
    if not isinstance(event, IncidentChanged):
        return _own_fault(event, minimal)
    incident, kind = event.incident, event.incident.kind
    scope = tuple(
        conjunction_text(rule.conjunctions[0], kind, incident.function) for rule in incident.scope.rules
    )
    traces = _trace_links(incident, origin)
    notice = replace(
        minimal,
        also=tuple(other.value for other in incident.also),
        scope=tuple(clipped(words) for words in scope),
        reach=_reach(incident),
        is_down=is_down(incident),
        since_wall=incident.onset_wall,
        opened_wall=incident.opened_wall,
        resolved_wall=incident.resolved_wall,
        traces=traces,
        jaeger=jaeger_links(incident, origin.trace_view, origin.fleet),
        trace_command=_trace_command(incident, origin),
        runbook=origin.runbook_url(runbook_name(incident)),
        claim=claim_of(incident),
        occasion=event.occasion,
    ).showing(briefing(incident), remarks=_ending(event))
    return notice if traces else notice.without_links()


def with_incident(notice: Notification, merged: Incident, peers: Iterable[str]) -> Notification:
    """Return an agent's notification with the figures of `merged`.

    The agents named `peers` have contributed to them.
    """
    event = IncidentChanged(merged, Change.UPDATED, "", notice.at_wall, notice.occasion)
    seen_from = tuple(sorted({notice.origin.agent, *peers}))
    return replace(notification_of(event, notice.origin), seen_from=seen_from)


def minimal_notification_of(event: AlertEvent, origin: NotificationOrigin) -> Notification:
    """Return a notification with only the kind and the shards of a failure.

    It is for an event on which `notification_of` fails.
    Receivers get the same subject and labels as from the full one, so either one ends an alert that the other
    has opened.
    """
    resolved_wall = None if resolved_wall_of(event) is None else event.at
    about: Literal["blind", "clock"] = "blind" if isinstance(event, Blind) else "clock"
    notice = Notification(
        about=about,
        subject=about,
        kind=about,
        summary=f"{origin.agent_text} has a fault of its own: {about}",
        description="A bug in canary prevents the full description. See the log of the agent.",
        since_wall=event.at,
        opened_wall=event.at,
        at_wall=event.at,
        resolved_wall=resolved_wall,
        origin=origin,
    )
    if not isinstance(event, IncidentChanged):
        return notice
    incident = event.incident
    shards = ", ".join(incident.shards)
    return replace(
        notice,
        about="incident",
        subject=incident.id,
        kind=incident.kind.value,
        function=incident.function,
        is_ticket=incident.is_ticket,
        shards=incident.shards,
        summary=clipped(f"{shards}: a failure of the kind {incident.kind.value} ({incident.function})"),
        is_held=bool(incident.maintenance),
        incident=incident,
    )


def notification_of_a_test(origin: NotificationOrigin, at_wall: float) -> Notification:
    """Return the notification that `canary alerts --test` sends at the Unix time `at_wall`."""
    return Notification(
        about="test",
        subject=f"test-{at_wall:.0f}",
        kind="test",
        summary="A test alert" + ("" if origin.fleet == DEFAULT_FLEET else f" of the fleet {origin.fleet}"),
        description="This is a test, sent by `canary alerts --test`; nothing is wrong",
        since_wall=at_wall,
        opened_wall=at_wall,
        at_wall=at_wall,
        origin=origin,
    )


def headline_of(notice: Notification, stage: Stage) -> str:
    """Return the word with which a message to people begins.

    It is `PAGE`, `WARNING`, `UPDATE`, `RECOVERING`, `STILL OPEN`, `RESOLVED` or `TEST`.
    An end that no test has shown is `CLOSED`.
    Each message about a ticket contains `TICKET`, so that a filter finds them all. An update does not begin
    with it.
    """
    if notice.about == "test":
        return "TEST"
    opened = "WARNING" if notice.about == "clock" else "PAGE"
    word = {"opened": opened, "updated": "UPDATE", "reminder": "STILL OPEN", "resolved": "RESOLVED"}[stage]
    if stage == "updated" and notice.is_recovering:
        word = "RECOVERING"
    if stage == "resolved" and notice.is_unobserved:
        word = "CLOSED"
    if not notice.is_ticket:
        return word
    if stage == "updated":
        return f"{word} (TICKET)"
    return "TICKET" if stage == "opened" else f"TICKET {word}"


def _refused_start(event: Blind, minimal: Notification) -> Notification:
    agent, error = minimal.origin.agent_text, clipped(event.reason, TEXT_MAX // 2)
    if event.over:
        summary, next_step = f"the chat is watched: {agent} has connected", ""
        description = f"Its first start had failed at {moment_text(event.since_at)}: {error}"
    else:
        summary = f"nothing is watched: the chat refuses {agent}"
        next_step = "Next: try the chat as a user. If it works, correct canary's configuration."
        description = (
            f"The error: {error}. Canary has no record that it has ever connected there, so either the chat "
            f"is down or the configuration is wrong. {next_step}"
        )
    return replace(
        minimal, summary=summary, description=description, next_step=next_step, is_start_refused=True
    )


def _possible_outage(event: Blind, minimal: Notification) -> Notification:
    agent, shards = minimal.origin.agent_text, clipped(", ".join(event.silent_shards), TEXT_MAX // 4)
    next_step = "Next: try the chat as a user. Then remove the cause that the first line names."
    return replace(
        minimal,
        summary=clipped(f"the chat may be down, and {agent} cannot judge it: {event.reason}"),
        description=(
            f"Test messages have stopped arriving on {shards}. Since {clock_text(event.since_at)}, the agent "
            f"cannot distinguish a failure of the chat from one of the monitoring. {next_step}"
        ),
        next_step=next_step,
        silent_shards=event.silent_shards,
    )


def _own_fault(event: Blind | ClockWrong, minimal: Notification) -> Notification:
    minimal = replace(
        minimal,
        since_wall=event.since_at,
        opened_wall=event.since_at,
        runbook=minimal.origin.runbook_url(minimal.about),
    )
    if isinstance(event, Blind) and event.is_start_refused:
        return _refused_start(event, minimal)
    if isinstance(event, Blind) and event.silent_shards:
        return _possible_outage(event, minimal)
    if isinstance(event, Blind):
        summary = f"{minimal.origin.agent_text} cannot judge all its shards: {event.reason}"
        effect, repair = "may miss failures of the chat", "it can judge them again"
    else:
        summary = f"{minimal.origin.agent_text}: {event.reason}"
        effect, repair = "cannot judge how late messages of other agents are", "it is right again"
    lasted_s = event.at - event.since_at
    state = f"{repair}, after {lasted_s:.0f} s" if event.over else f"until it ends, the agent {effect}"
    return replace(
        minimal,
        summary=clipped(summary),
        description=f"a fault of the agent itself since {clock_text(event.since_at)}; {state}",
    )


def _trace_command(incident: Incident, origin: NotificationOrigin) -> str:
    if not incident.examples:
        return ""
    journal = f" --journal {shlex.quote(origin.journal)}" if origin.journal else ""
    where = f", on the machine of {origin.agent_text}" if journal and not origin.is_alone else ""
    return clipped(f"Example{where}: canary trace {incident.examples[0]}{journal}", TEXT_MAX // 2)


def _ending(event: IncidentChanged) -> list[str]:
    if (resolved_wall := event.incident.resolved_wall) is None:
        return []
    why = f", because {NOT_CONFIGURED}" if event.occasion is Occasion.UNPLANNED else ""
    ended = "Closed" if event.incident.unobserved else "Resolved"
    return [f"{ended} at {clock_text(resolved_wall)}{why}."]


def _reach(incident: Incident) -> float | None:
    if incident.kind is not Kind.UNDELIVERED or incident.function != TEXT or not incident.deliveries.total:
        return None
    return 1 - incident.deliveries.share


def _trace_links(incident: Incident, origin: NotificationOrigin) -> tuple[str, ...]:
    links = (trace_url(origin.trace_view, example) for example in incident.examples[:EXAMPLES_MAX])
    return tuple(link for link in links if link)


def clipped(text: str, length: int = TEXT_MAX) -> str:
    """Return a text as one line of at most `length` characters."""
    plain = one_line(text)
    return plain if len(plain) <= length else f"{plain[: length - 1]}…"


def iso_time(wall: float) -> str:
    """Return a Unix time as text, such as `2020-12-09T11:28:03.250Z`."""
    whole_s, ms = divmod(round(wall * 1000), 1000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(whole_s))}.{ms:03d}Z"
