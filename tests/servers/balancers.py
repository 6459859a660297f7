"""Real nginx and HAProxy in front of the nodes of a chat, with the lines of `docs/howto/one-address.md`."""

import csv
import signal
import socket
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from string import Template
from typing import ClassVar, Self
from urllib.parse import urlsplit

from tests.support.proving import HANG_S, ROOT, wait_until

PORT, ADMIN_PORT = 8000, 8001
NODE_FROM = 'node_from = "header:X-Node"'
"""The key with which a shard reads the names."""
THREE_NAMED = f"{NODE_FROM}\nmin_nodes = 3\n"

NGINX = Template("""
daemon off;
pid nginx.pid;
worker_shutdown_timeout 5s;
events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp;
    fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    proxy_max_temp_file_size 0;
    upstream chat { $method $servers }
    server {
        listen $address;
        location / {
            proxy_pass http://chat;
            proxy_http_version 1.1;
            proxy_set_header Host $http_host;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection $http_connection;
            $naming
        }
    }
}
""")
HAPROXY = Template("""
global
    maxconn 500
    nbthread 1
    stats socket ipv4@$admin level admin
    hard-stop-after 5s
defaults
    mode http
    option redispatch 1
    timeout connect 2s
    timeout client 60s
    timeout server 60s
frontend door
    bind $address
    default_backend chat
backend chat
    $method
    $naming
    $servers
""")


class Balancer(ABC):
    """Runs on `host` during a `with` block. `nodes` has the URL of each node, and `place` is a new folder.

    `method` is a key of `methods`. Each answer names its node, whether or not the shard reads that.
    """

    title: ClassVar[str]
    methods: ClassVar[Mapping[str, str]]
    _template: ClassVar[Template]
    _server: ClassVar[str]
    _reload_signal: ClassVar[signal.Signals]

    def __init__(self, place: Path, host: str, nodes: Mapping[str, str], method: str = "round-robin") -> None:
        self.url = f"http://{host}:{PORT}"
        self.nodes = dict(nodes)
        """`reload` applies a change."""
        self._place, self._host, self._method = place, host, method

    @abstractmethod
    def name_of(self, node: str) -> str:
        """Return the name that the answers give a node."""

    @abstractmethod
    def _command(self) -> list[str]: ...

    def reload(self) -> None:
        """Start a new worker. The old one closes its connections after 5 s."""
        self._write_config()
        self._process.send_signal(self._reload_signal)

    def __enter__(self) -> Self:
        self._place.mkdir(parents=True)
        self._write_config()
        with (self._place / "log").open("w") as log:
            self._process = subprocess.Popen(self._command(), cwd=self._place, stdout=log, stderr=log)
        try:
            wait_until(self._listens)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self._process.terminate()  # its workers would outlive a SIGKILL
        self._process.wait(HANG_S)

    def _listens(self) -> bool:
        assert self._process.poll() is None, (self._place / "log").read_text()
        with socket.socket() as client:
            return client.connect_ex((self._host, PORT)) == 0

    def _write_config(self) -> None:
        manual = (ROOT / "docs" / "howto" / "one-address.md").read_text()
        servers = [self._server.format(name=name, url=urlsplit(url)) for name, url in self.nodes.items()]
        config = self._template.safe_substitute(
            address=f"{self._host}:{PORT}",
            admin=f"{self._host}:{ADMIN_PORT}",
            method=self.methods[self._method],
            naming=manual.split(f"| {self.title} | `")[1].partition("`")[0],
            servers="\n".join(servers),
        )
        (self._place / "config").write_text(config)


class Nginx(Balancer):
    title = "nginx"
    methods: ClassVar = {"round-robin": "", "least": "least_conn;", "source": "hash $remote_addr consistent;"}
    _template = NGINX
    _server = "server {url.netloc};"
    _reload_signal = signal.SIGHUP

    def name_of(self, node: str) -> str:
        return urlsplit(self.nodes[node]).netloc

    def _command(self) -> list[str]:
        return ["/usr/sbin/nginx", "-p", str(self._place), "-c", "config", "-e", "stderr"]


class RetryingNginx(Nginx):
    """Keeps giving a failed node its share of the requests.

    By default, that node gets one request in 10 s until one has ended, and a websocket ends only when it
    closes (`ngx_http_upstream_free_round_robin_peer` in nginx's source).
    """

    _server = "server {url.netloc} max_fails=0;"


class HaProxy(Balancer):
    title = "HAProxy"
    methods: ClassVar = {
        "round-robin": "balance roundrobin",
        "least": "balance leastconn",
        "source": "balance source",
        "cookie": "cookie SERVERID insert indirect nocache",
    }
    _template = HAPROXY
    _server = "server {name} {url.netloc} check cookie {name}"
    _reload_signal = signal.SIGUSR2

    def name_of(self, node: str) -> str:
        return node

    def set_state(self, node: str, state: str) -> None:
        """Set a node to `ready`, `drain` or `maint`, without a reload."""
        assert not self._ask(f"set server chat/{node} state {state}").strip()

    def limit_connections(self, most: int) -> None:
        assert not self._ask(f"set maxconn frontend door {most}").strip()

    def connections(self, node: str) -> int:
        rows = csv.DictReader(self._ask("show stat").splitlines())
        return next(int(row["scur"]) for row in rows if row["svname"] == node)

    def _ask(self, command: str) -> str:
        with socket.create_connection((self._host, ADMIN_PORT), HANG_S) as admin, admin.makefile() as answer:
            admin.sendall(f"{command}\n".encode())
            return answer.read()

    def _command(self) -> list[str]:
        return ["/usr/sbin/haproxy", "-W", "-db", "-f", str(self._place / "config")]
