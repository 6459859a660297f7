"""The function `reply` on two real replicas of Open WebUI, with a local model."""

import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from tests.servers.custom.open_webui import ACCOUNT, OpenWebUiWithModel
from tests.servers.fleet import FULL, Fleet, fleet_on, rules
from tests.support.model import Model, serving_model
from tests.support.proving import wait_until

pytestmark = [
    pytest.mark.servers,
    pytest.mark.long,
    pytest.mark.skipif(not FULL, reason="Open WebUI is installed only with CANARY_SERVERS=full"),
]

PERIOD_S = 60


@pytest.fixture(scope="module")
def model() -> Iterator[Model]:
    with serving_model() as model:
        yield model


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory, model: Model) -> Iterator[OpenWebUiWithModel]:
    with OpenWebUiWithModel(tmp_path_factory.mktemp("open-webui") / "nodes", model.url) as chat:
        yield chat


@pytest.fixture
def fleet(chat: OpenWebUiWithModel, model: Model, tmp_path: Path) -> Iterator[Fleet]:
    model.fault, model.questions = "", 0
    config = f'{chat.config()}[probes.reply]\nperiod = "{PERIOD_S}s"\n'
    with fleet_on(tmp_path / "fleet", config, {"CHAT_SECRET": chat.secret}) as fleet:
        fleet.begin()
        yield fleet


def conversations(chat: OpenWebUiWithModel) -> int:
    api = f"{chat.urls['n1']}/api/v1"
    token = httpx.post(f"{api}/auths/signin", json={"email": ACCOUNT, "password": chat.secret}).json()[
        "token"
    ]
    return len(httpx.get(f"{api}/chats/", headers={"Authorization": f"Bearer {token}"}).json())


@pytest.mark.timeout(2700)
def test_a_healthy_chat_is_silent_for_half_an_hour_and_keeps_no_conversation(chat, model, fleet):
    time.sleep(1800)
    assert not fleet.events("incident")
    assert model.questions >= len(chat.names) * 1800 // PERIOD_S
    assert conversations(chat) <= 1  # a question may be under way


@pytest.mark.parametrize("fault", ["ends", "breaks", "hangs"])
def test_a_model_that_stops_midway_pages(model, fleet, fault):
    model.fault = fault
    page = fleet.wait("incident", within_s=3 * PERIOD_S)
    print(f"\n{fault}: page after {fleet.after_s(page):.0f} s: {page['incident']['reason']}")
    assert page["incident"]["function"] == "reply"


def test_a_replica_without_redis_pages(chat, fleet):
    wait_until(lambda: len(fleet.events("closed")) >= 6, 3 * PERIOD_S)
    fleet.begin()
    chat.cut("n2")
    try:
        page = fleet.wait("incident", within_s=3 * PERIOD_S)
        print(f"\nn2 cut from Redis: page after {fleet.after_s(page):.0f} s")
        assert rules(page["incident"]) == [[["same_node", "no"]]]  # of two nodes, either may be the cause
    finally:
        chat.heal("n2")
