"""Plays the nights of `nights.py` under a real agent, prints its messages, and compares them with the truth.

One night: `make nights NIGHT=ejabberd-split`. The machine must be idle, because a
server that is short of CPU has failures of its own.
"""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.servers.nights import NIGHTS, Act
from tests.servers.on_call import AGENT, SHORT, STAGES, OnCall, watched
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


@pytest.mark.long
@pytest.mark.parametrize("name", NIGHTS)
def test_night(name: str, tmp_path: Path):
    night, wrong = NIGHTS[name], []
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
