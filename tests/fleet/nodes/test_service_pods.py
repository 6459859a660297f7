"""The pods of a Kubernetes Service as the list of nodes, against a small API server on real sockets."""

from collections.abc import Callable

import pytest
import trio

from canary.drivers import NodeLeft
from canary.drivers.network import Sockets
from canary.fleet.nodes import kubernetes_api, node_list
from canary.fleet.nodes.known import Pod
from canary.fleet.nodes.kubernetes_api import WrongSetup
from canary.fleet.nodes.node_list import SourceFailed
from canary.fleet.nodes.pods import ServicePods
from tests.drivers.https_server import new_authority
from tests.fleet.nodes.api_server import ApiServer, endpoint_slice, pod

FIRST, SECOND = pod("chat-a", "10.0.0.1"), pod("chat-b", "10.0.0.2")


@pytest.fixture
async def api(nursery, tmp_path, monkeypatch) -> ApiServer:
    server = ApiServer(tmp_path, monkeypatch)
    server.slices = [endpoint_slice(FIRST)]
    await nursery.start(server.serve)
    monkeypatch.setattr("canary.fleet.nodes.pods.SLICE_LAG_S", 0.01)
    monkeypatch.setattr("canary.fleet.nodes.pods.ASK_EVERY_S", 0.02)
    monkeypatch.setattr(node_list, "ASK_EVERY_S", 0.02)
    monkeypatch.setattr(node_list, "PAUSE_MIN_S", 0.01)
    return server


@pytest.fixture
def said() -> list[str]:
    return []


@pytest.fixture
def pods(said) -> ServicePods:
    return ServicePods("chat/nodes", 8000, Sockets(), said.append)


async def until(condition: Callable[[], object]) -> None:
    with trio.fail_after(30):
        while not condition():  # noqa: ASYNC110 - any state may be waited for
            await trio.sleep(0.005)


async def follow(nursery: trio.Nursery, api: ApiServer, pods: ServicePods) -> None:
    nursery.start_soon(pods.keep_current)
    await until(lambda: api.watches)


@pytest.mark.parametrize(("name", "namespace"), [("chat/nodes", "chat"), ("nodes", "monitoring")])
async def test_it_asks_only_for_the_slices_of_the_service_and_takes_no_proxy(
    api, monkeypatch, name, namespace
):
    monkeypatch.setenv("HTTPS_PROXY", "http://127.0.0.1:1")
    assert await ServicePods(name, 8000, Sockets(), print).ask() == {"10.0.0.1": Pod("chat-a")}
    path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
    assert api.asked == [(path, {"labelSelector": "kubernetes.io/service-name=nodes"})]


async def test_the_nodes_are_the_ready_pods_of_all_slices(api, pods):
    api.slices = [
        endpoint_slice(
            pod("ready", "10.0.0.1", ready=True, serving=True, terminating=False),
            pod("unknown-state", "10.0.0.2", ready=None),
            pod("starting", "10.0.0.3", ready=False),
            pod("terminating", "10.0.0.4", ready=False, serving=True, terminating=True),
            pod("published-while-starting", "10.0.0.5", ready=True, serving=False),
            pod("published-while-terminating", "10.0.0.6", ready=True, serving=True, terminating=True),
        ),
        endpoint_slice({"addresses": ["10.0.0.1"]}, {"addresses": ["10.0.0.7", "10.0.0.8"]}, name="by-hand"),
        endpoint_slice({"addresses": ["chat.example"]}, name="names", family="FQDN"),
        endpoint_slice(name="empty"),
    ]
    assert await pods.ask() == {"10.0.0.1": Pod("ready"), "10.0.0.2": Pod("unknown-state"), "10.0.0.7": Pod()}


async def test_without_a_ready_pod_those_count_that_terminate_and_serve(api, pods):
    serving = pod("serving", "10.0.0.1", ready=False, serving=True, terminating=True)
    stopped = pod("stopped", "10.0.0.2", ready=False, serving=False, terminating=True)
    api.slices = [endpoint_slice(serving, stopped, pod("starting", "10.0.0.3", ready=False))]
    assert await pods.ask() == {"10.0.0.1": Pod("serving")}


