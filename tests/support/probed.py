"""Results of probes on a shard with the nodes `n1`, `n2` and so on, each with one prober."""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from canary.events import Canary, CanaryName, End, HeartbeatId, Kind, Observation, Probed, ProbeStep, Route
from canary.functions import FUNCTIONS
from canary.probe_plan import ProbeGroup

Rule = Callable[[str, str], bool]
"""Selects results by the node of the sender and that of the receiver."""


def never(sender: str, receiver: str) -> bool:
    return False


def group(function: str, nodes: int = 3) -> ProbeGroup:
    users = tuple(
        Canary(
            CanaryName(f"probe-n{number}"), "here", "chat", f"http://n{number}.test", True, node=f"n{number}"
        )
        for number in range(1, nodes + 1)
    )
    routes = tuple(Route(sender.name, receiver.name) for sender in users for receiver in users)
    return ProbeGroup(FUNCTIONS[function], "chat", users, routes)


def round_of(
    of: ProbeGroup,
    fails: Rule = never,
    kind: Kind = Kind.UNDELIVERED,
    unjudged: Rule = never,
    builds: Mapping[str, str] = {},
    at: float = 100.0,
) -> list[Probed]:
    """Return one probe of each user. Nodes that are not in `builds` run the build `old`."""

    def end(user: Canary) -> End:
        return End(user.region, user.node, builds.get(user.node, "old"), user.name)

    def seen(sender: Canary, receiver: Canary) -> Observation:
        if unjudged(sender.node, receiver.node):
            return Observation(end(receiver), reason="no session", is_judged=False)
        if fails(sender.node, receiver.node):
            return Observation(end(receiver), kind, reason="no event")
        return Observation(end(receiver), latency_s=0.02)

    def probe(sender: Canary) -> Probed:
        observations = tuple(seen(sender, receiver) for receiver in of.canaries)
        steps = tuple(
            ProbeStep("wait", CanaryName(one.receiver.canary), at, at, one.reason)
            for one in observations
            if one.failed
        )
        name = HeartbeatId(f"e1.{sender.name}.{at:.0f}.{of.function.name}")
        return Probed(name, of.function.name, of.shard, end(sender), at, at, at, observations, steps)

    return [probe(sender) for sender in of.canaries]


def switched_off(probed: Probed) -> Probed:
    """Return the probe as if the chat had answered that its function is switched off."""
    observations = tuple(Observation(one.receiver, is_judged=False) for one in probed.observations)
    step = ProbeStep(
        "call", CanaryName(probed.sender.canary), probed.at, probed.at, "403 disabled", "switch it on"
    )
    return replace(probed, observations=observations, steps=(step,), remedy=step.remedy)
