"""An HTTPS server on loopback, for tests of connections."""

import ssl
from pathlib import Path

import trio
import trustme

NOT_FOUND = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


class HttpsServer:
    """An HTTPS server for the hosts 127.0.0.1 and chat.example.

    `use` makes a new authority and a certificate from it.
    """

    def __init__(self) -> None:
        self.url = ""
        self.port = 0
        self.answer = NOT_FOUND
        self.asked: list[str] = []
        """The first line and the headers of every request."""
        self.clients: list[str] = []
        """The subject of the client certificate of every request, or an empty text."""
        self.protocols: list[str | None] = []
        """The protocol that ALPN has chosen for every request."""
        self._context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        self._context.set_alpn_protocols(["http/1.1", "h2"])

    def use(self, **certificate) -> bytes:
        authority = new_authority()
        authority.issue_cert("127.0.0.1", "chat.example", **certificate).configure_cert(self._context)
        return authority.cert_pem.bytes()

    def demand_certificates_of(self, authority: trustme.CA) -> None:
        authority.configure_trust(self._context)
        self._context.verify_mode = ssl.CERT_REQUIRED

    async def serve(self, task_status) -> None:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        self.port = listener.socket.getsockname()[1]
        self.url = f"https://127.0.0.1:{self.port}"
        await trio.serve_listeners(self._answer, [listener], task_status=task_status)

    async def _answer(self, stream: trio.SocketStream) -> None:
        secure = trio.SSLStream(stream, self._context, server_side=True, https_compatible=True)
        try:
            await secure.do_handshake()
            head = await secure.receive_some()
            self.asked.append(head.decode())
            self.protocols.append(secure.selected_alpn_protocol())
            certificate = secure.getpeercert() or {}
            self.clients.append(" ".join(value for ((_, value),) in certificate.get("subject", ())))
            await secure.send_all(self.answer)
            await secure.aclose()
        except trio.BrokenResourceError:
            await trio.aclose_forcefully(stream)


def new_authority() -> trustme.CA:
    """Return a certificate authority with a new key. All have the same name."""
    return trustme.CA(organization_name="canary", organization_unit_name="tests")


def tls_pair(host: str = "127.0.0.1") -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the TLS settings of a server for this host, and of a client that trusts it."""
    authority = new_authority()
    server, client = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), ssl.create_default_context()
    authority.issue_cert(host).configure_cert(server)
    authority.configure_trust(client)
    return server, client


def write_client_certificate(authority: trustme.CA, name: str, certificate: Path, key: Path) -> None:
    """Write a client certificate for `name` and its key into two files."""
    issued = authority.issue_cert(f"{name}@example.com", common_name=name)
    certificate.write_bytes(b"".join(part.bytes() for part in issued.cert_chain_pems))
    key.write_bytes(issued.private_key_pem.bytes())
