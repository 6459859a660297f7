"""The Python names that canary offers to programs, and their page in the reference.

Once a name of INTERFACE is released, a change to it needs an upgrade step.
"""

import inspect
from collections.abc import Iterator
from importlib import import_module

INTERFACE: dict[str, dict[str, str]] = {
    "Run a spot check": {
        "canary.api": "check check_async Summary Health CheckedFunction FunctionState UserError"
    },
    "Write a driver": {
        "canary.capabilities": "Capabilities Acceptance Repeat Limits Option InitialChannel Support",
        "canary.drivers": (
            "Driver Session DirectSession HeartbeatSearch QuickLookup FurtherUsers Accepted Receipt Found "
            "DriverError AttachError Unreachable Unauthorized WrongProtocol SessionEnded SendRefused "
            "SenderRefused SendUnanswered LookFailed LookForbidden LookImpossible OwnFault"
        ),
        "canary.drivers.calls": "Calls",
        "canary.drivers.channels": "channel_of by_channel",
        "canary.drivers.codes": "code_of http_code",
        "canary.drivers.exchanges": "sending looking",
        "canary.drivers.live": "LiveSession LiveConnection",
        "canary.drivers.network": "Network Sockets",
        "canary.drivers.own_fault": "own_fault",
        "canary.drivers.probes": (
            "ProbeDriver ProbeSession RatedProbes HeartbeatRemoval Performed Signal Notice FunctionOff "
            "HookRequest HookAnswer Action LogIn ListChannels ReadHistory Search Post PostDirect OnMessage "
            "Edit Delete React Reply MarkRead StartTyping StopTyping Appear Disappear CreateChannel "
            "DeleteChannel AddMember RemoveMember Join Upload Download DeleteFile EnablePush DisablePush"
        ),
        "canary.drivers.silence": "SessionSilent report_silence",
        "canary.drivers.tags": "encode_text recognise_text",
        "canary.drivers.text": "clean_text clean_name error_text",
        "canary.drivers.tokens": "sign_token IssuedTokens",
        "canary.drivers.websocket": "open_websocket Silence logging_in",
        "canary.events": "Heartbeat Oracle",
        "canary.wire": "encode recognise Recognised read_origin heartbeat_id",
    },
    "Write a test": {
        "canary.config": "parse Config Shard ConfigError",
        "canary.drivers.plugins": "Drivers",
        "canary.plan": "make_plan Plan",
        "canary.agent": "Agent run_agent",
        "canary.events": "IncidentChanged Kind",
        "canary.testing.memory": "MemoryNetwork MemoryNode Build GOOD LOCAL_FANOUT Delivery",
        "cluster.builds": "Build WithholdingBuild",
    },
}
"""Section -> module -> its names."""

PAGE = """\
# Python interface

<!-- {made} from the docstrings -->

Your code can rely on the Python names on this page, with their public methods, fields and arguments.
If a release changes one, the changelog has an upgrade step.
**Any other name can change in any version**, even if it has no underscore.

`python -m pydoc MODULE` shows the full documentation of each name.

```python
from canary.api import Health, check

result = check("regions.toml", max_p95_s=0.3)
assert result.health is Health.HEALTHY, result.diagnosis
```

See also [Write a driver](../howto/write-a-driver.md).
"""


def names(section: str | None = None) -> Iterator[tuple[str, str]]:
    """Yield module and name of everything that is offered, in one section or in all."""
    for title, modules in INTERFACE.items():
        if section in (None, title):
            yield from ((module, name) for module, listed in modules.items() for name in listed.split())


def summary(module: str, name: str) -> str:
    """Return the first paragraph of a name's docstring, or the type of a constant."""
    value = getattr(import_module(module), name)
    if not callable(value):
        return f"A constant of the type `{type(value).__name__}`."
    return (inspect.getdoc(value) or "").partition("\n\n")[0]
