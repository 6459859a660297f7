"""Uploads and downloads the files of probes (XEP-0363)."""

from collections import deque
from contextlib import suppress
from urllib.parse import urlsplit

import httpx
from msgspec import structs

from canary.config import Shard
from canary.config.table import is_url
from canary.drivers import SendRefused, SendUnanswered
from canary.drivers.calls import Calls
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.network import Network
from canary.drivers.xmpp.accounts import CHAT
from canary.drivers.xmpp.extensions import has_feature
from canary.drivers.xmpp.xmlstream import StanzaError, XmlStream, element
from canary.events import Canary

UPLOAD = "urn:xmpp:http:upload:0"
ITEMS = "http://jabber.org/protocol/disco#items"
TYPE = "application/octet-stream"
SLOT_HEADERS = ("authorization", "cookie", "expires")
"""The only headers that a server may demand for an upload."""
SERVICES_MAX = 30
"""The number of a domain's services that are asked whether they accept uploads."""
KEPT_MAX = 1000
"""The number of uploads that can be downloaded."""


class Files:
    """The uploads of one shard. The server names their addresses, which may be on another host."""

    def __init__(self, shard: Shard, network: Network) -> None:
        self._domain = shard.options["domain"]
        self._hosts = {(parts.scheme, parts.hostname) for parts in map(urlsplit, shard.urls)}
        self._calls = Calls(network, CHAT)
        self._service = ""
        """The address that gave the last slot. Empty if it must be looked for."""
        self._uploaded: deque[str] = deque(maxlen=KEPT_MAX)

    async def aclose(self) -> None:
        await self._calls.aclose()

    async def upload(self, stream: XmlStream, user: Canary, name: str, data: bytes) -> str:
        """Upload a file and return its URL.

        Raises StanzaError if the server gives no slot, and the errors of `Driver.send`.
        """
        service = self._service or await self._find_service(stream)
        self._service = ""  # if it gives no slot, the next upload looks for the service again
        wish = {"xmlns": UPLOAD, "filename": f"{name}.bin", "size": str(len(data)), "content-type": TYPE}
        slot = await stream.ask("get", service, element("request", wish))
        self._service = service
        put = slot.find(f"{{{UPLOAD}}}slot/{{{UPLOAD}}}put")
        get = slot.find(f"{{{UPLOAD}}}slot/{{{UPLOAD}}}get")
        if put is None or get is None:
            raise SendRefused(f"{service} gave a slot without an address", violation=True)
        demanded = {header.get("name", ""): header.text or "" for header in put.iter(f"{{{UPLOAD}}}header")}
        headers = {key: value for key, value in demanded.items() if key.lower() in SLOT_HEADERS}
        await self._call(user, "PUT", put.get("url", ""), headers | {"Content-Type": TYPE}, data)
        url = get.get("url", "")
        self._uploaded.append(url)
        return url

    async def download(self, user: Canary, url: str) -> bytes:
        """Return the content of a file of `upload`. Raises the errors of `Driver.send`.

        Raises SendRefused, without a request, if `url` is not the address of an upload.
        """
        # Any user of the chat can send a message with an address of its choice.
        if url not in self._uploaded:
            raise SendRefused("the message names another address than the server gave for the upload")
        return (await self._call(user, "GET", url, {})).content

    async def _find_service(self, stream: XmlStream) -> str:
        listed = await stream.ask("get", self._domain, element("query", {"xmlns": ITEMS}))
        services = [item.get("jid", "") for item in listed.iter(f"{{{ITEMS}}}item")][:SERVICES_MAX]
        # A service on another server may take long to answer, so the likely ones come first.
        for service in sorted([self._domain, *services], key=lambda name: not name.endswith(self._domain)):
            with suppress(StanzaError):
                if await has_feature(stream, service, UPLOAD):
                    return service
        raise StanzaError(f"service-unavailable (no service of {self._domain} accepts uploads)")

    async def _call(
        self, user: Canary, method: str, url: str, headers: dict[str, str], data: bytes | None = None
    ) -> httpx.Response:
        if not is_url(url):
            raise SendRefused("the server names an address for the file that is no http or https URL")
        # Errors show only the origin, because the rest of the URL permits the access.
        parts = urlsplit(url)
        origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        at_origin = structs.replace(user, url=origin)
        path = parts._replace(scheme="", netloc="", fragment="").geturl()
        request = self._calls.request(at_origin, method, path, headers=headers, body=data)
        request.extensions[FOREIGN] = (parts.scheme, parts.hostname) not in self._hosts
        response, _ = await self._calls.send(at_origin, request)
        if not response.is_success:
            failure = SendUnanswered if response.is_server_error else SendRefused
            raise failure(f"{origin} answers the {method} of a file with HTTP {response.status_code}")
        return response
