"""Sends the events that a node causes to the application's webhook, signed as Stream signs them."""

import asyncio
import hmac
import json
import uuid
from contextlib import suppress
from typing import Any

from cluster.builds import Build
from cluster.protocol import API_KEY
from cluster.view import REPLAYED

# Stream makes two to five attempts within 15 s. Then the event is lost.
ATTEMPTS = 3
ATTEMPT_TIMEOUT_S = 4.0
RETRY_PAUSE_S = 1.0
# A receiver that does not answer must not use up the node's memory and open files. Further events are lost.
UNDER_WAY_MAX = 200
# How long a node that shuts down waits for the webhooks that are under way.
CLOSE_TIMEOUT_S = 0.5


class Webhooks:
    """Posts events to one URL in the background. As with Stream, there is no filter for channels."""

    def __init__(self, url: str, secret: str, build: Build) -> None:
        # Importing httpx takes a tenth of a second, so only nodes that send webhooks do it.
        import httpx

        self._url = url
        self._secret = secret
        self._build = build
        self._client = httpx.AsyncClient(timeout=ATTEMPT_TIMEOUT_S, trust_env=False)
        self._http_error = httpx.HTTPError
        self._under_way: set[asyncio.Task[None]] = set()

    def send(self, event: dict[str, Any]) -> None:
        """Begin to post an event, if it is of a type that is stored. Returns at once."""
        secret = self._build.webhook_secret(self._secret)
        if secret is None or event["type"] not in REPLAYED or len(self._under_way) >= UNDER_WAY_MAX:
            return
        task = asyncio.create_task(self._post(json.dumps(event).encode(), secret))
        self._under_way.add(task)
        task.add_done_callback(self._under_way.discard)

    async def close(self) -> None:
        if self._under_way:
            await asyncio.wait(self._under_way, timeout=CLOSE_TIMEOUT_S)
        for task in self._under_way:
            task.cancel()
        await self._client.aclose()

    async def _post(self, body: bytes, secret: str) -> None:
        headers = {
            "content-type": "application/json",
            "x-api-key": API_KEY,
            "x-signature": hmac.new(secret.encode(), body, "sha256").hexdigest(),
            "x-webhook-id": str(uuid.uuid4()),
        }
        for attempt in range(1, ATTEMPTS + 1):
            headers["x-webhook-attempt"] = str(attempt)
            with suppress(self._http_error):
                if (await self._client.post(self._url, content=body, headers=headers)).is_success:
                    return
            await asyncio.sleep(RETRY_PAUSE_S)