async def test_a_pod_is_its_uid(nursery, api, pods):
    api.slices = [endpoint_slice(pod("chat-0", "10.0.0.1", "first"))]
    await follow(nursery, api, pods)
    for address, uid, replaced in [("10.0.0.1", "second", ("chat-0",)), ("10.0.0.2", "third", ("chat-0",))]:
        await api.send_event("MODIFIED", endpoint_slice(pod("chat-0", address, uid)))
        await until(lambda address=address, uid=uid: pods.nodes.pod_at(address).uid == uid)
        assert pods.nodes.take_replaced() == replaced
    await api.send_event("MODIFIED", endpoint_slice(pod("chat-0", "10.0.0.3", "third")))
    await until(lambda: pods.addresses == ("10.0.0.3",))
    assert pods.nodes.take_replaced() == ()


@pytest.mark.parametrize(
    ("has_ipv4", "ip_version", "addresses"),
    [(True, 0, ["10.0.0.1"]), (True, 6, ["fd00::1"]), (False, 0, ["fd00::1"]), (False, 4, [])],
)
async def test_a_pod_with_two_families_is_one_node(api, has_ipv4, ip_version, addresses):
    api.slices = [endpoint_slice(pod("chat-a", "fd00::1"), name="six", family="IPv6"), *api.slices * has_ipv4]
    assert list(await ServicePods("nodes", 8000, Sockets(), print, ip_version=ip_version).ask()) == addresses


async def test_a_watch_reports_each_change_without_a_further_request(nursery, api, pods):
    await follow(nursery, api, pods)
    await api.send_event("BOOKMARK", {"metadata": {"resourceVersion": "7"}})
    await api.send_event("ADDED", endpoint_slice(SECOND, name="second"))
    await until(lambda: pods.listed_names() == ("chat-a", "chat-b"))
    await api.send_event("MODIFIED", endpoint_slice(pod("chat-c", "10.0.0.1")))
    await until(lambda: pods.listed_names() == ("chat-b", "chat-c"))
    await api.send_event("DELETED", endpoint_slice(SECOND, name="second"))
    await until(lambda: pods.listed_names() == ("chat-c",))
    assert pods.nodes.left(in_use=["10.0.0.1"]) == ("chat-a", "chat-b")
    assert [query.get("resourceVersion") for _, query in api.asked] == [None, "1"]


@pytest.mark.parametrize("end", ["timeout", "event 410", "status 410", "silence"])
async def test_a_new_list_follows_each_end_of_a_watch_and_nothing_is_logged(
    nursery, api, pods, said, monkeypatch, end
):
    if end == "silence":
        monkeypatch.setattr(kubernetes_api, "WATCH_S", 0.2 - kubernetes_api.DIAL_S)
    if end == "status 410":
        api.statuses["watch"] = 410
    nursery.start_soon(pods.keep_current)
    await until(lambda: api.watches or len(api.asked) > 2)
    api.slices = [endpoint_slice(SECOND)]
    if end == "timeout":
        await api.send_chunk(b"")
    if end == "event 410":
        await api.send_event("ERROR", {"kind": "Status", "code": 410, "reason": "Expired"})
    await until(lambda: pods.listed_names() == ("chat-b",))
    assert said == []


async def test_a_failure_at_a_pod_asks_again_because_the_watch_may_be_dead(nursery, api, pods):
    pods.answer_within_s = 30
    await follow(nursery, api, pods)
    assert not await pods.has_left("10.0.0.1")
    api.slices = [endpoint_slice(SECOND)]
    assert await pods.has_left("10.0.0.1")


async def test_a_rotated_token_is_used(api, pods):
    await pods.ask()
    api.token = "rotated"
    with pytest.raises(SourceFailed, match="HTTP 401"):
        await pods.ask()
    (api.folder / "token").write_text("rotated\n")
    assert await pods.ask()


async def test_while_the_api_fails_the_last_list_holds_and_that_is_logged_once(nursery, api, pods, said):
    await follow(nursery, api, pods)
    api.statuses["list"] = 503
    await api.send_chunk(b"")
    await until(lambda: len(api.asked) > 5)
    assert pods.listed_names() == ("chat-a",)
    assert pods.is_outdated
    api.statuses["list"] = 200
    await until(lambda: len(said) > 1)
    assert said == [
        "canary: the Kubernetes API does not list the pods of chat/nodes (HTTP 503 not now); "
        "its last addresses stay in use",
        "canary: the Service chat/nodes lists its nodes again",
    ]
    assert not pods.is_outdated


async def test_without_any_list_the_chat_is_not_at_fault(nursery, api, pods):
    api.statuses["list"] = 500
    await pods.check_settings()
    nursery.start_soon(pods.keep_current)
    with pytest.raises(NodeLeft, match="the Kubernetes API does not"):
        await pods.wait_known()


