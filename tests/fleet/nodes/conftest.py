import pytest

from tests.fleet.nodes.simulated_api import SimulatedApi


@pytest.fixture
def api(monkeypatch) -> SimulatedApi:
    simulated = SimulatedApi()
    monkeypatch.setattr("canary.fleet.nodes.pods.SliceApi", lambda name: simulated)
    return simulated
