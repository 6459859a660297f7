"""Kubernetes as the source of nodes: the pods that a Service gives new connections to, with their names.

Each query lists the Service's EndpointSlices. Between two queries, a watch reports their changes. The next
query begins when the watch ends for any reason, or when a failed call asks for one. So no watch is ever
resumed, and the API's bookmarks are not needed.
"""

from collections.abc import Callable
from ipaddress import ip_address

import trio

from canary.drivers import DriverError, NodeLeft, Unreachable
from canary.drivers.codes import NO_POD_READY, NO_POD_SELECTED
from canary.drivers.net.pinning import Pin
from canary.drivers.network import CONNECT_S, Network
from canary.drivers.text import clean_text
from canary.events import ErrorCode
from canary.fleet.nodes.known import Pod
from canary.fleet.nodes.kubernetes_api import Conditions, Endpoint, EndpointSlice, SliceApi, WrongSetup
from canary.fleet.nodes.node_list import ASK_EVERY_S, Answer, NodeList, SourceFailed
from canary.fleet.nodes.ports import PodPorts

SLICE_LAG_S = 0.5
"""A pod may close its connections this long before its EndpointSlice shows that it terminates."""

POD_CHARS_MAX = 253


class ServicePods(NodeList):
    """The nodes that a Kubernetes Service lists.

    `port` is that of the shard's URL. `is_check` is True in a spot check. `ip_version` is 4
    or 6, or 0 if the configuration does not set it.
    """

    answer_within_s = CONNECT_S
    lists_pods = True

    def __init__(
        self,
        service: str,
        port: int,
        network: Network,
        say: Callable[[str], None],
        is_check: bool = False,
        ip_version: int = 0,
    ) -> None:
        super().__init__(f"the Service {service}", network, say, is_check)
        self._api = SliceApi(service)
        self._ports = PodPorts(port)
        self._ip_version = ip_version
        self._slices: dict[str, EndpointSlice] = {}
        """By name."""
        self._version = ""
        """The `resourceVersion` of the last list."""
        self._is_watch_failing = False

    async def ask(self) -> Answer:
        listed = await self._api.list()
        self._slices = {item.metadata.name: item for item in listed.items or ()}
        self._version = listed.metadata.resource_version
        await self._ports.choose(self._slices.values(), list(self._serving_pods()), self.network)
        return self._serving_pods()

    def pin(self, host: str, address: str, pod: Pod | None = None) -> Pin:
        port = (pod or self.nodes.pod_at(address)).port
        return Pin(host, address, (self._ports.in_url, port) if port else None)

    @property
    def empty_text(self) -> str:
        if not self._slices:
            return f"{self.source} does not exist, or has no selector"
        if self.empty_code == NO_POD_SELECTED:
            return f"{self.source} selects no pod"
        return f"{self.source} has no ready pod"

    @property
    def empty_code(self) -> ErrorCode:
        has_pods = any(endpoint_slice.endpoints for endpoint_slice in self._slices.values())
        return NO_POD_READY if has_pods else NO_POD_SELECTED

    async def check_settings(self) -> None:
        try:
            await self.ask()
            await self._api.check_watch(self._version)
        except WrongSetup:
            raise
        except SourceFailed:
            return  # it may end by itself, and `keep_current` reports it
        # A Service with a selector has a slice even without a pod. So no slice means a wrong setting.
        if not self._slices:
            raise WrongSetup(
                f"{self.source} has no EndpointSlice; set `kubernetes_service` to one that "
                f"`kubectl -n {self._api.namespace()} get services` shows, and that has a selector"
            )
        if warning := self._ports.warning(self._slices.values()):
            self._say(f"canary: {self.source} {warning}")

    @property
    def is_outdated(self) -> bool:
        return self._is_failing

    def error_without_nodes(self) -> Unreachable:
        return Unreachable(self.empty_text, code=self.empty_code)

    def _error_without_answer(self, error: SourceFailed | None) -> DriverError:
        return NodeLeft(str(error or "the Kubernetes API does not answer"))

    async def _wait_for_next_query(self) -> None:
        """Watch for changes until the next query is needed. After a failed query, only pause."""
        if self._error is None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, nursery.cancel_scope)
                # A failed call asks for a new list. That also shows changes that a dead watch has missed.
                await self._query_wanted.wait()
                await trio.sleep(SLICE_LAG_S)
                nursery.cancel_scope.cancel()
        else:
            await super()._wait_for_next_query()

    async def _watch(self, waiting: trio.CancelScope) -> None:
        """Follow the changes until the watch ends. Then cancel `waiting`, so that the next query begins."""
        try:
            await self._api.watch(self._version, self._note_change)
        except SourceFailed as error:
            if not self._is_watch_failing:
                self._say(f"canary: the watch of {self.source} has failed, so it is listed again: {error}")
            self._is_watch_failing = True
            await trio.sleep(ASK_EVERY_S)
        else:
            self._is_watch_failing = False
            await trio.sleep(SLICE_LAG_S)  # a proxy may end each watch at once
        waiting.cancel()

    def _note_change(self, changed: EndpointSlice, is_deleted: bool) -> None:
        if is_deleted:
            self._slices.pop(changed.metadata.name, None)
        else:
            self._slices[changed.metadata.name] = changed
        self._note_answer(self._serving_pods())

    def _serving_pods(self) -> Answer:
        """Return the pods that get new connections, by the rule of kube-proxy's `CategorizeEndpoints`.

        They are of one IP family, because a pod may have an address of each.
        """
        preferred_first = (6, 4) if self._api.prefers_ipv6 else (4, 6)
        for is_used in (_is_ready, _serves_while_terminating):
            for ip_version in (self._ip_version,) if self._ip_version else preferred_first:
                if pods := self._pods(is_used, ip_version):
                    return pods
        return {}

    def _pods(self, is_used: Callable[[Conditions], bool], ip_version: int) -> Answer:
        """Return pods by address. A pod may be in two slices for a moment, and counts once."""
        pods: dict[str, Pod] = {}
        for endpoint_slice in self._slices.values():
            port = self._ports.of(endpoint_slice)
            for endpoint in endpoint_slice.endpoints or ():
                address = next(iter(endpoint.addresses), "")  # only the first has a meaning
                if is_used(endpoint.conditions or Conditions()) and _version_of(address) == ip_version:
                    pod = _pod_of(endpoint, port)
                    if pod.name or address not in pods:
                        pods[address] = pod
        return pods


def _is_ready(conditions: Conditions) -> bool:
    # With `publishNotReadyAddresses`, `ready` is always true, and only the other two show the pod's state.
    return conditions.ready is not False and conditions.serving is not False and not conditions.terminating


def _serves_while_terminating(conditions: Conditions) -> bool:
    return conditions.serving is not False and bool(conditions.terminating)


def _version_of(address: str) -> int:
    """Return 4 or 6, or 0 for a host name."""
    try:
        return ip_address(address).version
    except ValueError:
        return 0


def _pod_of(endpoint: Endpoint, port: int) -> Pod:
    target = endpoint.target_ref
    if target is None or target.kind != "Pod":
        return Pod(port=port)
    return Pod(clean_text(target.name, POD_CHARS_MAX), target.uid[:POD_CHARS_MAX], port)
