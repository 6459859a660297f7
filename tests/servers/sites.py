"""Real chats, each with the configuration that its operator would have: the file of `canary init`, or that of
the example.
"""

import re
import secrets
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.servers import centrifugo, ejabberd, prosody
from tests.servers.balancers import NODE_FROM, Balancer
from tests.servers.custom.stacks import SocketIo
from tests.servers.synapse import homeserver_running, register
from tests.support.proving import HANG_S, ROOT, canary


@dataclass(frozen=True, slots=True)
class Site:
    """A running chat. The functions of this module write its `regions.toml` into their `place`."""

    servers: Any
    environ: Mapping[str, str] = field(repr=False)
    """The secrets that the configuration names."""


@contextmanager
def on_synapse(place: Path, has_admin: bool = False) -> Iterator[Site]:
    with homeserver_running(place / "servers", presence={"enabled": True}) as servers:
        environ, settings = {"CHAT_SECRET": servers.secret}, {"admin_url": servers.admin_url}
        if has_admin:
            environ["ADMIN_TOKEN"] = register(servers.admin_url, servers.secret, "alice", is_admin=True)
            settings["admin_token_env"] = "ADMIN_TOKEN"
        init(place, "matrix", servers.urls, environ, **settings)
        yield Site(servers, environ)


@contextmanager
def on_ejabberd(place: Path, **settings: str) -> Iterator[Site]:
    with ejabberd.ejabberd_running(place / "servers", tick_s=60) as servers:  # Erlang's default
        environ = {"CHAT_SECRET": secrets.token_hex(16)}
        init(place, "xmpp", ejabberd.URLS, environ, domain=ejabberd.DOMAIN, **settings)
        yield Site(servers, environ)


@contextmanager
def on_prosody(place: Path) -> Iterator[Site]:
    with prosody.prosody_running(place / "servers") as server:
        environ = {"CHAT_SECRET": secrets.token_hex(16)}
        init(place, "xmpp", prosody.URL, environ, domain=prosody.DOMAIN)
        yield Site(server, environ)


@contextmanager
def on_centrifugo(place: Path) -> Iterator[Site]:
    with centrifugo.Centrifugo(place / "servers") as servers:
        environ = {"CHAT_SECRET": servers.secret}
        init(
            place, "centrifugo", servers.urls, environ, audience=centrifugo.AUDIENCE, issuer=centrifugo.ISSUER
        )
        yield Site(servers, environ)


class _SocketIo(SocketIo):
    network = "127.0.68"


@contextmanager
def on_socketio(place: Path) -> Iterator[Site]:
    with _SocketIo(place / "servers") as servers:
        nodes = ", ".join(f'{name} = "{url}"' for name, url in servers.urls.items())
        write_example(place, f"nodes = {{ {nodes} }}")
        yield Site(servers, {"CHAT_PASSWORD": servers.secret})


class BalancedSocketIo(SocketIo):
    """Each node has its own user in Redis, so that it can lose its events and keep its store."""

    balancer: Balancer

    def __init__(self, place: Path, network: str, nodes: int = 3) -> None:
        super().__init__(place)
        self.network, self.names = network, tuple(f"n{number + 1}" for number in range(nodes))

    def host(self, name: str) -> str:
        return f"{self.network}.{41 + self.names.index(name)}"  # with room for further nodes

    def _relay_host(self, name: str) -> str:
        return f"{self.network}.{71 + self.names.index(name)}"

    def redis_url(self, name: str) -> str:
        return super().redis_url(name).replace("//", f"//{name}:any@")

    def start_redis(self) -> None:
        super().start_redis()
        for name in self.names:
            self.share_events(name, True)

    def share_events(self, name: str, shares: bool) -> None:
        rights = ["on", "nopass", "allkeys", "allcommands", "allchannels" if shares else "resetchannels"]
        self.set_rights(name, *rights)

    def set_rights(self, name: str, *rights: str) -> None:
        command = ["redis-cli", "-h", self._redis_host, "acl", "setuser", name, *rights]
        assert subprocess.check_output(command, text=True).strip() == "OK"

    def add(self, name: str) -> None:
        """Start a further node."""
        self.names = (*self.names, name)
        self.share_events(name, True)
        self._start_relay(name)
        self.start(name)


@contextmanager
def behind(
    kind: type[Balancer],
    place: Path,
    method: str = "round-robin",
    keys: str = "",
    network: str = _SocketIo.network,
    nodes: int = 3,
) -> Iterator[Site]:
    """Run the nodes of `on_socketio` behind one address. `keys` are further lines of the shard's table."""
    with (
        BalancedSocketIo(place / "servers", network, nodes) as servers,
        kind(place / "balancer", f"{network}.20", servers.urls, method) as servers.balancer,
    ):
        write_example(place, f'url = "{servers.balancer.url}"\n{keys}')
        yield Site(servers, {"CHAT_PASSWORD": servers.secret})


@contextmanager
def centrifugo_behind(
    kind: type[Balancer], place: Path, chat: type[centrifugo.Centrifugo] = centrifugo.Centrifugo
) -> Iterator[Site]:
    with (
        chat(place / "servers") as servers,
        kind(place / "balancer", f"{servers.network}.20", servers.urls) as balancer,
    ):
        environ = {"CHAT_SECRET": servers.secret}
        claims = {"audience": centrifugo.AUDIENCE, "issuer": centrifugo.ISSUER}
        init(place, "centrifugo", balancer.url, environ, **claims)
        assert f"\n{NODE_FROM}" in (place / "regions.toml").read_text()
        yield Site(servers, environ)


def init(
    place: Path, driver: str, urls: str | Mapping[str, str], environ: Mapping[str, str], **settings: str
) -> None:
    words = [urls] if isinstance(urls, str) else [f"{name}={url}" for name, url in urls.items()]
    words += [f"--set={key}={value}" for key, value in settings.items()]
    done = canary(
        "init",
        *words,
        "--driver",
        driver,
        "--secret-env",
        "CHAT_SECRET",
        cwd=place,
        within_s=5 * HANG_S,
        **environ,
    )
    assert done.code == 0, done.stderr


def write_example(place: Path, address: str) -> None:
    # Without a terminal, `canary init` writes only a template for a described chat.
    example = (ROOT / "examples" / "socketio" / "regions.toml").read_text()
    config, count = re.subn(r"^nodes = .*$", address, example, flags=re.MULTILINE)
    assert count == 1
    (place / "regions.toml").write_text(config)
