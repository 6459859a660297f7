"""Decides which message one address gets about one failure. The first row of `RULES` that fits decides.

An *address* is where a destination sends to, such as one channel. *The pause* is the least time between a
message and an update. `situation.py` has all facts that the rules test.

A rule tests what the last message has reported (its `Topic`), the present `Phase`, and a further condition.
It may also require `News`: a difference between the present *claim*, which is what a message would state,
and the one that was sent. The sets of phases overlap:

                  FAILING   PAUSED   RECOVERING   RESOLVED
    OPEN             x        x          x
    UNRECOVERED      x        x
    STOPPED                   x          x           x

The table bounds the messages. RECOVERING is sent once, and so there is one UPDATE for a relapse. Any other
UPDATE needs news, which is measured against the last message, and which each message therefore uses up.

In the texts, *the service* is the one behind the address, such as PagerDuty. A *silent agent* is a peer that
no longer answers, which is reported like an incident. A *scheduled run* is a short run of the agent, as from
cron, which continues the incidents of the run before.
"""

from collections.abc import Callable, Set
from enum import Enum
from typing import NamedTuple

from canary.events import Phase
from canary.outputs.news.differences import UNRECOVERED, News
from canary.outputs.news.situation import SETTLE_S, STEADY_S, Situation, Topic

FRESH_S = 30.0
"""A page that was delayed for longer is not sent while the failure has stopped. A relapse pages.

If it has not stopped, the page is sent. It then states the time of results that are older than this."""


class Message(Enum):
    NOTHING = "nothing"
    PAGE = "PAGE"
    """The message that opens an alert, or wakes a person again. For a ticket, it is sent as a ticket."""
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
    """The rule fits only if the last message has reported one of these."""
    phases: Set[Phase]
    """The rule fits only if the failure is in one of these."""
    text: str
    """The further condition, in words. It is the reason for the message."""
    applies: Callable[[Situation], bool] = lambda _: True
    news: News | None = None
    """If set, the claim must differ in this way. That difference is then the reason, in place of `text`.
    A rule without a further condition therefore has an empty `text`."""

    def fits(self, situation: Situation) -> bool:
        if situation.last.topic not in self.last_sent or situation.subject.phase not in self.phases:
            return False
        if not self.applies(situation):
            return False
        return self.news is None or self.news in situation.news


ANYTHING = frozenset(Topic)
ALERTED = frozenset({Topic.FAILURE, Topic.RECOVERY})
"""The address has an open alert: it has got a message, and that was not the end."""
UNALERTED = ANYTHING - ALERTED
OPEN = frozenset(Phase) - {Phase.RESOLVED}
STOPPED = frozenset(Phase) - {Phase.FAILING}

_SETTLED = f"it has not got worse for {SETTLE_S:.0f} s"
_STILL_FAILS = f"a test fails after the pause, and {STEADY_S:.0f} s after the change"

