"""An agent behind a load balancer: routine work, and then one node that is cut off for half an hour.

The checks of all other runs apply. This module adds the number and times of messages, and the traffic.
"""

from collections.abc import Iterator
from dataclasses import replace
from itertools import accumulate, product
from random import Random

import trio

from canary.cli.actions.node_times import nameless_warning
from tests.simulation.disruptions import Disruption
from tests.simulation.tolerances import CUT_OFF_PAGE_S
from tests.simulation.whole import operations, promises
from tests.simulation.whole.deployment import ChatShape
from tests.simulation.whole.messages import messages_true
from tests.simulation.whole.play import Options, Run, draw
from tests.simulation.whole.scheduled import pages_of

CUT_OFF_S = 1800.0
RESOLVED_WITHIN_S = 300.0
MORE_SESSIONS_MAX = 2
MESSAGES_FACTOR_MAX = 1.3

POLICIES = ("round robin", "least connections", "round robin", "least connections", "by source")
SHAPES = tuple(product(POLICIES, (3, 10), (True, False)))
"""The policy, the number of nodes, and whether they have names. The seeds take each ninth in turn."""


def draw_one_address(seed: int) -> Options:
    random = Random(f"one address {seed}")
    policy, nodes, names_nodes = SHAPES[9 * seed % len(SHAPES)]
    chat = ChatShape(
        "balancer",
        names_nodes,
        names_builds=random.random() < 0.5,
        has_history=random.random() < 0.3,
        policy=policy,
        others=random.choice([0, 20, 200]),
        keys=(f"min_nodes = {3 if names_nodes else nodes}",),
    )
    # Renewals and the hold have the values of production. The other times are long to save CPU time.
    times = {"renew_s": 180.0, "resolve_hold_s": 120.0, "period_s": 10.0, "poll_s": 8.0, "evaluate_s": 8.0}
    return replace(draw(seed), agents=1, nodes=nodes, chat=chat, functions=frozenset(), **times)


async def work_and_cut_off(run: Run) -> None:
    random, renew_s = run.site.stage.random, run.options.renew_s
    await trio.sleep(random.uniform(0, renew_s))
    await random.choice([_restart, _reload, _scale])(run, random)
    await trio.sleep(random.uniform(1, 2) * renew_s)
    await operations.cut_off(run, random.choice(run.site.stage.world.in_service("s0")).name, CUT_OFF_S)


async def _restart(run: Run, random: Random) -> None:
    down_s, pause_s = random.choice([1.0, 5.0, 20.0]), random.choice([1.0, 10.0])
    await operations.restart_in_turn(run, down_s, pause_s, is_orderly=True)


async def _reload(run: Run, random: Random) -> None:
    for _ in range(random.randint(1, 2)):
        operations.reload_balancer(run)
        await trio.sleep(random.uniform(10, 90))


async def _scale(run: Run, random: Random) -> None:
    operations.scale(run, random.choice([2, 4]))
    await trio.sleep(random.uniform(30, 240))
    operations.scale(run, run.options.nodes)


def one_address_failures(run: Run) -> list[str]:
    checks = (paged_once_in_time, ended_after_repair, traffic_bounded)
    cut = run.disruptions[-1]
    own = [f"{check.__name__.replace('_', ' ')}: {text}" for check in checks for text in check(run, cut)]
    return [*own, *limit_lines(run), *promises.failures(run), *messages_true(run)]


def limit_lines(run: Run) -> list[str]:
    return [line for host in run.hosts for _, line in host.said if "limit the connections" in line]


def paged_once_in_time(run: Run, cut: Disruption) -> Iterator[str]:
    delays_s = [round(page.at - cut.from_at) for page in pages_of(run)]
    if run.options.chat.policy == "by source":
        if len(delays_s) > 1 or min(delays_s, default=0) < 0:
            yield f"pages came {delays_s} s after the cut"
        if not _is_warned(run, cut.from_at):
            yield "no word before the cut that the nodes are not covered"
        return
    stated_s = CUT_OFF_PAGE_S[run.options.nodes, run.options.chat.names_nodes]
    if len(delays_s) != 1 or not 0 < delays_s[0] <= stated_s + run.options.poll_s:
        yield f"pages came {delays_s} s after the cut; the limit is {stated_s:.0f} s"


def _is_warned(run: Run, at: float) -> bool:
    """Return True if the operator has been told that the nodes are not covered."""
    if not run.options.chat.names_nodes:
        return bool(nameless_warning(run.hosts[0].lives[0].plan))
    return any(one.incident and one.incident.coverage and one.at < at for one in run.site.internet.alerts)


def ended_after_repair(run: Run, cut: Disruption) -> Iterator[str]:
    messages = [one for one in run.site.internet.alerts if one.at > cut.from_at and one.is_of_failure]
    for message in messages:
        if message.at < cut.until_at and not message.incident.is_failing:
            yield f"{cut.until_at - message.at:.0f} s before the repair: {message.text}"
    for last in messages[-1:]:
        if not last.closes or last.at > cut.until_at + RESOLVED_WITHIN_S:
            yield f"the last message came {last.at - cut.until_at:.0f} s after the repair: {last.text}"


def traffic_bounded(run: Run, cut: Disruption) -> Iterator[str]:
    (load,) = run.hosts[0].lives[0].plan.loads
    sessions = run.site.service.record.connections.values()
    steps = sorted(step for one in sessions for step in ((one.from_at, 1), (one.until_at, -1)))
    most = max(accumulate(change for at, change in steps if at < cut.from_at))
    further = max(run.options.nodes, 4) - load.receivers if run.options.chat.names_nodes else 0
    if most > load.users + further + MORE_SESSIONS_MAX:
        yield f"{load.users} test clients had {most} sessions at once in a healthy chat"
    messages = run.site.stage.world.truth.messages.values()
    sent = sum(cut.from_at <= message.heartbeat.due_at < cut.until_at for message in messages)
    if (factor := sent / (load.senders * CUT_OFF_S / run.options.period_s)) > MESSAGES_FACTOR_MAX:
        yield f"the outage had {factor:.2f} times the usual messages"
