"""Random facts about a small fleet in which most heartbeats go well, and everything else happens now and
then.
"""

from collections import Counter
from collections.abc import Iterator
from heapq import heappop, heappush
from itertools import count
from random import Random

from canary.events import (
    Acked,
    Alive,
    Attached,
    AuditDue,
    Detached,
    Fact,
    Finding,
    Heartbeat,
    HeartbeatId,
    Looked,
    Received,
    Refused,
    Route,
    Sent,
    Shape,
    Stalled,
    Stamp,
    Unanswered,
)
from canary.judge.batches import flat
from canary.judge.ledger import Ledger
from tests.judge.ledger_rig import AFAR, FAR, NODES, OUTSIDER, SENDER, SESSION_DOWN_S, TIMES, canary

MEMBERS, SENDERS = (SENDER, FAR, AFAR), (SENDER, FAR)
SECONDS, TICK_S = 80, 0.25


def facts_of_heartbeat(random: Random, of: Heartbeat) -> Iterator[Fact]:
    def after() -> float:
        return of.due_at + random.random() * random.choices((0.1, 1.5, 8.0), (94, 4, 2))[0]

    yield Sent(of, of.due_at)
    for kind in random.choices(("", "a", "r", "u", "aa"), (1, 94, 2, 2, 1))[0]:
        if kind == "a":
            yield Acked(of.id, after(), random.choices((NODES[of.sender], "node-9"), (4, 1))[0], "good-1")
        else:
            yield (Refused if kind == "r" else Unanswered)(of.id, after(), "no")
    for receiver in (*MEMBERS, OUTSIDER):
        for _ in range(random.choices((0, 1, 2), (98, 2, 0) if receiver == OUTSIDER else (2, 96, 2))[0]):
            span = ("0123456789abcdef", 7.0) if random.random() < 0.1 else ()
            yield Received(of.id, receiver, after(), random.choice([*Stamp]), random.random() > 0.01, *span)


def facts(random: Random) -> Iterator[Fact]:
    for name in NODES:
        yield Attached(name, 0.0, NODES[name], "good-1", name)
    for seq in range(1, SECONDS - 25):
        for sender in SENDERS:
            at, shape = (
                seq + random.random() / 4,
                Shape(random.choice("ab"), random.choice(("small", "large"))),
            )
            of = Heartbeat(HeartbeatId(f"e.{sender}.{seq}"), sender, "us-east", seq, at, at, shape)
            yield from facts_of_heartbeat(random, of)
        at, name, chance = seq + random.random() / 2, random.choice([*NODES]), random.random()
        yield Alive(name, at)
        if chance < 0.02:
            yield Stalled(at, 1.5, "the agent stalled")
        elif chance < 0.07:
            yield Detached(name, at, "gone")
        if 0.02 <= chance < 0.2:
            yield Attached(name, at + 3 * random.random() * (chance < 0.07), NODES[name], f"b{seq % 2}", name)


def findings(seed: int, together: bool = True) -> list[Counter[Finding]]:
    """Return what a ledger finds in each quarter of a second.

    It gets the facts of this time in one call, or one by one.
    """
    canaries = [canary(name, sends=name in SENDERS) for name in NODES]
    ledger = Ledger(canaries, [Route(a, b) for a in SENDERS for b in MEMBERS], TIMES, SESSION_DOWN_S)
    numbers, found = count(), []
    due = sorted((fact.at, next(numbers), fact) for fact in facts(Random(seed)))
    for tick in range(round(SECONDS / TICK_S)):
        now, batch = tick * TICK_S, []
        while due and due[0][0] <= now:
            batch.append(heappop(due)[2])
        events = (
            flat(ledger.observe_all(batch)) if together else [e for f in batch for e in ledger.observe(f)]
        )
        events += ledger.advance(now)
        found.append(Counter(events))
        for asked in [event for event in events if isinstance(event, AuditDue)]:
            for oracle in asked.oracles:
                is_found = Random(f"{seed} {asked.heartbeat.id} {oracle} {tick // 60}").random() < 0.9
                answer = Looked(asked.heartbeat.id, oracle, is_found, now, now + 0.1, "n", asked.receivers[0])
                heappush(due, (answer.at, next(numbers), answer))
    return found
