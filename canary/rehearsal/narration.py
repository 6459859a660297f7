"""Says in sentences what a rehearsal does: its steps, and what the test cluster reports about them."""

from canary.rehearsal.cluster_process import ClusterEvent
from canary.rehearsal.scenario import ScenarioStep

FAULT_TEXTS = {
    "kill": "killing the node {}",
    "pause": "pausing the node {}",
    "slow": "slowing the node {} down",
    "leader": "killing the server that leads the store of {}",
    "quorum": "stopping most servers of the store of {}",
    "stall": "stalling the link {}",
    "cut": "cutting the link {}",
}
"""Kind of fault -> the sentence, with `{}` in place of the target."""

WAIT_MIN_S = 1.0
"""A shorter wait between two steps is not mentioned."""


def step_text(step: ScenarioStep) -> str:
    """Describe a step, such as `killing the node us-east-2`.

    Empty for a deploy, because the cluster reports each node itself.
    """
    match step.do:
        case "fault":
            return FAULT_TEXTS[step.kind].format(step.target) + (" both ways" if step.both_ways else "")
        case "heal":
            return f"healing {step.target or 'every fault'}"
        case "end":
            return "ending the rehearsal: no further heartbeat is sent, and the last ones are judged"
    return ""


def wait_text(step: ScenarioStep) -> str:
    """Describe the wait before a step, such as `waiting for 7 s`, as an empty string if it is short."""
    return f"waiting for {step.wait_s:g} s" if step.wait_s >= WAIT_MIN_S else ""


def event_text(event: ClusterEvent, build: str) -> str:
    """Describe an event of the cluster, such as `deploying local-fanout to us-east-1`.

    `build` is the build that the present step deploys, or empty if it restores the old one. Only a deploy and
    the result of `canary gate` have a text. For all other events it is empty.
    """
    match event.event:
        case "restart" if event.build == build:
            return f"deploying {event.build} to {event.node}"
        case "restart":
            return f"rolling {event.node} back to {event.build}"
        case "gated":
            return f"gate after {event.node}: {event.said} ({event.took_s:.1f} s)"
    return ""
