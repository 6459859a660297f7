"""All plays, and how several of them share the node."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from itertools import product
from traceback import format_exc

from tests.kubernetes.installing import Chat
from tests.kubernetes.outcomes import Outcome, Play
from tests.kubernetes.rollout_plays import (
    FAULTS,
    AgentDeleted,
    BadRollout,
    BadStatefulUpdate,
    HealthyChanges,
    IngressRestarts,
)
from tests.kubernetes.sandbox import Sandbox
from tests.kubernetes.stage import MODES
from tests.kubernetes.user_plays import WAY_IN_FAULTS, BlueGreen, UnreadyPod, WayInFails

AT_ONCE = 6
"""Ten overload a machine with two cores."""

# The longest first.
PLAYS: list[Play] = [
    *(HealthyChanges(mode, Chat(kind)) for kind in ("StatefulSet", "Deployment") for mode in MODES),
    *(BadStatefulUpdate(*settings) for settings in product((True, False), (90, 45))),
    *(
        BadRollout(mode, fault, has_pre_stop, undo_after_s)
        for undo_after_s, has_pre_stop, fault, mode in product((90, 45), (True, False), FAULTS, MODES)
    ),
    *(play(mode) for play in (AgentDeleted, IngressRestarts, UnreadyPod, BlueGreen) for mode in MODES),
    *(WayInFails(mode, fault) for fault in WAY_IN_FAULTS for mode in MODES),
]


def play_all(node: Sandbox, plays: Sequence[Play], at_once: int = AT_ONCE) -> Iterator[tuple[Play, Outcome]]:
    """Play several at a time, each in a namespace of its own, and yield each when it ends."""

    def attempt(number: int, play: Play) -> Outcome:
        if number < at_once:
            time.sleep(5 * number)  # so that not all pods start at the same moment
        try:
            return play.play(node)
        except Exception:  # noqa: BLE001 - the other plays go on
            return Outcome([f"the play broke off: {format_exc()}"])

    pool = ThreadPoolExecutor(at_once)
    try:
        running = {pool.submit(attempt, number, play): play for number, play in enumerate(plays)}
        for future in as_completed(running):
            yield running[future], future.result()
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
