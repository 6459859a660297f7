"""Real Centrifugo nodes, listed under `nodes`, with a real load balancer as the shard's `public_url`."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from canary.events import WAY_IN, Incident
from canary.outputs.briefing import Briefing, briefing
from canary.outputs.briefing.advice import Remedy
from tests.servers.balancers import HaProxy, Nginx
from tests.servers.centrifugo import AUDIENCE, ISSUER, Centrifugo
from tests.servers.fleet import Fleet, fleet_on, watching
from tests.support.proving import canary

pytestmark = pytest.mark.servers


class ThreeNodes(Centrifugo):
    network = "127.0.77"
    names = ("n1", "n2", "n3")


HOST = f"{ThreeNodes.network}.100"


@pytest.fixture
def chat(tmp_path: Path) -> Iterator[ThreeNodes]:
    with ThreeNodes(tmp_path / "chat") as running:
        yield running


def config_of(chat: ThreeNodes, public_url: str) -> str:
    return watching("centrifugo", chat.urls, audience=AUDIENCE, issuer=ISSUER, public_url=public_url)


def first_page(fleet: Fleet) -> Briefing:
    opened = fleet.wait("incident", within_s=40)
    page = briefing(msgspec.convert(opened["incident"], Incident))
    print(f"\nafter {fleet.after_s(opened):.1f} s: {page.text}")
    return page


def test_a_balancer_without_a_backend_pages_within_40_s_and_no_node_is_blamed(chat, tmp_path: Path):
    with (
        HaProxy(tmp_path / "balancer", HOST, chat.urls) as balancer,
        fleet_on(tmp_path / "fleet", config_of(chat, balancer.url), {"CHAT_SECRET": chat.secret}) as fleet,
    ):
        fleet.begin()
        for name in chat.names:
            balancer.set_state(name, "maint")  # the open connections stay
        page = first_page(fleet)
    assert page.headline.startswith("chat: the way in fails (HTTP 503), and the nodes work")
    assert (page.place.nodes, page.advice.action) == ((WAY_IN,), Remedy.CHECK_WAY_IN)


@pytest.mark.long
def test_a_node_without_redis_is_blamed_although_the_way_in_leads_there(chat, tmp_path: Path):
    with (
        Nginx(tmp_path / "balancer", HOST, {"n2": chat.urls["n2"]}) as balancer,
        fleet_on(tmp_path / "fleet", config_of(chat, balancer.url), {"CHAT_SECRET": chat.secret}) as fleet,
    ):
        fleet.begin()
        chat.cut("n2")
        assert first_page(fleet).place.nodes == ("n2",)


@pytest.mark.long
def test_a_check_fails_if_only_the_way_in_does(chat, tmp_path: Path):
    with Nginx(tmp_path / "balancer", HOST, chat.urls) as balancer:
        (tmp_path / "regions.toml").write_text(config_of(chat, balancer.url))
        healthy = canary("check", cwd=tmp_path, CHAT_SECRET=chat.secret)
    failing = canary("check", cwd=tmp_path, CHAT_SECRET=chat.secret)
    print(healthy.stdout, failing.stdout, failing.stderr)
    assert (healthy.code, failing.code) == (0, 1)
    assert "check the ingress or load balancer" in " ".join(failing.stdout.split())
