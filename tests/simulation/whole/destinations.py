"""Answers the HTTP requests of simulated agents: alert destinations that record what they accept, and the
status of peers.
"""

import json
from dataclasses import dataclass, field
from typing import Any

import httpx
import trio

from canary.events import Incident, Occasion
from canary.functions import TEXT
from canary.outputs.alerts.receivers.pagerduty import CHANGES_PATH
from canary.outputs.web.http_server import PageRequest
from tests.simulation.chat import World
from tests.simulation.whole.machine import PROCESS, Machine


@dataclass(frozen=True)
class Alert:
    """A message that a destination has accepted."""

    at: float
    machine: str
    destination: str
    """`hook` or `pager`."""
    body: dict[str, Any]
    incident: Incident | None = None
    """That from which the message of a webhook was worded."""
    occasion: Occasion | None = None
    shard: str = ""
    """The only one that the destination gets, if it has `shards`."""

    @property
    def subject(self) -> tuple[str, ...]:
        """What all messages of one alert have in common."""
        if self.destination == "pager":
            return self.destination + self.shard, self.body["dedup_key"]
        return self.destination + self.shard, self.data["agent"], self.data["subject"]

    @property
    def data(self) -> dict[str, Any]:
        """The fields of a webhook. Empty for the pager."""
        return self.body.get("data", {})

    @property
    def text(self) -> str:
        """What a person reads in the message of a webhook."""
        return f"{self.data['summary']}. {self.data['description']}"

    @property
    def functions(self) -> set[str]:
        """The functions that a webhook lists."""
        return set(self.data.get("functions") or [self.data.get("function", TEXT)])

    @property
    def is_of_failure(self) -> bool:
        """True for a webhook about an incident, except for a ticket about too few nodes."""
        return self.incident is not None and self.incident.coverage is None

    @property
    def closes(self) -> bool:
        """True for canary's last message about an alert. After `closed`, a person must resolve it."""
        if self.destination == "pager":
            return self.body["event_action"] in ("resolve", "closed")
        return self.body["type"].endswith(".resolved")


@dataclass
class Internet:
    world: World
    machines: dict[str, Machine] = field(default_factory=dict)
    alerts: list[Alert] = field(default_factory=list)
    are_destinations_down: bool = False

    def open_alerts(self) -> list[Alert]:
        """Return the last message of each alert that no message has closed."""
        last = {alert.subject: alert for alert in self.alerts}
        return [alert for alert in last.values() if not alert.closes]

    async def __call__(self, request: httpx.Request) -> httpx.Response:
        await self._cross(request)
        if peer := self.machines.get(request.url.host):
            response = await self._ask_peer(peer, request)
        elif self.are_destinations_down:
            response = httpx.Response(503)
        else:
            sender, destination = PROCESS.get().machine.name, request.url.host.removesuffix(".example")
            notice = PROCESS.get().notices.pop(request.content, None)
            fields = (notice.incident, notice.occasion) if notice else ()
            shard, body = request.url.path.partition("/v2/")[0].strip("/"), json.loads(request.content)
            if request.url.path.endswith(CHANGES_PATH):
                assert body["payload"]["summary"].removeprefix("TICKET ").startswith("CLOSED")
                body = {"event_action": "closed", "dedup_key": body["payload"]["custom_details"]["alert"]}
            self.alerts.append(
                Alert(
                    trio.current_time(),
                    sender,
                    destination,
                    body,
                    *fields,
                    shard=shard,
                )
            )
            response = _response(202, b"{}")
        await self._cross(request)
        return response

    async def _cross(self, request: httpx.Request) -> None:
        await self.world.clock.sleep(self.world.hop_s(far=True))
        if PROCESS.get().is_killed:
            await trio.sleep_forever()
        if self.world.unplugged:
            raise httpx.ConnectError("the network is unreachable", request=request)

    async def _ask_peer(self, peer: Machine, request: httpx.Request) -> httpx.Response:
        asker = PROCESS.get().machine
        if peer is not asker and (peer.is_isolated or asker.is_isolated):
            await trio.sleep_forever()
        if peer.site is None:
            raise httpx.ConnectError("connection refused", request=request)
        answer = await peer.site(PageRequest(request.url.path, "", "application/json"))
        return _response(answer.status, answer.body)


def _response(status: int, body: bytes) -> httpx.Response:
    return httpx.Response(status, stream=httpx.ByteStream(body))
