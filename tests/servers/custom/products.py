"""Real Ergo, Tinode and Nakama. No registry has them, so a variable gives the path of each program."""

import json
import os
import re
import socket
import subprocess
import time
from base64 import b64encode
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Thread
from typing import ClassVar, Self

import yaml
from websockets.sync.client import connect

from tests.servers.on_redis import HTTP_PORT, NodesOnRedis
from tests.servers.postgres import postgres_running
from tests.support.proving import HANG_S

NAT_PORT = 8001


class Nat:
    """Relays connections to a node. It can end them for the clients without the node noticing."""

    def __init__(self, host: str) -> None:
        self._listener = socket.create_server((host, NAT_PORT))
        self.clients: set[socket.socket] = set()
        Thread(target=self._accept, args=[host], daemon=True).start()

    def lose_table(self) -> None:
        clients, self.clients = list(self.clients), set()
        for client in clients:
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self, host: str) -> None:
        with suppress(OSError):
            while True:
                Thread(target=self._relay, args=[self._listener.accept()[0], host], daemon=True).start()

    def _relay(self, client: socket.socket, host: str) -> None:
        def copy(source: socket.socket, target: socket.socket) -> None:
            with suppress(OSError):
                target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := source.recv(65536):
                    with suppress(OSError):
                        target.sendall(data)
            if client in self.clients:
                with suppress(OSError):
                    target.shutdown(socket.SHUT_RDWR)

        with client, suppress(OSError), socket.create_connection((host, HTTP_PORT)) as node:
            self.clients.add(client)
            Thread(target=copy, args=[client, node], daemon=True).start()
            copy(node, client)
            self.clients.discard(client)


class Product(NodesOnRedis):
    driver: ClassVar[str]
    names: ClassVar[tuple[str, ...]] = ("n1",)
    uses_redis = False
    down_s: ClassVar[float] = 0.0

    def __init__(self, place: Path, program: Path) -> None:
        super().__init__(place)
        self.program = program
        self.options = ["--driver", self.driver, "--secret-env", "CHAT_SECRET"]
        """Those of `canary init`."""
        self.nats: list[Nat] = []
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self.install(stack)
            for name in self.names:
                self.nats.append(Nat(self.host(name)))
                stack.callback(self.nats[-1].close)
            self._stack = stack.pop_all()
        return super().__enter__()

    def __exit__(self, *error: object) -> None:
        super().__exit__()
        self._stack.close()

    def install(self, stack: ExitStack) -> None:
        """Write the settings, and start what the nodes need until `stack` closes."""
        raise NotImplementedError

    @property
    def addresses(self) -> list[str]:
        """The arguments of `canary init`."""
        urls = {name: f"http://{self.host(name)}:{NAT_PORT}" for name in self.names}
        return [f"{name}={url}" if len(urls) > 1 else url for name, url in urls.items()]

    @property
    def settings(self) -> Path:
        return self.place.with_name("settings.yaml")

    def restart(self, name: str) -> None:
        self.processes[name].terminate()
        self.processes[name].wait(HANG_S)
        time.sleep(self.down_s)
        self.start(name)


class Ergo(Product):
    """The program lies in the root of its source. It runs with `default.yaml`, and one listener."""

    driver, network = "ergo", "127.0.191"

    def install(self, stack: ExitStack) -> None:
        source = self.program.parent
        settings = yaml.safe_load((source / "default.yaml").read_text())
        settings["server"]["listeners"] = {f"{self.host('n1')}:{HTTP_PORT}": {"websocket": True}}
        settings["server"]["motd"] = str(source / "ergo.motd")
        settings["languages"]["path"] = str(source / "languages")
        settings["datastore"]["path"] = str(self.place / "ircd.db")
        settings["lock-file"] = str(self.place / "ircd.lock")
        self.settings.write_text(yaml.safe_dump(settings))

    def command(self, name: str) -> list[str]:
        return [str(self.program), "run", "--conf", str(self.settings)]


class Tinode(Product):
    """The program and `init-db` lie beside `tinode.conf`, and are built with the tag `postgres`."""

    driver, network, names = "tinode", "127.0.192", ("n1", "n2", "n3")
    down_s = 4.0
    """Lets the other nodes notice a restart. Otherwise Tinode really loses the next subscription."""
    api_key = "AQEAAAABAAD_rAp4DJh05a1HAwFT3A6K"
    """The published key for the salt in `tinode.conf`."""

    def install(self, stack: ExitStack) -> None:
        self.database = stack.enter_context(postgres_running(f"{self.network}.9"))
        text = re.sub(r"(?m)^\s*//.*", "", self.program.with_name("tinode.conf").read_text())
        settings = json.loads(re.sub(r",(\s*[}\]])", r"\1", text))
        for unused in ("acc_validation", "media", "grpc_listen"):
            del settings[unused]
        settings["store_config"]["adapters"]["postgres"]["Host"] = self.database.host
        nodes = [{"name": name, "addr": f"{self.host(name)}:12001"} for name in self.names]
        settings["cluster_config"]["nodes"] = nodes
        self.settings.write_text(json.dumps(settings))
        subprocess.run([self.program.with_name("init-db"), f"-config={self.settings}"], check=True)

    def command(self, name: str) -> list[str]:
        place = [f"-cluster_self={name}", f"-listen={self.host(name)}:{HTTP_PORT}"]
        return [str(self.program), f"-config={self.settings}", "-static_data=-", *place]

    def create_group(self) -> None:
        """Let the user Ada create the group for canary. It lives on the node n1."""
        secret = b64encode(b"adalovelace:analytical").decode()
        account = {"user": "new", "scheme": "basic", "secret": secret, "login": True}
        account["desc"] = {"public": {"fn": "Ada"}}
        with connect(
            f"ws://{self.host('n1')}:{HTTP_PORT}/v0/channels?apikey={self.api_key}", proxy=None
        ) as ada:
            group = {"topic": "new", "set": {"desc": {"public": {"fn": "news of canary"}}}}
            for frame in ({"hi": {"ver": "0.25"}}, {"acc": account}, {"sub": group}):
                ada.send(json.dumps(frame))
                answer = json.loads(ada.recv(HANG_S))["ctrl"]
                assert answer["code"] < 300, answer
        self.options += ["--api-key", self.api_key, "--set", f"room={answer['topic']}"]
        self.options.insert(0, "--set=allow_people=true")


class Nakama(Product):
    driver, network = "nakama", "127.0.193"

    def install(self, stack: ExitStack) -> None:
        self.database = stack.enter_context(postgres_running(f"{self.network}.9"))
        self.database.make_database("nakama")
        settings = {
            "data_dir": str(self.place),
            "database": {"address": [address := f"postgres@{self.database.host}:5432/nakama"]},
            "socket": {"address": self.host("n1"), "port": HTTP_PORT, "server_key": self.secret},
            "console": {"address": self.host("n1")},
        }
        self.settings.write_text(yaml.safe_dump(settings))
        command = [str(self.program), "migrate", "up", "--database.address", address]
        subprocess.run(command, check=True, cwd=self.place.parent, env=os.environ | self.environ("n1"))

    def environ(self, name: str) -> dict[str, str]:
        return {"NAKAMA_TELEMETRY": "0"}

    def command(self, name: str) -> list[str]:
        return [str(self.program), "--config", str(self.settings)]
