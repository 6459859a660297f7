"""Turns the result of a send into a fact, and lists the errors that are not the chat's fault.

Each send ends in one of these facts:

    the driver returns or raises        fact          counts against the chat
    Accepted                            Acked         no
    OWN_MATTERS other than LongWait     Unanswered    no
    SendRefused, or LongWait            Refused       unless `SendLimit.note_refusal` excuses it
    OwnFault that the agent admits      Stalled       no
    OwnFault that it does not admit     Refused       yes
    any other DriverError               Unanswered    yes
"""

import trio
from msgspec import UNSET

from canary.drivers import (
    Accepted,
    ClientFault,
    DriverError,
    LoginExpired,
    LoginHeld,
    NodeLeft,
    OwnFault,
    SendRefused,
)
from canary.drivers.codes import code_of
from canary.drivers.logins import LongWait
from canary.drivers.node_names import node_and_build_of
from canary.events import Acked, Heartbeat, Refused, Unanswered
from canary.fleet.bugs import DriverBug

Answer = Acked | Refused | Unanswered

OWN_MATTERS = (ClientFault, DriverBug, LoginHeld, LoginExpired, NodeLeft)
"""The errors that are certainly not the chat's fault, such as a bug or a crashed browser. What they
prevent is void.

`OwnFault` is not among them: this machine is only a possible cause, and `ReportOwnFault` decides.
`LongWait`, a subclass of `LoginHeld`, can count against the chat: see `is_own_matter`.
"""


def is_own_matter(error: DriverError) -> bool:
    """Return whether the chat is excused for an error that keeps a canary from sending or from a session.

    It is not for a `LongWait`, because the chat has asked for that long pause between logins.
    """
    return isinstance(error, OWN_MATTERS) and not isinstance(error, LongWait)


def is_refusal(error: DriverError) -> bool:
    """Return True if the heartbeat is certainly not in the chat, and the chat may be the cause.

    That includes an `OwnFault`, which is a connection that failed before anything was sent.
    """
    return isinstance(error, OwnFault | SendRefused) and not is_own_matter(error)


def acked(heartbeat: Heartbeat, result: Accepted) -> Acked:
    return Acked(
        heartbeat.id, result.at, result.node, result.build, result.remark, result.message_id or UNSET
    )


def not_acked(heartbeat: Heartbeat, error: DriverError, is_excused: bool) -> Refused | Unanswered:
    """Return a failed send as a fact. `is_excused` applies to a refusal."""
    now, code, (node, build) = trio.current_time(), code_of(error), node_and_build_of(error)
    if is_refusal(error):
        return Refused(heartbeat.id, now, str(error), is_excused, code=code, node=node, build=build)
    return Unanswered(heartbeat.id, now, str(error), is_own_matter(error), code=code, node=node, build=build)
