"""The steps of each function, for all drivers. `canary.functions` states which users take part.

Begin with `reaction` in `target.py`, which is the simplest probe. Most have the same form: the actor makes a
call (`probe.send`), and each receiver waits for its result (`probe.observe`, with a local function `see`).

    target.py       the functions that refer to an earlier message, such as editing and searching
    membership.py   those that add a user to a channel, or remove it
    away.py         those whose receiver is offline or idle for a long time
    reply.py        the question to an assistant
    single.py       all others
    parts.py        test messages, waits and sessions, which several of them use
    table.py        `steps_of`, which registers the steps with their actions and notices

Steps raise DriverError if a call of the actor has failed, and NotJudged if they cannot go on for another
reason. The functions and methods named `require_*` raise NotJudged.

The module `do` has the actions, and each begins with `batch.action_fields()`: its id, channel and trace
context. The chat's answer to an action has a `key`, by which a receiver recognises the signal, and a `ref`,
by which a later action refers to the message.
"""

from canary.fleet.probes.steps import away, membership, reply, single, target  # noqa: F401 - fill the table
from canary.fleet.probes.steps.table import SHARED_STEPS, STEPS, DriverNeeds, needs_of

__all__ = ["SHARED_STEPS", "STEPS", "DriverNeeds", "needs_of"]
