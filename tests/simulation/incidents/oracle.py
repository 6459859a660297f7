"""Judges what an agent has published against the script. It imports nothing from canary.

The tolerances state what a person on call needs. Do not adapt them to the product: results of different
versions are comparable only under the same ones.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from math import sqrt
from typing import NamedTuple

from tests.simulation.incidents import published, rules
from tests.simulation.incidents.chat import BAD_BUILD, BORN_WALL, DELAYS_S
from tests.simulation.incidents.play import Played
from tests.simulation.incidents.published import Message
from tests.simulation.incidents.rules import LAG_S, TIME_ERROR_S
from tests.simulation.incidents.script import SAMPLED, Fault, Script, Stage

WRONG = ("missed", "headline", "share", "place", "change", "duration", "early", "times")
"""An incident is wrong if it has a finding of one of these aspects."""
ASPECTS = (*WRONG, "count", "harm", "surfaces", "noise", "bug")

SHARE_ERROR, RELATIVE_ERROR = 0.05, 0.2
"""A share may be off by the larger of these, and a latency by the second."""
CHANCE_ERROR_MAX = 0.25
"""Where chance selects the tests, a share may also be off by two standard deviations, up to this."""
FEW_TESTS = 20
"""A headline needs no share if its row has fewer."""

UNLOCATED = ("history", "timed out")
"""Nothing shows which node has this fault."""

HEADLINES = {
    ("connect", "refused"): "new connections fail",
    ("connect", "timed out"): "new connections fail",
    ("connect", "limited"): "new connections fail",
    ("session", "cut"): "stay connected|connections (are|were) (cut|closed)",
    ("login", "refused"): "(new connections|logins) fail",
    ("login", "timed out"): "(new connections|logins) fail",
    ("send", "refused"): "sends fail",
    ("send", "timed out"): "sends fail",
    ("send", "lost"): "messages (do|did) not arrive",
    ("send", "slow"): "(sends|messages) (are|were) slow",
    ("receive", "lost"): "messages (do|did) not arrive",
    ("receive", "late"): "messages (arrived? late|(do|did) not arrive)",  # they are missing at first
    ("receive", "slow"): "messages (are|were) slow",
    ("history", "refused"): "history reads fail",
    ("history", "timed out"): "history reads fail",
    ("history", "slow"): "history reads (are|were) slow",
}


class Finding(NamedTuple):
    aspect: str
    text: str


def findings(played: Played) -> Iterator[Finding]:
    yield from (Finding("bug", line) for line in played.bugs[:1])
    alerts: dict[str, list[Message]] = {}
    for message in played.messages:
        if message.subject in alerts or message.briefing.get("rows"):
            alerts.setdefault(message.subject, []).append(message)
        elif message.stage != "RESOLVED":
            yield Finding("noise", f"{message}: {message.headline}")
    for fault in played.faults:
        own = [alert for alert in alerts.values() if _fault_of(alert[0], played.faults) is fault]
        yield from _of_fault(fault, own, played)
    for message in played.messages:
        yield from (Finding("harm", text) for text in rules.harmful_advice(message, played.faults))
    yield from (Finding("surfaces", text) for text in _disagreements(played))


def _fault_of(first: Message, faults: list[Fault]) -> Fault:
    """Return the fault that an alert is about: that of its first headline, or else the latest."""
    begun = [fault for fault in faults if fault.from_at <= first.at] or faults[:1]
    return next((fault for fault in begun if _describes(first, fault)), begun[-1])


def _describes(message: Message, fault: Fault) -> bool:
    """Any phase so far may be the title, but a slowdown gives way to a later failure, and in the end."""
    phases = [phase for phase in fault.phases if phase.from_at <= message.at] or fault.phases[:1]
    rivals = phases if message.stage == "RESOLVED" else phases[-1:]
    if any(phase.how != "slow" and phase.from_at < message.at - LAG_S for phase in rivals):
        phases = [phase for phase in phases if phase.how != "slow"]
    return any(re.search(HEADLINES[phase.activity, phase.how], message.headline) for phase in phases)


def _of_fault(fault: Fault, alerts: list[list[Message]], played: Played) -> Iterator[Finding]:
    messages = sorted((message for alert in alerts for message in alert), key=lambda message: message.at)
    if not any(message.stage == "PAGE" for message in messages):
        yield Finding("missed", f"no page for {fault.activity} {fault.how}")
        return
    failing = [message for message in messages if message.is_failing]
    # What the person on call has read last when the repair begins.
    standing = ([message for message in failing if message.at <= fault.repair_at] or failing[:1])[-1]
    ends = [message for message in messages if message.stage == "RESOLVED"]
    texts = {
        "headline": _headline(fault, failing + ends, standing),
        "share": _share(fault, failing, standing, ends),
        "place": _place(fault, failing + ends, standing, played.script),
        "change": _change(fault, failing, standing),
        "duration": _duration(fault, alerts),
        "early": rules.early_good_news(fault, messages),
        "times": (text for alert in alerts for text in rules.other_times(alert)),
        "count": rules.surplus_messages(fault, messages),
        "noise": _noise(fault, messages, played.script),
    }
    yield from (Finding(aspect, text) for aspect, found in texts.items() for text in found)


def _headline(fault: Fault, messages: list[Message], standing: Message) -> Iterator[str]:
    for message in messages:
        if message.at < fault.from_at or not _describes(message, fault):
            yield f"{message}: {message.headline}"
    if fault.later_phases and not _describes(replace(standing, at=fault.repair_at), fault):
        yield f"no message follows the change after {standing}: {standing.headline}"
    if fault.age_s:
        stated = re.findall(r"(\d+(?:\.\d)?) s\b", f"{standing.headline} {standing.data['description']}")
        if not any(abs(float(seconds) - fault.age_s) <= 0.1 * fault.age_s for seconds in stated):
            yield f"{standing} lacks the age of {fault.age_s:g} s"
    if true_s := DELAYS_S.get(fault.how):
        texts = (f"{message.headline} {message.leading_row.get('text')}" for message in messages)
        stated = re.findall(r"(\d+\.\d) s", " ".join(texts))
        if not any(abs(float(seconds) - true_s) <= RELATIVE_ERROR * true_s for seconds in stated):
            yield f"no message has the latency of {true_s:g} s"


def _share(fault: Fault, failing: list[Message], standing: Message, ends: list[Message]) -> Iterator[str]:
    for message in failing:
        stages = fault.between(message.at - LAG_S, message.at)
        if message.stage == "PAGE" and message is not failing[0]:
            stages = stages[1:] or stages  # it pages again for the growth, so it must state the new share
        yield from _other_share(str(message), message, fault, stages)
    last = _before_repair(fault)
    if standing.at - LAG_S < last.from_at and last.share != fault.stages[0].share:
        # A growth by less than half needs no further message.
        reported = [stage for stage in fault.stages if 1.5 * stage.share > last.share]
        yield from _other_share(f"after the growth, {standing} still", standing, fault, reported)
    for message in ends[-1:]:
        peak = max(stage.share for stage in (last, *fault.lasting_stages))
        worst = [stage for stage in fault.stages if stage.share >= peak]
        yield from _other_share(str(message), message, fault, worst)


def _before_repair(fault: Fault) -> Stage:
    return [stage for stage in fault.stages if stage.from_at < fault.repair_at][-1]


def _other_share(name: str, message: Message, fault: Fault, stages: list[Stage]) -> Iterator[str]:
    if not stages or not _describes(message, fault):
        return
    tests = message.leading_row.get("tests", 0)
    low, high = min(stage.share for stage in stages), max(stage.share for stage in stages)
    if message.share is None:
        if tests >= FEW_TESTS:
            yield f"{name} has no share"
    elif not low - _error(fault, low, tests) <= message.share <= high + _error(fault, high, tests):
        truth = f"{low:.0%}" if low == high else f"{low:.0%} to {high:.0%}"
        yield f"{name} has {message.share:.0%} of {tests} tests, for {truth}"


def _error(fault: Fault, share: float, tests: int) -> float:
    deviation = sqrt(share * (1 - share) / max(tests, 1)) if fault.is_by_chance else 0.0
    return max(SHARE_ERROR, RELATIVE_ERROR * share, min(2 * deviation, CHANCE_ERROR_MAX))


def _place(fault: Fault, messages: list[Message], standing: Message, script: Script) -> Iterator[str]:
    for message in messages:
        stages, where = fault.between(0.0, message.at), message.briefing["where"]
        faulty = {node for stage in stages for node in stage.nodes}
        is_too_wide = "all tested nodes" in where and not any(stage.is_everywhere for stage in stages)
        if set(message.briefing["nodes"]) - faulty or is_too_wide or "test client" in where:
            yield f"{message} has {where!r}, for {sorted(faulty)}"
    last, named, where = _before_repair(fault), set(standing.briefing["nodes"]), standing.briefing["where"]
    if last.is_everywhere:
        if named and named != last.nodes:
            yield f"{standing} has {where!r}, for all nodes"
    elif _shows_node(fault, script) and 2 * len(named) <= len(last.nodes) and BAD_BUILD not in where:
        yield f"{standing} names {sorted(named)} of {sorted(last.nodes)}"


def _shows_node(fault: Fault, script: Script) -> bool:
    """Return False if no client can find the node: a call without an answer has no name in it.

    New connections are the exception, if a known node gets none of them.
    """
    if (fault.activity, fault.how) == ("connect", "timed out"):
        return not (fault.is_deployed and script.names == "new")
    return (fault.activity, fault.how) != UNLOCATED


def _change(fault: Fault, failing: list[Message], standing: Message) -> Iterator[str]:
    if not fault.is_deployed:
        blaming = (message for message in failing if "build" in message.briefing["changed"])
        yield from (f"{one} has {one.briefing['changed']!r}" for one in blaming if one.at < fault.repair_at)
    elif fault.activity not in ("connect", "login"):  # only a session shows the build
        if BAD_BUILD not in standing.briefing["changed"]:
            yield f"{standing} lacks the deploy"
        elif standing.advice != ("roll-back", {BAD_BUILD}) and (fault.activity, fault.how) != UNLOCATED:
            yield f"{standing} lacks the rollback"


def _duration(fault: Fault, alerts: list[list[Message]]) -> Iterator[str]:
    if len(alerts) > 1:
        yield f"{len(alerts)} alerts for {fault.activity} {fault.how}"
        return
    last = alerts[0][-1]
    if last.stage != "RESOLVED":
        yield "it is not resolved"
        return
    if last.at < fault.repair_at and not last.is_good_news:
        yield f"it is closed at {last.at:.0f} s, before the repair"
    from_at, until_at = last.wall("onset") - BORN_WALL, last.wall("last_failure") - BORN_WALL
    is_too_long = from_at < fault.from_at - TIME_ERROR_S or until_at > fault.until_at + TIME_ERROR_S
    is_too_short = from_at > fault.from_at + TIME_ERROR_S or until_at < fault.repair_at - TIME_ERROR_S
    is_seldom_met = fault.is_deployed or any(phase.activity in SAMPLED for phase in fault.phases)
    is_lower_bound = is_seldom_met and re.search("or longer|at least", last.headline)
    if is_too_long or (is_too_short and not is_lower_bound):
        yield f"{from_at:.0f} to {until_at:.0f} s, for {fault.from_at:.0f} to {fault.until_at:.0f} s"


def _noise(fault: Fault, messages: list[Message], script: Script) -> Iterator[str]:
    pages = [message for message in messages if message.stage == "PAGE"]
    if len(pages) > 1 and script.course != "growing" and not fault.later_phases:
        yield f"{len(pages)} pages"
    for message in messages:
        if message.is_failing and message.at > fault.until_at + LAG_S:
            yield f"{message} is after the repair"
        if message.stage == "DOUBT" and script.repair != "removal" and script.names == "fixed":
            yield f"{message}, although the node is there"


def _disagreements(played: Played) -> Iterator[str]:
    for message in played.messages:
        yield from published.differences_from_status(message, RELATIVE_ERROR)
    ends = {message.subject: message for message in played.messages if message.stage == "RESOLVED"}
    for stored in played.stored:
        yield from published.worst_below_mean(stored)
        if resolved := ends.pop(stored.fields["id"], None):
            yield from published.differences_from_journal(resolved, stored)
    yield from (f"the journal lacks the incident of {message}" for message in ends.values())
