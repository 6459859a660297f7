"""Reads the EndpointSlices of one Service from the Kubernetes API, with the pod's service account.

An EndpointSlice lists the addresses of some of the Service's pods, and whether each is ready. `pods.py`
calls `SliceApi.list` for all slices, and then `SliceApi.watch` for their changes. The structs have the
fields of the API's JSON that it needs.

`docs/contributing/services.md` has the sources for what this module assumes.
"""

import os
import re
import ssl
from base64 import urlsafe_b64decode
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from math import inf
from pathlib import Path
from typing import cast

import httpx
import msgspec
import trio
from msgspec import Raw, Struct

from canary.backoff import retry_after_s
from canary.drivers.network import AGENT, DIAL_S, Sockets
from canary.drivers.text import clean_text, error_text
from canary.fleet.nodes.node_list import SourceFailed
from canary.http.body import read_body

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""The folder in which the kubelet keeps a pod's token, its namespace and the cluster's CA certificate."""

WATCH_S = 60
"""The API server is asked to end a watch after this time. If it does not, the connection is dead."""

BYTES_MAX = 16 * 2**20
"""The limit of a list, and of one event. A pod takes about 400 bytes."""

PAUSE_MAX_S = 30.0
"""The longest pause that the API server can ask for with `Retry-After`."""

MESSAGE_CHARS_MAX = 200


class WrongSetup(SourceFailed):
    """Raised if the operator must correct the configuration, the pod or its rights."""

    exit_code = 2


class Conditions(Struct):
    """The state of a pod. A missing field means that it is ready, is serving, or is not terminating."""

    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class Target(Struct):
    kind: str = ""
    name: str = ""
    uid: str = ""


class Endpoint(Struct, rename="camel"):
    addresses: list[str]
    conditions: Conditions | None = None
    target_ref: Target | None = None


class SlicePort(Struct):
    port: int | None = None
    name: str | None = None
    protocol: str | None = None


class Metadata(Struct, rename="camel"):
    name: str = ""
    resource_version: str = ""


class EndpointSlice(Struct, rename="camel"):
    metadata: Metadata
    address_type: str
    endpoints: list[Endpoint] | None = None
    ports: list[SlicePort] | None = None


class SliceList(Struct):
    metadata: Metadata
    items: list[EndpointSlice] | None


class _WatchEvent(Struct):
    type: str
    object: Raw


class _ApiStatus(Struct):
    code: int = 0
    message: str = ""


class SliceApi:
    """The EndpointSlices of `service`, which is `NAMESPACE/SERVICE`, or a Service in the pod's namespace.

    Each request reads the token again, because the kubelet replaces it. No request uses a proxy. During
    a pause that the server has asked for, each call fails without a request.
    """

    def __init__(self, service: str) -> None:
        self._service = service
        self._namespace, _, self._name = service.rpartition("/")
        self._paused_until = -inf

    @property
    def prefers_ipv6(self) -> bool:
        """Whether IPv6 is the cluster's primary IP family. The address of the API is of that family."""
        return ":" in os.environ.get("KUBERNETES_SERVICE_HOST", "")

    async def list(self) -> SliceList:
        """Return all slices. Raises SourceFailed."""
        with trio.move_on_after(DIAL_S):
            async with self._get({}) as response:
                body = await read_body(response, BYTES_MAX)
                self._check_status(response.status_code, body)
                return self._decode(body, SliceList)
        raise self._failure(f"no answer within {DIAL_S:g} s")

    async def watch(self, version: str, take: Callable[[EndpointSlice, bool], None]) -> None:
        """Call `take` with each slice that changes after the list `version`, and whether it is deleted.

        Returns when the watch has ended or expired. The caller then needs a new list. Raises SourceFailed.
        """
        with trio.move_on_after(WATCH_S + DIAL_S):
            async with self._watching(version) as response:
                if response is not None:
                    await self._read_events(response, take)

    async def check_watch(self, version: str) -> None:
        """Begin a watch and end it. Raises SourceFailed, as `watch` would."""
        with trio.move_on_after(DIAL_S):
            async with self._watching(version):
                pass

    @asynccontextmanager
    async def _watching(self, version: str) -> AsyncIterator[httpx.Response | None]:
        """Yield the answer whose body has the events, or None if `version` has expired."""
        query = {"watch": "true", "resourceVersion": version, "timeoutSeconds": str(WATCH_S)}
        async with self._get(query) as response:
            if response.status_code == httpx.codes.GONE:
                yield None
                return
            if response.status_code != httpx.codes.OK:
                self._check_status(response.status_code, await read_body(response, BYTES_MAX))
            yield response

    async def _read_events(
        self, response: httpx.Response, take: Callable[[EndpointSlice, bool], None]
    ) -> None:
        assert isinstance(response.stream, httpx.AsyncByteStream)
        unread = bytearray()
        async with aclosing(cast(AsyncGenerator[bytes], aiter(response.stream))) as parts:
            async for part in parts:
                unread += part
                self._check_size(unread)
                if b"\n" not in part:
                    continue
                *lines, unread = unread.split(b"\n")
                for line in lines:
                    if line.strip() and not self._pass_event(self._decode(line, _WatchEvent), take):
                        return

    def _pass_event(self, event: _WatchEvent, take: Callable[[EndpointSlice, bool], None]) -> bool:
        """Return False if the watch has expired."""
        if event.type in ("ADDED", "MODIFIED", "DELETED"):
            take(self._decode(event.object, EndpointSlice), event.type == "DELETED")
        elif event.type == "ERROR":
            status = self._decode(event.object, _ApiStatus).code
            if status == httpx.codes.GONE:
                return False
            self._check_status(status, bytes(event.object))
        return True

    @asynccontextmanager
    async def _get(self, query: dict[str, str]) -> AsyncIterator[httpx.Response]:
        url = f"{self._api_url()}/apis/discovery.k8s.io/v1/namespaces/{self.namespace()}/endpointslices"
        query = {"labelSelector": f"kubernetes.io/service-name={self._name}", **query}
        headers = {
            "Authorization": f"Bearer {self._read_file('token')}",
            "Accept": "application/json",
            "Accept-Encoding": "identity",
            "User-Agent": AGENT,
        }
        if trio.current_time() < self._paused_until:
            raise self._failure("it has asked for a pause")
        try:
            async with Sockets(self._tls()).transport() as transport:
                request = httpx.Request("GET", url, params=query, headers=headers)
                async with aclosing(await transport.handle_async_request(request)) as response:
                    pause_s = min(retry_after_s(response.headers.get("retry-after", "")), PAUSE_MAX_S)
                    self._paused_until = trio.current_time() + pause_s
                    yield response
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            raise self._failure(error_text(error)) from error

    def namespace(self) -> str:
        """Return the Service's namespace. Raises WrongSetup."""
        return self._namespace or self._read_file("namespace")

    def _api_url(self) -> str:
        host = os.environ.get("KUBERNETES_SERVICE_HOST")
        if not host:
            raise WrongSetup(
                f'kubernetes_service = "{self._service}" works only in a pod, and KUBERNETES_SERVICE_HOST is '
                "not set; run this command in the cluster, or give the chat's public `url` without this key"
            )
        port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
        return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"

    def _tls(self) -> ssl.SSLContext:
        # By default, `create_default_context` rejects the CA certificates of many older clusters.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            context.load_verify_locations(cadata=self._read_file("ca.crt"))
        except ssl.SSLError, ValueError:
            raise self._failure(f"{SERVICE_ACCOUNT / 'ca.crt'} has no certificate") from None
        return context

    def _read_file(self, name: str) -> str:
        path = SERVICE_ACCOUNT / name
        try:
            return path.read_text("ascii", errors="ignore").strip()
        except OSError as error:
            raise WrongSetup(
                f'kubernetes_service = "{self._service}" needs the pod\'s service account, and {path} cannot '
                f"be read ({error.strerror}); set `automountServiceAccountToken: true` in the pod"
            ) from error

    # --- errors --------------------------------------------------------------------------------------------

    def _decode[Decoded](self, body: bytes | bytearray | Raw, kind: type[Decoded]) -> Decoded:
        self._check_size(body)
        try:
            return msgspec.json.decode(body, type=kind)
        except (ValueError, RecursionError) as error:
            raise self._failure(f"its answer is invalid: {error}") from error

    def _check_size(self, body: bytes | bytearray | Raw) -> None:
        if len(body) > BYTES_MAX:
            raise self._failure(f"its answer is larger than {BYTES_MAX // 2**20} MiB")

    def _check_status(self, status: int, body: bytes) -> None:
        if status == httpx.codes.OK:
            return
        if status == httpx.codes.FORBIDDEN:
            raise self._missing_right()
        message = ""
        with suppress(ValueError, RecursionError):
            message = msgspec.json.decode(body, type=_ApiStatus).message
        raise self._failure(f"HTTP {status} {message}".strip())

    def _failure(self, cause: str) -> SourceFailed:
        cause = clean_text(cause, MESSAGE_CHARS_MAX)
        return SourceFailed(f"the Kubernetes API does not list the pods of {self._service} ({cause})")

    def _missing_right(self) -> WrongSetup:
        namespace, account = self.namespace(), _account_of(self._read_file("token"))
        return WrongSetup(
            f"the service account {account} may not list and watch EndpointSlices in the namespace "
            f"{namespace}; grant that with `kubectl -n {namespace} create role canary --verb=list,watch "
            f"--resource=endpointslices.discovery.k8s.io` and `kubectl -n {namespace} create rolebinding "
            f"{account.replace(':', '-')} --role=canary --serviceaccount={account}`"
        )


def _account_of(token: str) -> str:
    """Return the service account that a token names, as `NAMESPACE:NAME`."""
    with suppress(ValueError, IndexError):
        claims = urlsafe_b64decode(token.split(".")[1] + "==").decode()
        if subject := re.search(r'"system:serviceaccount:([a-z0-9-]+:[a-z0-9.-]+)"', claims):
            return subject[1]
    return "NAMESPACE:NAME"
