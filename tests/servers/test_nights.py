"""Plays the nights of `nights.py` under a real agent, prints its messages, and compares them with the truth.

One night: `make nights NIGHT=ejabberd-split`. The machine must be idle, because a
server that is short of CPU has failures of its own.
"""

import base64
import os
import secrets
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import pytest

from canary.events import Incident
from canary.functions import TEXT
from canary.outputs.briefing import briefing
from tests.outputs.receiver import Receiver
from tests.servers.nights import NIGHTS, Act, Night
from tests.servers.sites import Site
from tests.support.proving import Json, Running, canary_running, invoke, wait_until

pytestmark = pytest.mark.servers

AGENT = "127.0.68.30:9464"
CALM_S = 30.0
LAG_S = 20.0
"""For so long after a change, a message may still describe the time before it."""
RESOLVED_WITHIN_S = 600.0
NEVER_TRUE = ("quorum", "leader", "a ban", "older than", "younger than", "<html", "{text}")
"""No night has such a cause, and no message is to quote markup or a template."""
SHORT = '[detection]\nresolve_hold = "5s"\ntolerated_latency = "4s"\n'
"""Ends an incident sooner, and lets a busy machine cause none."""
STAGES = {"incident.opened": "PAGE", "incident.updated": "UPDATE", "incident.resolved": "RESOLVED"}


def stage_of(webhook: Json) -> str:
    stage, data = STAGES.get(webhook["type"], webhook["type"]), webhook["data"]
    if data.get("is_recovering"):
        return "RECOVERING"
    return "TICKET" if stage == "PAGE" and data.get("is_ticket") else stage


@dataclass(slots=True)
class OnCall:
    """An agent, and what a person gets from it."""

    site: Site
    agent: Running
    receiver: Receiver
    notes: list[tuple[float, str]] = field(default_factory=list)

    def messages(self, *stages: str) -> list[Json]:
        """Return the data of the webhooks of these stages, or of all, each with its `stage` and its arrival as `wall`."""
        found = []
        for request in self.receiver.requests:
            stage = stage_of(request.json)
            if stage in stages or not stages:
                found.append(request.json["data"] | {"stage": stage, "wall": request.wall})
        return found

    def subjects(self, stage: str) -> set[str]:
        return {message["subject"] for message in self.messages(stage)}

    def outages(self) -> list[Json]:
        """Return what is down according to the latest state of an incident."""
        return [one for event in self.agent.events("incident")[-1:] for one in event["incident"]["outages"]]

    def failing(self) -> set[str]:
        """Return the kinds of failure of text that `canary status` reports as present, and note its words."""
        (answer,) = invoke("status", AGENT, "--json").json
        incidents = msgspec.convert(answer["status"]["incidents"], list[Incident])
        self.note(f"status: {' '.join(briefing(one).headline for one in incidents) or 'no incident'}")
        present = (one for one in incidents if one.function == TEXT and not one.has_stopped)
        return {kind.value for one in present for kind in (one.kind, *one.also)}

    def wait_resolved(self) -> None:
        self.receiver.wait(lambda _: self.subjects("PAGE") <= self.subjects("RESOLVED"), RESOLVED_WITHIN_S)

    def note(self, text: str) -> float:
        self.notes.append((time.time(), f"## {text} (load {os.getloadavg()[0]:.1f})"))
        return self.notes[-1][0]

    def print_transcript(self) -> None:
        sent = [
            (one["wall"], f"{one['stage']} {one['summary']} / {one['description']}")
            for one in self.messages()
        ]
        print()
        for wall, text in sorted(self.notes + sent):
            print(time.strftime("%H:%M:%S", time.gmtime(wall)), text)
        print(self.agent.err.read_text())


@contextmanager
def watched(night: Night, place: Path, settings: str = "", listen: str = "none") -> Iterator[OnCall]:
    with night.site(place) as site, Receiver() as receiver:
        with (place / "regions.toml").open("a") as config:
            config.write(
                f'\n{settings}[alerts.oncall]\nkind = "webhook"\nurl = "{receiver.url}"\nsecret_env = "KEY"\n'
            )
        environ = {**site.environ, "KEY": base64.b64encode(secrets.token_bytes(32)).decode()}
        with canary_running(
            "run", "--json", "--listen", listen, out=place / "events", cwd=place, environ=environ
        ) as agent:
            on_call = OnCall(site, agent, receiver)
            try:
                agent.wait_event("settled", lambda event: event["verdict"] == "delivered")
                yield on_call
                agent.end(signal.SIGTERM)
            finally:
                on_call.print_transcript()


def false_claims(message: Json, act: Act) -> Iterator[str]:
    """Yield what a message says that is not true of an act."""
    if kinds := {message["kind"], *message["also"]} - act.kinds:
        yield f"the kinds {sorted(kinds)}"
    if "users" in message:
        yield f"the users {message['users']}"
    yield from (repr(words) for words in (*NEVER_TRUE, *act.wrong_advice) if words in message["description"])


def play(act: Act, on_call: OnCall, lag_s: float) -> Iterator[str]:
    """Cause a fault and repair it. Yield what is false in the messages from `lag_s` after its begin, and in the last one."""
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
        time.sleep(night.heals_s + LAG_S)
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
    assert stages[-2:] == (["RECOVERING", "RESOLVED"] if night.pages else [])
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
