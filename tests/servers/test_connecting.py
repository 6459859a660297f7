"""A real agent on Centrifugo behind HAProxy, and faults that leave the open connections alone.

`-s` prints the messages and the time until the page, which is not asserted because it depends on the machine.
"""

import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from string import Template

import pytest
import trustme

from tests.servers.balancers import HAPROXY, PORT, HaProxy
from tests.servers.centrifugo import AUDIENCE, ISSUER, Centrifugo
from tests.servers.nights import Night
from tests.servers.on_call import watched
from tests.servers.sites import Site, init
from tests.support.proving import wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

CALM_S, PAGED_WITHIN_S = 70.0, 400.0
NETWORK = "127.0.117"
DOOR, SILENT = f"{NETWORK}.20", f"{NETWORK}.21"
SERVING, LATER = ("n1", "n2", "n3", "n4"), "n5"
EXPIRED_PORT, REFUSING_PORTS = 8100, {503: 8503, 429: 8429}


class Nodes(Centrifugo):
    """`LATER` has another prefix in Redis, so it exchanges no messages with the others."""

    network, names = NETWORK, (*SERVING, LATER)

    def _config(self, name: str) -> dict[str, object]:
        config = super()._config(name)
        if name == LATER:
            config["engine"]["redis"]["prefix"] = "other"
        return config


class TlsPassThrough(HaProxy):
    """Balances TCP connections. Each node has a listener that ends TLS, and names it."""

    _server = f"server {{name}} {{url.hostname}}:{PORT + 443} weight 9"
    _template = Template(HAPROXY.template.replace("mode http", "mode tcp").replace("$naming", ""))

    def __init__(self, place: Path, nodes: Nodes, authority: trustme.CA) -> None:
        super().__init__(place, DOOR, nodes.urls)
        self.url, self.chat, self._authority = f"https://{DOOR}:{PORT}", nodes, authority

    def _write_config(self) -> None:
        super()._write_config()
        issue = self._authority.issue_cert
        issue(DOOR).private_key_and_cert_chain_pem.write_to_path(self._place / "valid.pem")
        expired = issue(DOOR, not_after=datetime(2020, 1, 1, tzinfo=UTC))
        expired.private_key_and_cert_chain_pem.write_to_path(self._place / "expired.pem")
        listeners = {f"{DOOR}:{EXPIRED_PORT} ssl crt expired.pem": "http-request deny"}
        for status, port in REFUSING_PORTS.items():
            listeners[f"{DOOR}:{port} ssl crt valid.pem"] = f"http-request return status {status}"
        for name in self.nodes:
            host = self.chat.host(name)
            rules = f"http-response set-header X-Node {name}\nserver {name} {host}:{PORT}"
            listeners[f"{host}:{PORT + 443} ssl crt valid.pem"] = rules
        with (self._place / "config").open("a") as config:
            for number, (address, rules) in enumerate(listeners.items()):
                config.write(f"listen tls{number}\nmode http\nbind {address}\n{rules}\n")

    def redirect(self, node: str, host: str, port: int) -> None:
        self._ask(f"set server chat/{node} addr {host} port {port}")

    def add_later_node(self) -> None:
        self._ask(f"set server chat/{LATER} weight 4")  # of 40
        self.set_state(LATER, "ready")


@contextmanager
def four_nodes(place: Path) -> Iterator[Site]:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(place / "authority.pem")
    with (
        Nodes(place / "servers") as nodes,
        TlsPassThrough(place / "balancer", nodes, authority) as balancer,
        socket.create_server((SILENT, PORT), backlog=1000),
    ):
        balancer.set_state(LATER, "maint")
        environ = {"CHAT_SECRET": nodes.secret, "SSL_CERT_FILE": str(place / "authority.pem")}
        init(place, "centrifugo", balancer.url, environ, audience=AUDIENCE, issuer=ISSUER)
        yield Site(balancer, environ)


def restart_with_wrong_secret(balancer: TlsPassThrough) -> None:
    chat = balancer.chat
    chat.kill("n4")
    chat.secret = chat.secret[::-1]
    chat.start("n4")


def refuse_all(status: int):
    return lambda balancer: [balancer.redirect(node, DOOR, REFUSING_PORTS[status]) for node in SERVING]


FAULTS = {
    "wrong secret": (restart_with_wrong_secret, "at n4"),
    "hang": (lambda balancer: balancer.redirect("n4", SILENT, PORT), "new connections fail"),
    "certificate": (lambda balancer: balancer.redirect("n4", DOOR, EXPIRED_PORT), "chat's certificate"),
    "503": (refuse_all(503), "HTTP 503"),
    "429": (refuse_all(429), "new connections fail (rate limit, HTTP 429)"),
    "cut-off pod": (TlsPassThrough.add_later_node, LATER),
}
"""Each with words of its page."""


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_that_only_new_connections_meet_pages(name, tmp_path):
    cause, words = FAULTS[name]
    with watched(Night(four_nodes, []), tmp_path) as on_call:
        time.sleep(CALM_S)
        assert on_call.messages() == []
        began_wall = on_call.note(name)
        cause(on_call.site.servers)
        page, *_ = wait_until(lambda: on_call.messages("PAGE"), PAGED_WITHIN_S)
        on_call.note(f"paged after {page['wall'] - began_wall:.1f} s")
    assert words in f"{page['summary']} {page['description']}"
    assert page["briefing"]["next_step"]
