"""What the results of probes mean, in the same terms for the spot check, the gate and the outputs."""

from enum import Enum

from canary.events import Kind, Probed

KIND_REASONS = {
    Kind.CORRUPTED: "the result was not what had been sent",
    Kind.LATE: "the result came after the deadline",
}
"""Why a probe failed although none of its steps has an error."""


class FunctionState(Enum):
    """The result of a function in a spot check, on a shard or on one node. The value is its name in JSON."""

    OK = "ok"
    FAILED = "failed"
    OFF = "switched-off"
    """The chat answers that it is switched off or not permitted. That is an error in the configuration."""
    UNJUDGED = "not-judged"
    """Some of its probes have no result that could be judged."""
    UNCHECKED = "not-checked"
    """It takes too long for a spot check or a gate, needs the listener of a running agent, or must wait for
    a rate limit."""


def failed_step_text(probed: Probed) -> str:
    """Return the first step that failed, such as `upload: HTTP 500`, or an empty text."""
    for step in probed.steps:
        if step.error:
            return f"{step.name}: {step.error}"
    return ""


def first_error(probed: Probed) -> str:
    """Return the first error of a step, or else the first reason of an observation, or an empty text."""
    for step in probed.steps:
        if step.error:
            return step.error
    for observation in probed.observations:
        if observation.reason:
            return observation.reason
    return ""
