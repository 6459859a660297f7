"""Requests a URL at an interval while the agent judges its shards, so that a service notices its death.

Such services alert when the requests stop, for example healthchecks.io:
https://healthchecks.io/docs/http_api/. The URL is not requested while the agent is blind.
"""

import re
from collections.abc import Callable
from math import inf
from random import Random
from typing import ClassVar

import trio

from canary.config import Destination, Secret
from canary.config.table import Table
from canary.events import Blind, Event, Live, Outcome, Stalled, Trial
from canary.judge.own_health.blind import CALM_S
from canary.outputs.alerts.attempt import (
    AttemptResult,
    HttpRequest,
    HttpSender,
    extended_url,
    json_refusal_in,
)
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import Receiver, Surroundings, url_keys
from canary.outputs.alerts.retries import Retries

CHECK_S = 1.0
"""Pause between two looks at an agent that does not judge."""

JUDGED = (Live.ARRIVED, Live.MISSED)
"""The outcomes that count for or against a shard."""

ACTIVITY = (Outcome, Trial, Stalled, Blind)
"""The event types that `AgentActivity` needs."""


class HeartbeatUrl(Receiver):
    about = "The agent requests a URL regularly, so that another service can alert you when the agent dies."
    keys: ClassVar = {
        **url_keys("The URL to request."),
        "interval": 'The interval between two requests. Default: `"1m"`.',
        "fail": "What is added to the path to report that the agent is blind. "
        "healthchecks.io documents `/fail`. "
        "Without it, nothing is requested while the agent is blind.",
    }
    events = ACTIVITY
    is_notified = False

    def __init__(self, destination: Destination, around: Surroundings) -> None:
        super().__init__(destination, around)
        self._activity = AgentActivity()

    @staticmethod
    def read(table: Table) -> Destination:
        url = table.url_or_secret("url")
        fail = table.text("fail", "")
        if fail and not re.fullmatch(r"/[!-~]*", fail):
            table.problem("fail", 'must begin with a slash, such as "/fail"')
        interval_s = table.duration("interval", Destination("", "", ()).interval_s)
        return Destination(table.key, "heartbeat", (url,), interval_s=interval_s, fail=fail)

    def observe(self, event: Event) -> None:
        self._activity.observe(event)

    def observe_success(self, at: float) -> None:
        self._activity.note_judged(at)

    async def run(self) -> None:
        around = self.around
        await keep_requesting(around.sender, self.destination, self._activity, around.random, around.say)

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        return await self.around.sender.send(heartbeat_request(self.destination))


class AgentActivity:
    """Determines whether the agent works at present. Pass every event to `observe`, and ask `is_judging`."""

    def __init__(self) -> None:
        self._judged_at = -inf
        self._stalled_at = -inf
        self.is_blind = False
        """Whether the agent has raised the alarm that it cannot judge."""

    def observe(self, event: Event) -> None:
        if isinstance(event, Trial) or (isinstance(event, Outcome) and event.live in JUDGED):
            self.note_judged(event.at)
        elif isinstance(event, Stalled):
            self._stalled_at = event.at
        elif isinstance(event, Blind):
            self.is_blind = not event.over

    def note_judged(self, at: float) -> None:
        """Record that a heartbeat was judged at the monotonic time `at`."""
        self._judged_at = max(self._judged_at, at)

    def is_judging(self, now: float, within_s: float) -> bool:
        """Return True if the agent has recorded a result of a heartbeat or session in the last `within_s`.

        False while the agent is blind, or if it has stalled in the last ten seconds. `now` is on trio's
        clock.
        """
        return not self.is_blind and now <= self._judged_at + within_s and now >= self._stalled_at + CALM_S


def heartbeat_request(destination: Destination, suffix: str = "") -> HttpRequest:
    """Return a GET request for an external service, which raises an alarm when these requests stop.

    `destination` contains the URL. `suffix` is appended to its path, such as `/fail` to report a failure.
    """
    url = destination.urls[0].reveal()
    return HttpRequest(extended_url(url, suffix) if suffix else url, method="GET", refusal=_refusal)


def _refusal(body: bytes) -> str:
    # The hosted healthchecks.io answers a request that it ignores with 200 and `OK (not found)` or
    # `OK (rate limited)`.
    ignored = re.fullmatch(rb"\s*(OK \([A-Za-z ]{1,40}\))\s*", body)
    if ignored:
        return f'the service ignores the request: "{ignored[1].decode()}"'
    return json_refusal_in(body)


async def keep_requesting(
    sender: HttpSender,
    destination: Destination,
    activity: AgentActivity,
    random: Random,
    say: Callable[[str], None],
) -> None:
    """Request the destination's URL at its interval until cancelled.

    The service raises an alarm when the requests stop. While `activity` shows that the agent does not judge,
    the URL for failures is requested, if there is one. A request that fails is repeated after a short random
    pause. `say` gets messages for the operator.
    """
    retries = Retries(destination.name, random, say)
    interval_s = destination.interval_s
    while True:
        now = trio.current_time()
        if activity.is_judging(now, 2 * interval_s):
            request = heartbeat_request(destination)
        elif activity.is_blind and destination.fail:
            request = heartbeat_request(destination, destination.fail)
        else:
            await trio.sleep(CHECK_S)
            continue
        result = await sender.send(request)
        retries.note(result)
        if result.status == "accepted":
            await trio.sleep_until(now + interval_s)
        else:
            await trio.sleep(min(retries.pause_s(result), interval_s))
