"""The oracle's checks of four rules that hold in the course of every incident.

early_good_news    What has failed stays failed until it is repaired.
other_times        An incident has one begin and one end.
surplus_messages   It has four messages, and one more for each real change of the fault.
harmful_advice     Advice that changes production needs the true place, and is never what was done.
"""

import re
from collections.abc import Iterator
from itertools import pairwise

from tests.simulation.incidents.chat import BAD_BUILD
from tests.simulation.incidents.published import Message
from tests.simulation.incidents.script import Fault, Stage

LAG_S = 20.0
"""For so long after a change, a message may describe the time before it."""
TIME_ERROR_S = 10.0
"""Of the onset, and of the end."""
UNDER_WAY_S = 8.0
"""A failed test takes up to this long, and its message a moment more. So canary cannot react sooner."""
MESSAGES_MAX = 4
"""PAGE, RECOVERING, an UPDATE for a relapse, and RESOLVED."""

DAY_S = 86_400


def early_good_news(fault: Fault, messages: list[Message]) -> Iterator[str]:
    """RECOVERING is right in a pause of the fault. RESOLVED is right only after its end."""
    for message in messages:
        if message.is_good_news and message.at < fault.until_at:
            is_in_pause = any(not one.share for one in fault.between(message.at - UNDER_WAY_S, message.at))
            if not (is_in_pause and message.stage == "RECOVERING"):
                yield f"{message}, and the fault goes on until {fault.until_at:.0f} s"


def other_times(alert: list[Message]) -> Iterator[str]:
    """All messages have the same begin, and each headline has the times of its fields."""
    for message in alert:
        onset_wall = message.wall("onset")
        if abs(moved_s := onset_wall - alert[0].wall("onset")) > TIME_ERROR_S:
            yield f"{message} moves the begin by {moved_s:.0f} s"
        # The time in RECOVERING is that of the last failure.
        stated_wall = message.wall("last_failure") if message.stage == "RECOVERING" else onset_wall
        if (time := re.search(r"(?:since|from) (\d\d):(\d\d):(\d\d)", message.headline)) is not None:
            hours, minutes, seconds = map(int, time.groups())
            if abs(3600 * hours + 60 * minutes + seconds - stated_wall % DAY_S) > 1.5:
                yield f"{message} has another time than its fields: {message.headline}"
        lasted = re.search(
            r"UTC.*? for (?:at least )?(?=\d)(?:(\d+) min)? ?(?:([\d.]+) s)?", message.headline
        )
        if lasted and message.stage == "RESOLVED":
            stated_s, rounding_s = 60 * int(lasted[1] or 0) + float(lasted[2] or 0), 1.5 if lasted[2] else 60
            if abs(stated_s - (message.wall("last_failure") - onset_wall)) > rounding_s:
                yield f"{message} has another duration than its fields: {message.headline}"


def surplus_messages(fault: Fault, messages: list[Message]) -> Iterator[str]:
    """An UPDATE that corrects the place is not counted."""
    stages = fault.lasting_stages
    changes = len(fault.later_phases) + sum(one[1:] != other[1:] for one, other in pairwise(stages))
    failing = [message for message in messages if message.is_failing]
    corrections = sum(_corrects_place(fault, *pair) for pair in pairwise(failing))
    if len(messages) - corrections > MESSAGES_MAX + changes:
        yield f"{len(messages)} messages for {changes} changes: {' '.join(one.stage for one in messages)}"
    if (number := sum(message.stage == "RECOVERING" for message in messages)) > 1:
        yield f"RECOVERING comes {number} times"


def _corrects_place(fault: Fault, earlier: Message, later: Message) -> bool:
    """Return True if `later` has the place that was already true at the time of `earlier`, which lacks it."""
    places = [
        [stage.nodes, frozenset()] if stage.is_everywhere else [stage.nodes]
        for stage in fault.between(earlier.at, earlier.at)
    ]
    was_right, is_right = (
        any(set(one.briefing["nodes"]) in true for true in places) for one in (earlier, later)
    )
    return later.stage == "UPDATE" and is_right and not was_right


def harmful_advice(message: Message, faults: list[Fault]) -> Iterator[str]:
    action, names = message.advice
    present = [fault for fault in faults if message.at <= fault.until_at + UNDER_WAY_S]
    stages = [stage for fault in present for stage in _recent_stages(fault, message.at)]
    is_deployed = any(fault.is_deployed for fault in present)
    match action:
        case "take-out" | "close-connections":
            is_right = names <= {node for stage in stages if not stage.is_everywhere for node in stage.nodes}
        case "roll-back":
            is_right = is_deployed and names == {BAD_BUILD} != {message.briefing["advice"]["to_build"]}
        case "undo-rollout":
            is_right = is_deployed
        case _:
            is_right = True
    if not is_right:
        yield f"{message}: {message.briefing['next_step']}"


def _recent_stages(fault: Fault, at: float) -> list[Stage]:
    """A node that flaps is still faulty in its pause."""
    stages = fault.between(at - LAG_S, at)
    return stages if all(stage.share for stage in stages) else fault.between(0.0, at)
