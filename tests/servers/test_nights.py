"""Plays the nights of `nights.py` under a real agent, prints its messages, and compares them with the truth.

One night: `make nights NIGHT=ejabberd-split`. The machine must be idle, because a
server that is short of CPU has failures of its own.
"""

import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from tests.servers.nights import NIGHTS, Act, Night
from tests.servers.on_call import AGENT, SHORT, STAGES, OnCall, watched
from tests.servers.recording.plain import PATIENCE_S, truth
from tests.simulation.incidents.rules import MESSAGES_MAX, TIME_ERROR_S
from tests.support.proving import Json, wait_until

pytestmark = pytest.mark.servers

CALM_S = 30.0
LAG_S = 20.0
"""For so long after a change, a message may still describe the time before it."""
BY_AGE = ("older than", "younger than", "on older connections", "on new connections")
NEVER_TRUE = ("quorum", "leader", "a ban", *BY_AGE, "<html", "{text}")
"""No night has such a cause, and no message is to quote markup or a template."""


def false_claims(message: Json, act: Act) -> Iterator[str]:
    """Yield what a message says that is not true of an act."""
    if kinds := {message["kind"], *message["also"]} - act.kinds:
        yield f"the kinds {sorted(kinds)}"
    if "users" in message:
        yield f"the users {message['users']}"
    text = f"{message['summary']} {message['description']}"
    yield from (repr(words) for words in (*NEVER_TRUE, *act.wrong_advice) if words in text)


def play(act: Act, on_call: OnCall, lag_s: float) -> Iterator[str]:
    """Cause a fault and repair it.

    Yield what is false in the messages from `lag_s` after its begin, and in the last one.
    """
    began_wall = on_call.note(act.title)
    with act.fault(on_call.site.servers):
        time.sleep(LAG_S)
        if kinds := on_call.failing() - act.kinds:
            yield f"the status has {sorted(kinds)}"
        time.sleep(act.lasts_s - LAG_S)
        messages, outages = on_call.messages(*STAGES.values(), "TICKET", "RECOVERING"), on_call.outages()
        on_call.note("repair begins")
    if act.kinds and not messages:
        yield "no message"
    for message in [one for one in messages[:-1] if one["wall"] > began_wall + lag_s] + messages[-1:]:
        if message["stage"] in ("RECOVERING", "RESOLVED"):
            yield f"{message['stage']} before the repair"
        yield from (f"{message['stage']} has {claim}" for claim in false_claims(message, act))
    is_total, down = (
        any(one["is_total"] for one in outages),
        tuple(node for one in outages for node in one["down"]),
    )
    if is_total != act.is_total or (not is_total and down != act.down):
        yield f"reported as down: {'all' if is_total else down}"


def play_beside_users(night: Night, on_call: OnCall) -> list[float]:
    """Play all acts until the incident is resolved. Return when each failed test of the users began."""
    servers = on_call.site.servers
    nodes = list(servers.urls.values())
    users = night.users(nodes, nodes, servers.secret)
    with users.running():
        time.sleep(CALM_S)
        began_wall = time.time()
        for act in night.acts:
            time.sleep(act.pause_s)
            on_call.note(act.title)
            with act.fault(servers):
                time.sleep(act.lasts_s / 2)
                if act.restarts_agent:
                    on_call.restart_agent()
                time.sleep(act.lasts_s / 2)
            on_call.note("repaired")
        on_call.wait_resolved()
    on_call.notes += truth(users.tests, began_wall)
    return [test.wall for test in users.tests if not test.has_worked]


def false_course(night: Night, messages: list[Json], failed_walls: list[float]) -> Iterator[str]:
    """Yield what the messages state about the begin, the pauses and the end, and the users did not see."""
    for message in messages:
        stage, at = message["stage"], message["wall"]
        times = {"onset": min(failed_walls)}
        if stage == "RESOLVED":
            times["last_failure"] = max(failed_walls)
        for name, true_wall in times.items():
            if abs(error_s := datetime.fromisoformat(message[name]).timestamp() - true_wall) > TIME_ERROR_S:
                yield f"`{name}` of {stage} is off by {error_s:.0f} s"
        # Canary needs a few seconds to notice that the fault is back.
        ages_s = [at - wall for wall in failed_walls if at - 2 * PATIENCE_S < wall < at]
        if stage == "RECOVERING" and ages_s and min(ages_s) < 2 and max(ages_s) > PATIENCE_S:
            yield "RECOVERING while users fail"
    stages = [message["stage"] for message in messages]
    changes = len({act.title for act in night.acts}) - 1
    if len(stages) > MESSAGES_MAX + changes or stages.count("RECOVERING") > 1:
        yield f"too many messages: {stages}"
    if len({message["subject"] for message in messages}) != 1:
        yield "it is not one incident"
    # A restart closes the connections that have failed, so canary cannot test these again.
    if "unobserved" in messages[-1] and not any(act.restarts_agent for act in night.acts):
        yield "it ends without proof"


@pytest.mark.long
@pytest.mark.parametrize("name", NIGHTS)
def test_night(name: str, tmp_path: Path):
    night, wrong = NIGHTS[name], []
    if night.users:
        with watched(night, tmp_path) as on_call:
            failed_walls = play_beside_users(night, on_call)
        assert not on_call.messages("blind.opened"), "this machine is not idle"
        assert list(false_course(night, on_call.messages(), failed_walls)) == []
        return
    with watched(night, tmp_path, listen=AGENT) as on_call:
        time.sleep(CALM_S)
        assert on_call.messages() == [], "the chat or this machine is not healthy"
        for number, act in enumerate(night.acts):
            wrong += [f"{act.title}: {claim}" for claim in play(act, on_call, LAG_S if number else 0)]
        repaired_wall = on_call.note("repaired") + night.heals_s
        time.sleep(night.heals_s + 2 * night.tested_every_s + LAG_S)  # one success may be luck
        wrong += [f"the status has {kind} after the repair" for kind in on_call.failing()]
        on_call.wait_resolved()
    wrong += [
        f"{one['stage']} after the repair"
        for one in on_call.messages("TICKET", "PAGE", "UPDATE")
        if one["wall"] > repaired_wall + LAG_S
    ]
    stages = [message["stage"] for message in on_call.messages()]
    assert not wrong, "\n".join(wrong)
    assert stages.count("PAGE") == night.pages
    # A function that makes only a ticket may be the first to show the cause.
    assert on_call.subjects("TICKET") <= on_call.subjects("PAGE")
    assert stages[-1:] == (["RESOLVED"] if night.pages else [])
    assert stages.count("RECOVERING") == (stages.count("RESOLVED") if night.pages else 0)
    assert "configuration error" not in on_call.agent.err.read_text()


@pytest.mark.parametrize("name", ["socketio-redis", "nginx-restart"])
def test_short_night(name: str, tmp_path: Path):
    """The fault lasts until it is reported, so that a busy machine changes only the times."""
    (act,) = NIGHTS[name].acts
    with watched(NIGHTS[name], tmp_path, SHORT) as on_call:
        on_call.note(act.title)
        with act.fault(on_call.site.servers):
            wait_until(lambda: on_call.messages("PAGE"))
            wait_until(lambda: any(one["is_total"] for one in on_call.outages()) == act.is_total)
        on_call.note("repaired")
        on_call.wait_resolved()
    page, (resolved,) = on_call.messages("PAGE")[0], on_call.messages("RESOLVED")
    assert {page["kind"], resolved["kind"]} <= act.kinds
    assert page["subject"] == resolved["subject"]
    assert "users" not in page
