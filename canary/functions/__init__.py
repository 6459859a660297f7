"""The functions of a chat that canary probes besides new text messages. A probe is one use of one function.

record.py   `Function`: all that the plan, the judge and the outputs know about a function
table.py    `FUNCTIONS`: one record for each

`canary/fleet/probes/steps/` has the steps of each function, and a driver lists in `Capabilities.functions`
those that its chat has.
Other code reads the fields of a record, and never compares its name. This package imports nothing else of
canary.
"""

from canary.functions.record import (
    Cost,
    Function,
    FunctionWording,
    Participants,
    Reach,
    Role,
    SharedStep,
    Trait,
)
from canary.functions.table import ARRIVE_ALTERED, DEADLINE_S, DO_NOT_ARRIVE, FUNCTIONS, LOGIN

__all__ = [
    "ARRIVE_ALTERED",
    "DEADLINE_S",
    "DO_NOT_ARRIVE",
    "FUNCTIONS",
    "LOGIN",
    "TEXT",
    "Cost",
    "Function",
    "FunctionWording",
    "Participants",
    "Reach",
    "Role",
    "SharedStep",
    "Trait",
]

TEXT = "text"
"""The function that heartbeats test: new text messages. It has no record, because it is not probed."""