RULES = (
    # Maintenance
    MessageRule(
        Message.NOTHING,
        ANYTHING,
        OPEN,
        "its shards have maintenance",
        lambda situation: situation.silences.has_maintenance,
    ),
    MessageRule(
        Message.NOTHING,
        {Topic.NOTHING},
        STOPPED,
        "it has stopped during maintenance",
        lambda situation: situation.silences.was_held,
    ),
    # The destination's filters in the configuration: `shards`, `after` and `min_regions`
    MessageRule(
        Message.NOTHING,
        UNALERTED,
        {Phase.FAILING},
        "none of its shards is in `shards`",
        lambda situation: situation.routing.is_of_other_shards,
    ),
    MessageRule(
        Message.NOTHING,
        UNALERTED,
        {Phase.FAILING},
        "it has failed for less than `after`",
        lambda situation: situation.routing.lasted_s < situation.routing.after_s,
    ),
    MessageRule(
        Message.NOTHING,
        UNALERTED,
        {Phase.FAILING},
        "fewer regions than `min_regions` see it",
        lambda situation: situation.routing.has_too_few_regions,
    ),
    MessageRule(
        Message.NOTHING,
        UNALERTED,
        STOPPED,
        "it has stopped, and the destination has `shards`, `after` or `min_regions`",
        lambda situation: situation.routing.applies,
    ),
    # The first message
    MessageRule(
        Message.NOTHING,
        {Topic.NOTHING},
        frozenset(Phase),
        "it is about a silent agent, which answers again",
        lambda situation: situation.subject.is_answering_peer,
    ),
    MessageRule(
        Message.NOTHING,
        {Topic.NOTHING},
        STOPPED & OPEN,
        f"the page has waited for more than {FRESH_S:.0f} s",
        lambda situation: situation.wall > situation.subject.alerted_wall + FRESH_S,
    ),
    MessageRule(Message.PAGE, {Topic.NOTHING}, OPEN, "it is new"),
    # The end
    MessageRule(
        Message.NOTHING,
        ALERTED,
        {Phase.RESOLVED},
        "the alert may still be needed for another agent or incident",
        lambda situation: situation.subject.is_open_elsewhere,
    ),
    MessageRule(Message.RESOLVED, ANYTHING - {Topic.END}, {Phase.RESOLVED}, "it has ended"),
    # One alert for two incidents, after a shard has moved from one to the other
    MessageRule(
        Message.NOTHING,
        ALERTED,
        OPEN,
        "its alert now reports another incident of this agent",
        lambda situation: situation.subject.is_secondary,
    ),
    # Further pages
    MessageRule(
        Message.PAGE,
        {Topic.END},
        UNRECOVERED,
        "it has failed since a peer sent the end",
        lambda situation: situation.subject.seen_wall > situation.last.wall,
    ),
    MessageRule(
        Message.PAGE,
        ALERTED,
        UNRECOVERED,
        "another failure has ended the acknowledgement",
        lambda situation: situation.silences.was_acknowledged and situation.silences.has_other_failure,
    ),
    MessageRule(
        Message.PAGE,
        ALERTED,
        UNRECOVERED,
        "the acknowledgement has ended, and the service cannot take it back",
        lambda situation: situation.silences.was_acknowledged and situation.last.is_acknowledged,
    ),
    MessageRule(
        Message.NOTHING,
        ALERTED,
        {Phase.FAILING},
        "a peer's record is worth a page, and no test has failed since",
        lambda situation: situation.awaits_failure,
    ),
    MessageRule(Message.PAGE, ALERTED, UNRECOVERED, "", news=News.PAGES),
    # Acknowledgements
    MessageRule(
        Message.ACKNOWLEDGEMENT,
        ALERTED,
        OPEN,
        "it is acknowledged, and the service can show that but does not yet",
        lambda situation: (
            situation.silences.is_acknowledged
            and situation.address.takes_acknowledgements
            and not situation.last.is_acknowledged
        ),
    ),
    MessageRule(
        Message.NOTHING,
        ALERTED,
        OPEN,
        "it is acknowledged",
        lambda situation: situation.silences.is_acknowledged,
    ),
    # Updates
    MessageRule(
        Message.NOTHING,
        {Topic.FAILURE},
        {Phase.FAILING},
        "it was last seen by an earlier scheduled run",
        lambda situation: situation.subject.seen_wall < situation.subject.run_wall,
    ),
    MessageRule(
        Message.RECOVERING,
        {Topic.FAILURE},
        {Phase.RECOVERING},
        "it has stopped for all agents, for the first time",
        lambda situation: not situation.last.has_relapsed,
    ),
    # The update for a relapse waits longer if its place or its share is not measured yet.
    MessageRule(
        Message.UPDATE,
        {Topic.RECOVERY},
        UNRECOVERED,
        "it has failed again",
        lambda situation: situation.fails_again and situation.has_settled and not situation.awaits_tests,
    ),
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        "the agent is blind, and now the chat may be down",
        lambda situation: situation.subject.has_new_silence,
    ),
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        UNRECOVERED,
        _SETTLED,
        lambda situation: situation.has_settled,
        News.GRAVE,
    ),
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        f"{_SETTLED}, and a test fails after that change and after the pause",
        lambda situation: situation.still_fails(0.0),
        News.WORSE,
    ),
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        _STILL_FAILS,
        lambda situation: situation.still_fails(STEADY_S),
        News.ELSEWHERE,
    ),
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        f"{_STILL_FAILS}; it has had no relapse",
        lambda situation: situation.still_fails(STEADY_S) and not situation.last.has_relapsed,
        News.CHANGED,
    ),
    # A scheduled run may start from an old copy of the journal, in which the alert is open although a later
    # run has closed it. An update opens it again in that case, and otherwise wakes no person.
    MessageRule(
        Message.UPDATE,
        {Topic.FAILURE},
        {Phase.FAILING},
        "a further scheduled run sees it, and an update opens a closed alert at this service",
        lambda situation: situation.address.reopens and situation.last.wall < situation.subject.run_wall,
    ),
    MessageRule(
        Message.REMINDER,
        {Topic.FAILURE},
        UNRECOVERED,
        "the last message is as old as `repeat`, and no update is about to be sent",
        lambda situation: situation.quiet_s >= situation.address.repeat_s and not situation.awaits_update,
    ),
)


def message_due(situation: Situation) -> Due:
    """Return the message that the address must get now, and why."""
    for rule in RULES:
        if rule.fits(situation):
            reason = situation.news[rule.news] if rule.news else rule.text
            return Due(rule.message, reason)
    return Due(Message.NOTHING, "there is no news")
