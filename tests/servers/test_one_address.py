"""A real agent on nodes of Socket.IO behind real load balancers, while other clients come and go.

The machine must be idle. `-s` prints the messages.
Times are printed and not asserted, because they depend on the machine.
"""

import time

import pytest

from tests.servers.balancers import THREE_NAMED, HaProxy, Nginx, RetryingNginx
from tests.servers.on_call import OnCall
from tests.servers.one_address import CALM_S, NETWORK, other_clients, watched_behind
from tests.servers.sites import behind
from tests.support.proving import HANG_S, canary, invoke, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

WAYS = [(kind, method) for kind in (Nginx, HaProxy) for method in kind.methods]
RESTART_WAYS = WAYS + [(RetryingNginx, method) for method in RetryingNginx.methods]
STEP_S, ADVISED_WITHIN_S, REPORTED_WITHIN_S = 15.0, 90.0, 600.0


def require_page(on_call: OnCall, node: str, since_wall: float, advice: str = "") -> None:
    page, *_ = wait_until(lambda: on_call.messages("PAGE"), REPORTED_WITHIN_S)
    on_call.note(f"paged after {page['wall'] - since_wall:.1f} s")
    time.sleep(STEP_S)
    assert page["kind"] == "undelivered"
    assert node in page["description"]
    words = advice or f"take {node} out"  # an update has that if the page came before the place was certain
    wait_until(lambda: any(words in one["description"] for one in on_call.messages()), ADVISED_WITHIN_S)
    assert on_call.messages("PAGE", "RECOVERING", "RESOLVED") == [page]


@pytest.mark.parametrize(("kind", "method"), WAYS)
def test_a_running_node_that_stops_sharing_events_is_named(kind, method, tmp_path):
    with watched_behind(kind, method, tmp_path) as (on_call, _):
        chat = on_call.site.servers
        assert on_call.messages() == []
        chat.share_events("n2", False)
        require_page(on_call, chat.balancer.name_of("n2"), on_call.note("n2 shares no events"))


@pytest.mark.parametrize(("kind", "method"), RESTART_WAYS)
def test_a_deployed_node_that_shares_no_events_is_named(kind, method, tmp_path):
    """The restart drives the canaries to the other nodes, so one must return."""
    with watched_behind(kind, method, tmp_path) as (on_call, first_wall):
        chat = on_call.site.servers
        node = chat.balancer.name_of("n2")
        on_call.note("n2 gets the faulty build")
        chat.kill("n2")
        first_wall.clear()
        chat.start("n2", "--without-adapter")
        require_page(on_call, node, wait_until(lambda: first_wall.get(node), REPORTED_WITHIN_S))


@pytest.mark.parametrize("kind", [Nginx, HaProxy])
def test_canaries_that_cannot_differ_make_a_ticket_before_any_fault(kind, tmp_path):
    with watched_behind(kind, "source", tmp_path, differs=False) as (on_call, _):
        (ticket,) = wait_until(on_call.messages, REPORTED_WITHIN_S)
    assert ticket["is_ticket"]
    assert "source_addresses" in ticket["description"]


@pytest.mark.parametrize(("kind", "method"), RESTART_WAYS)
def test_restarts_reloads_and_scaling_send_no_message(kind, method, tmp_path):
    with watched_behind(kind, method, tmp_path) as (on_call, _):
        chat = on_call.site.servers

        def balance(title: str, *names: str) -> None:
            on_call.note(title)
            chat.balancer.nodes = {name: chat.urls[name] for name in names}
            chat.balancer.reload()
            time.sleep(2 * STEP_S)

        for name in chat.names:
            on_call.note(f"{name} restarts")
            chat.kill(name)
            chat.start(name)
            time.sleep(STEP_S)
        balance("the balancer reloads", *chat.names)
        chat.add("n4")
        balance("n4 is added", *chat.names)
        chat.kill("n1")
        balance("n1 is removed", "n2", "n3", "n4")
        time.sleep(CALM_S)
    assert on_call.messages() == []


FAULTS = {"cut off": "resetchannels", "local fan-out": "-publish"}
"""What a node loses of its rights in Redis."""


@pytest.mark.parametrize("kind", [Nginx, HaProxy])
@pytest.mark.parametrize("nodes", [4, 10])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_node_beyond_min_nodes_is_named_by_the_agent_and_by_a_check(kind, nodes, fault, tmp_path):
    with watched_behind(kind, "round-robin", tmp_path, nodes=nodes) as (on_call, _):
        chat = on_call.site.servers
        chat.set_rights("n4", FAULTS[fault])
        require_page(on_call, node := chat.balancer.name_of("n4"), on_call.note(f"n4: {fault}"))
        checked = invoke("check", cwd=tmp_path, **on_call.site.environ)
        assert checked.code == 1, checked.stdout
        assert node in checked.stdout


@pytest.mark.parametrize(
    ("kind", "nodes", "fault"),
    [
        (Nginx, 4, "local fan-out"),
        (Nginx, 10, "cut off"),
        (HaProxy, 4, "cut off"),
        (HaProxy, 10, "local fan-out"),
    ],
)
def test_a_scheduled_run_names_a_node_that_had_failed_before(kind, nodes, fault, tmp_path):
    with (
        behind(kind, tmp_path, keys=THREE_NAMED, network=NETWORK, nodes=nodes) as site,
        other_clients(site.servers.balancer.url),
    ):
        site.servers.set_rights("n4", FAULTS[fault])
        done = canary("run", "--for", "2m", cwd=tmp_path, within_s=120 + HANG_S, **site.environ)
    print(done.stdout, done.stderr)
    assert done.code == 1
    assert f"take {site.servers.balancer.name_of('n4')} out" in " ".join(done.stdout.split())


@pytest.mark.parametrize("kind", [Nginx, HaProxy])
def test_a_fourth_node_that_joins_with_the_fault_is_named(kind, tmp_path):
    with watched_behind(kind, "round-robin", tmp_path) as (on_call, _):
        chat = on_call.site.servers
        chat.add("n4")
        chat.set_rights("n4", FAULTS["local fan-out"])
        chat.balancer.nodes = chat.urls
        chat.balancer.reload()
        node = chat.balancer.name_of("n4")
        require_page(on_call, node, on_call.note("n4 has joined"), "if that was a rollout, undo it")
        (page,) = on_call.messages("PAGE")
        assert f"Where: messages sent through {node} to" in page["description"]
