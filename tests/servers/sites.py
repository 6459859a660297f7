"""Real chats, each with the configuration that its operator would have: the file of `canary init`, or that of the example."""

import re
import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.servers import centrifugo, ejabberd, prosody
from tests.servers.custom.stacks import SocketIo
from tests.servers.on_redis import HTTP_PORT
from tests.servers.synapse import homeserver_running, register
from tests.support.proving import HANG_S, ROOT, canary

NGINX = "/usr/sbin/nginx"
NGINX_CONFIG = """
daemon off;
pid nginx.pid;
worker_shutdown_timeout 5s;
events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    proxy_max_temp_file_size 0;
    upstream chat { SERVERS }
    server {
        listen ADDRESS;
        location / {
            proxy_pass http://chat;
            proxy_http_version 1.1;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection $http_connection;
        }
    }
}
"""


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
        _init(place, "matrix", servers.urls, environ, **settings)
        yield Site(servers, environ)


@contextmanager
def on_ejabberd(place: Path, **settings: str) -> Iterator[Site]:
    with ejabberd.ejabberd_running(place / "servers", tick_s=60) as servers:  # Erlang's default
        environ = {"CHAT_SECRET": secrets.token_hex(16)}
        _init(place, "xmpp", ejabberd.URLS, environ, domain=ejabberd.DOMAIN, **settings)
        yield Site(servers, environ)


@contextmanager
def on_prosody(place: Path) -> Iterator[Site]:
    with prosody.prosody_running(place / "servers") as server:
        environ = {"CHAT_SECRET": secrets.token_hex(16)}
        _init(place, "xmpp", prosody.URL, environ, domain=prosody.DOMAIN)
        yield Site(server, environ)


@contextmanager
def on_centrifugo(place: Path) -> Iterator[Site]:
    with centrifugo.Centrifugo(place / "servers") as servers:
        environ = {"CHAT_SECRET": servers.secret}
        _init(
            place, "centrifugo", servers.urls, environ, audience=centrifugo.AUDIENCE, issuer=centrifugo.ISSUER
        )
        yield Site(servers, environ)


class _SocketIo(SocketIo):
    network = "127.0.68"


@contextmanager
def on_socketio(place: Path) -> Iterator[Site]:
    with _SocketIo(place / "servers") as servers:
        nodes = ", ".join(f'{name} = "{url}"' for name, url in servers.urls.items())
        _write_example(place, f"nodes = {{ {nodes} }}")
        yield Site(servers, {"CHAT_PASSWORD": servers.secret})


@contextmanager
def behind_nginx(place: Path) -> Iterator[Site]:
    """Run the nodes of `on_socketio` behind one address, with round robin."""
    with on_socketio(place) as site:
        servers, host = site.servers, f"{site.servers.network}.20"
        upstream = " ".join(f"server {servers.host(name)}:{HTTP_PORT};" for name in servers.names)
        config = NGINX_CONFIG.replace("SERVERS", upstream).replace("ADDRESS", f"{host}:{HTTP_PORT}")
        (servers.place / "nginx.conf").write_text(config)
        servers.run(
            "nginx", [NGINX, "-p", str(servers.place), "-c", "nginx.conf", "-e", "stderr"], host, HTTP_PORT
        )
        try:
            _write_example(place, f'url = "http://{host}:{HTTP_PORT}"')
            yield site
        finally:
            servers.processes["nginx"].terminate()  # its workers would outlive a SIGKILL
            servers.processes["nginx"].wait(HANG_S)


def _init(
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


def _write_example(place: Path, address: str) -> None:
    # Without a terminal, `canary init` writes only a template for a described chat.
    example = (ROOT / "examples" / "socketio" / "regions.toml").read_text()
    config, count = re.subn(r"^nodes = .*$", address, example, flags=re.MULTILINE)
    assert count == 1
    (place / "regions.toml").write_text(config)
