"""A real agent on a real chat, and the messages that it sends."""

import base64
import os
import secrets
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import msgspec

from canary.events import Incident
from canary.functions import TEXT
from canary.outputs.briefing import briefing
from tests.outputs.receiver import Receiver
from tests.servers.nights import Night
from tests.servers.sites import Site
from tests.support.proving import CANARY, Json, Running, canary_running, invoke

AGENT = "127.0.68.30:9464"
RESOLVED_WITHIN_S = 600.0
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
    start_agent: Callable[[], Running]
    notes: list[tuple[float, str]] = field(default_factory=list)

    def messages(self, *stages: str) -> list[Json]:
        """Return the data of the webhooks of these stages, or of all, each with its `stage` and its arrival
        as `wall`.
        """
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

    def restart_agent(self) -> None:
        self.note("the agent restarts")
        self.agent.end(signal.SIGTERM)
        self.agent = self.start_agent()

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
def watched(
    night: Night, place: Path, settings: str = "", listen: str = "none", program: Sequence[object] = (CANARY,)
) -> Iterator[OnCall]:
    with night.site(place) as site, Receiver() as receiver, ExitStack() as agents:
        with (place / "regions.toml").open("a") as config:
            config.write(
                f'\n{settings}[alerts.oncall]\nkind = "webhook"\nurl = "{receiver.url}"\nsecret_env = "KEY"\n'
            )
        environ = {**site.environ, "KEY": base64.b64encode(secrets.token_bytes(32)).decode()}
        outputs = (place / f"events{number or ''}" for number in count())

        def start_agent() -> Running:
            words = "run", "--json", "--listen", listen
            running = canary_running(*words, out=next(outputs), cwd=place, environ=environ, program=program)
            return agents.enter_context(running)

        on_call = OnCall(site, start_agent(), receiver, start_agent)
        try:
            on_call.agent.wait_event("settled", lambda event: event["verdict"] == "delivered")
            yield on_call
            on_call.agent.end(signal.SIGTERM)
        finally:
            on_call.print_transcript()