@pytest.mark.parametrize(
    ("body", "cause"),
    [(b"<html>", "is invalid"), (b'{"items": 3}', "is invalid"), (b" " * 3000, "is larger than")],
    ids=["html", "other json", "large"],
)
async def test_an_answer_that_is_no_list_is_a_failure_of_the_api(api, pods, monkeypatch, body, cause):
    monkeypatch.setattr(kubernetes_api, "BYTES_MAX", 2000)
    api.list_body = body
    with pytest.raises(SourceFailed, match=cause):
        await pods.ask()


async def test_an_event_without_an_end_is_given_up(nursery, api, pods, said, monkeypatch):
    monkeypatch.setattr(kubernetes_api, "BYTES_MAX", 2000)
    await follow(nursery, api, pods)
    await api.send_chunk(b"x" * 3000)
    await until(lambda: len(api.watches) > 1)
    assert ["is larger than" in line for line in said] == [True]


async def test_a_server_with_another_certificate_gets_no_token(api, pods):
    new_authority().cert_pem.write_to_path(api.folder / "ca.crt")
    with pytest.raises(SourceFailed, match="certificate"):
        await pods.ask()
    assert api.asked == []


@pytest.mark.parametrize("verb", ["list", "watch"])
async def test_a_missing_right_is_an_error_with_the_commands_that_grant_it(api, pods, verb):
    api.statuses[verb] = 403
    with pytest.raises(WrongSetup) as raised:
        await pods.check_settings()
    assert raised.value.exit_code == 2
    assert "-n chat create role canary --verb=list,watch --resource=endpointslices." in str(raised.value)
    assert "--role=canary --serviceaccount=monitoring:canary-eu`" in str(raised.value)


async def test_a_service_without_a_slice_is_an_error_and_one_without_a_pod_is_not(api, pods):
    api.slices = [endpoint_slice()]
    await pods.check_settings()
    api.slices = []
    with pytest.raises(WrongSetup, match="kubectl -n chat get services"):
        await pods.check_settings()


async def test_each_pod_has_the_port_of_its_slice_until_it_has_opened_a_session(nursery, api, pods):
    await follow(nursery, api, pods)
    pods.note_node("10.0.0.1", "chat-a")
    await api.send_event("MODIFIED", endpoint_slice(FIRST, SECOND, port=8001))
    await until(lambda: len(pods.addresses) == 2)
    assert [pods.pin("chat", address).ports for address in pods.addresses] == [None, (8000, 8001)]


@pytest.mark.parametrize("listens", [True, False])
async def test_the_only_port_of_the_service_is_used_unless_the_pods_listen_at_that_of_the_url(api, listens):
    api.slices = [endpoint_slice(pod("chat-a", "127.0.0.1"))]
    with trio.socket.socket() as at_url:
        await at_url.bind(("127.0.0.1", 0))
        if listens:
            at_url.listen()
        answer = await ServicePods("nodes", at_url.getsockname()[1], Sockets(), print).ask()
    assert answer["127.0.0.1"].port == (0 if listens else 8000)


async def test_several_ports_of_which_the_url_has_none_are_logged(api, said):
    api.slices[0]["ports"].append({"name": "metrics", "port": 9090})
    await ServicePods("nodes", 80, Sockets(), said.append).check_settings()
    assert ["the ports 8000, 9090 of its pods, but `url` has 80" in line for line in said] == [True]


async def test_outside_a_pod_or_without_a_token_the_error_has_the_remedy(api, pods, monkeypatch):
    (api.folder / "token").unlink()
    with pytest.raises(WrongSetup, match="automountServiceAccountToken"):
        await pods.check_settings()
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST")
    with pytest.raises(WrongSetup, match="works only in a pod"):
        await pods.check_settings()


async def test_no_request_is_made_during_a_pause_that_the_server_asks_for(api, pods, mock_clock):
    api.statuses["list"], api.retry_after = 429, b"8"
    with pytest.raises(SourceFailed, match="HTTP 429"):
        await pods.ask()
    api.statuses["list"] = 200
    mock_clock.jump(7)
    with pytest.raises(SourceFailed, match="has asked for a pause"):
        await pods.ask()
    assert len(api.asked) == 1
    mock_clock.jump(1)
    assert await pods.ask() == {"10.0.0.1": Pod("chat-a")}
