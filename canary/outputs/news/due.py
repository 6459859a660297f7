"""The one function that decides which message is due, and its table. The first rule that fits decides."""

from collections.abc import Callable, Set
from enum import Enum
from typing import NamedTuple

from canary.events import Phase
from canary.outputs.news.differences import UNRECOVERED, News
from canary.outputs.news.situation import BURST, Situation, Topic

STEADY_S = 15.0
"""How long a change must last before it is sent. During a rollback, the claim changes with each node."""

GATHER_S = 10.0
"""Shards that begin to fail within this time after a message share one update."""

FRESH_S = 30.0
"""A page that was delayed for longer is not sent while the failure has stopped. A relapse pages."""


class Message(Enum):
    NOTHING = "nothing"
    PAGE = "PAGE"
    """For a ticket, it is worded and routed as one."""
    UPDATE = "UPDATE"
    RECOVERING = "RECOVERING"
    REMINDER = "STILL OPEN"
    ACKNOWLEDGEMENT = "an acknowledgement"
    RESOLVED = "RESOLVED"


class Due(NamedTuple):
    message: Message
    reason: str


class MessageRule(NamedTuple):
    message: Message
    last_sent: Set[Topic]
    phases: Set[Phase]
    text: str
    applies: Callable[[Situation], bool] = lambda _: True
    news: News | None = None
    """If set, the claim must differ in this way. That difference is then the reason, in place of `text`."""

    def fits(self, now: Situation) -> bool:
        is_in_state = now.last.topic in self.last_sent and now.subject.phase in self.phases
        return is_in_state and self.applies(now) and (self.news is None or self.news in now.news)


ANYTHING = frozenset(Topic)
ALERTED = frozenset({Topic.FAILURE, Topic.RECOVERY})
UNALERTED = ANYTHING - ALERTED
OPEN = frozenset(Phase) - {Phase.RESOLVED}
STOPPED = frozenset(Phase) - {Phase.FAILING}

