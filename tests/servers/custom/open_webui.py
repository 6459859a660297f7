"""Three real replicas of Open WebUI with Redis and one SQLite file, and a channel with its accounts."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Self

import httpx

from tests.servers.custom.stacks import Stack, installed
from tests.servers.on_redis import HTTP_PORT
from tests.support.model import MODEL

PERSON, ACCOUNT = "ada@chat.example", "canary@chat.example"


class OpenWebUi(Stack):
    """`call` acts as a person, who is the administrator and a member of the channel `room`."""

    network = "127.0.78"
    names = ("n1", "n2", "n3")
    started_within_s = 600.0

    def command(self, name: str) -> list[str]:
        program = installed("open-webui") / "bin" / "open-webui"
        return [str(program), "serve", "--host", self.host(name), "--port", str(HTTP_PORT)]

    def environ(self, name: str) -> Mapping[str, str]:
        off = ("ANONYMIZED_TELEMETRY", "ENABLE_OLLAMA_API", "ENABLE_OPENAI_API")
        on = ("OFFLINE_MODE", "DO_NOT_TRACK", "SCARF_NO_ANALYTICS", "ENABLE_CHANNELS")
        return {
            **dict.fromkeys(off, "false"),
            **dict.fromkeys(on, "true"),
            "RAG_EMBEDDING_ENGINE": "openai",  # the default loads a model
            "DATA_DIR": str(self.place),
            "WEBUI_SECRET_KEY": self.secret,
            "WEBSOCKET_MANAGER": "redis",
            "WEBSOCKET_REDIS_URL": self.redis_url(name),
        }

    def __enter__(self) -> Self:
        super().__enter__()
        try:
            self._headers: dict[str, str] = {}
            person = self.call("auths/signup", name="Ada", email=PERSON, password=self.secret)
            self._headers = {"Authorization": f"Bearer {person['token']}"}
            account = self.call("auths/add", name="Canary", email=ACCOUNT, password=self.secret, role="user")
            channel = self.call("channels/create", name="canary", type="group", user_ids=[account["id"]])
            self.room = channel["id"]
        except BaseException:
            self.__exit__()
            raise
        return self

    def call(self, path: str, **body: Any) -> Any:
        method, url = "POST" if body else "GET", f"{self.urls['n1']}/api/v1/{path}"
        response = httpx.request(method, url, json=body or None, headers=self._headers, timeout=120)
        return response.raise_for_status().json()

    def config(self) -> str:
        nodes = ", ".join(f'{name} = "{url}"' for name, url in self.urls.items())
        return (
            f'[shards.chat]\ndriver = "open-webui"\nnodes = {{ {nodes} }}\n'
            f'user = "{ACCOUNT}"\nsecret_env = "CHAT_SECRET"\nroom = "{self.room}"\nallow_people = true\n'
        )


class OpenWebUiWithModel(OpenWebUi):
    """Two replicas, whose model is at `model_url`."""

    network = "127.0.119"
    names = ("n1", "n2")

    def __init__(self, place: Path, model_url: str) -> None:
        super().__init__(place)
        self._model_url = model_url

    def environ(self, name: str) -> Mapping[str, str]:
        return {
            **super().environ(name),
            "ENABLE_OPENAI_API": "true",
            "OPENAI_API_BASE_URL": self._model_url,
            "BYPASS_MODEL_ACCESS_CONTROL": "true",
            "REDIS_URL": self.redis_url(name),
        }

    def config(self) -> str:
        return f'{super().config()}functions = ["reply"]\nvalues.model = "{MODEL}"\n'
