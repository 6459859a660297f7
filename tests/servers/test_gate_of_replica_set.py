"""A gate judges a rollout that changes only a setting of real Centrifugo. The Kubernetes API is simulated."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from canary.cli.actions.gate import gate
from tests.fleet.nodes.simulated_api import KEY, SimulatedApi
from tests.servers.centrifugo import AUDIENCE, ISSUER, Centrifugo
from tests.servers.fleet import watching
from tests.servers.on_redis import HTTP_PORT

pytestmark = [pytest.mark.servers, pytest.mark.long]

OLD, GOOD, BAD = "chat-844654b94c", "chat-5c6b7f9d84", "chat-7f498c9894"


class Pods(Centrifugo):
    network = "127.0.80"
    names = (f"{OLD}-5zpfk", f"{OLD}-x2k4b", f"{GOOD}-bq8wv", f"{BAD}-flk4l")

    def _config(self, name: str) -> dict[str, object]:
        return super()._config(name) | ({"engine": {"type": "memory"}} if name.startswith(BAD) else {})


@pytest.mark.parametrize(("candidate", "exit_code"), [(GOOD, 0), (BAD, 1)])
def test_the_candidate_may_be_a_replica_set(tmp_path: Path, monkeypatch, candidate: str, exit_code: int):
    with Pods(tmp_path / "chat") as chat:
        api = SimulatedApi()
        api.names = {chat.host(name): name for name in chat.names if name.startswith((OLD, candidate))}
        api.world = SimpleNamespace(listed=set(api.names))
        monkeypatch.setattr("canary.fleet.nodes.pods.SliceApi", lambda name: api)
        monkeypatch.setenv("CHAT_SECRET", chat.secret)
        url = f"http://chat.test:{HTTP_PORT}"
        config = watching("centrifugo", {}, KEY, url=url, audience=AUDIENCE, issuer=ISSUER)
        (tmp_path / "regions.toml").write_text(config.removesuffix("[shards.chat.nodes]\n"))
        with pytest.raises(SystemExit) as ended:
            gate(candidate, None, 0.05, 150.0, (), None, str(tmp_path / "regions.toml"), as_json=False)
    assert ended.value.code == exit_code