RULES = (
    # Maintenance
    MessageRule(
        Message.NOTHING,
        ANYTHING,
        OPEN,
        "its shards have maintenance",
        lambda now: now.silences.has_maintenance,
    ),
    MessageRule(
        Message.NOTHING,
        {Topic.NOTHING},
        STOPPED,
        "it has stopped during maintenance",
        lambda now: now.silences.was_held,
    ),
    # The keys of the destination
    MessageRule(
        Message.NOTHING,
        UNALERTED,
        {Phase.FAILING},
        "none of its shards is in `shards`",
        lambda now: now.routing.is_of_other_shards,
    ),
    MessageRule(
        Message.NOTHING,
        UNALERTED,
        {Phase.FAILING},
        "it has failed for less than `after`",
        lambda now: now.routing.lasted_s < now.routing.after_s,
    ),
    MessageRule(
        Message.NOTHING,
        UNALERTED,
        {Phase.FAILING},
        "fewer regions than `min_regions` see it",
        lambda now: now.routing.has_too_few_regions,
    ),
    MessageRule(
        Message.NOTHING,
        UNALERTED,
        STOPPED,
        "it has stopped, and the destination has `shards`, `after` or `min_regions`",
        lambda now: now.routing.applies,
    ),
    # The first message
    MessageRule(
        Message.NOTHING,
        {Topic.NOTHING},
        frozenset(Phase),
        "it is about a silent agent, which answers again",
        lambda now: now.subject.is_answering_peer,
    ),
    MessageRule(
        Message.NOTHING,
        {Topic.NOTHING},
        STOPPED & OPEN,
        f"the page has waited for more than {FRESH_S:.0f} s",
        lambda now: now.wall > now.subject.alerted_wall + FRESH_S,
    ),
    MessageRule(Message.PAGE, {Topic.NOTHING}, OPEN, "it is new"),
    # The end
    MessageRule(
        Message.NOTHING,
        ALERTED,
        {Phase.RESOLVED},
        "the alert may still be needed for another agent or incident",
        lambda now: now.subject.is_open_elsewhere,
    ),
    MessageRule(Message.RESOLVED, ANYTHING - {Topic.END}, {Phase.RESOLVED}, "it has ended"),
    # One alert for two incidents, after a shard has moved from one to the other
    MessageRule(
        Message.NOTHING,
        ALERTED,
        OPEN,
        "its alert now reports another incident of this agent",
        lambda now: now.subject.is_secondary,
    ),
    # Further pages
    MessageRule(
        Message.PAGE,
        {Topic.END},
        UNRECOVERED,
        "it has failed since a peer sent the end",
        lambda now: now.subject.seen_wall > now.last.wall,
    ),
    MessageRule(
        Message.PAGE,
        ALERTED,
        UNRECOVERED,
        "another failure has ended the acknowledgement",
        lambda now: now.silences.was_acknowledged and now.silences.has_other_failure,
    ),
    MessageRule(
        Message.PAGE,
        ALERTED,
        UNRECOVERED,
        "the acknowledgement has ended, and the service cannot take it back",
        lambda now: now.silences.was_acknowledged and now.last.is_acknowledged,
    ),
    MessageRule(Message.PAGE, ALERTED, UNRECOVERED, "", news=News.PAGES),
    # Acknowledgements
    MessageRule(
        Message.ACKNOWLEDGEMENT,
        ALERTED,
        OPEN,
        "it is acknowledged, and the service can show that but does not yet",
        lambda now: (
            now.silences.is_acknowledged
            and now.address.takes_acknowledgements
            and not now.last.is_acknowledged
        ),
    ),
    MessageRule(
        Message.NOTHING, ALERTED, OPEN, "it is acknowledged", lambda now: now.silences.is_acknowledged
    ),
    # Updates
    MessageRule(
        Message.NOTHING,
        {Topic.FAILURE},
        {Phase.FAILING},
        "it was last seen by an earlier scheduled run",
        lambda now: now.subject.seen_wall < now.subject.run_wall,
    ),
    MessageRule(
        Message.NOTHING,
        {Topic.FAILURE},
        {Phase.RECOVERING},
        f"more than {BURST} messages came in a row, and the pause is not over",
        lambda now: now.last.in_a_row > BURST and not now.is_pause_over,
    ),
    MessageRule(Message.RECOVERING, {Topic.FAILURE}, {Phase.RECOVERING}, "it has stopped for all agents"),
    MessageRule(
        Message.UPDATE,
        {Topic.RECOVERY},
        UNRECOVERED,
        "it has failed again",
        lambda now: now.has_relapsed and not now.awaits_tests,
    ),
    MessageRule(Message.UPDATE, {Topic.FAILURE}, UNRECOVERED, "", news=News.GRAVE),
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        f"the last message is {GATHER_S:.0f} s old, and at most {BURST} came in a row",
        lambda now: now.quiet_s >= GATHER_S and now.last.in_a_row <= BURST,
        News.WIDER,
    ),
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        "the pause is over",
        lambda now: now.is_pause_over,
        News.WORSE,
    ),
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        f"tests have shown that for {STEADY_S:.0f} s, and the pause is over",
        lambda now: now.is_pause_over and now.changed_for_s >= STEADY_S,
        News.CHANGED,
    ),
    # The journal may be a restored one, which lacks that a run in between has closed the alert.
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        "a further scheduled run sees it, and an update opens a closed alert at this service",
        lambda now: now.address.reopens and now.last.wall < now.subject.run_wall,
    ),
    MessageRule(
        Message.REMINDER,
        {Topic.FAILURE},
        UNRECOVERED,
        "the last message is as old as `repeat`",
        lambda now: now.quiet_s >= now.address.repeat_s,
    ),
)


def message_due(now: Situation) -> Due:
    """Return the message that the address must get now, and why."""
    for rule in RULES:
        if rule.fits(now):
            return Due(rule.message, now.news[rule.news] if rule.news else rule.text)
    return Due(Message.NOTHING, "there is no news")
