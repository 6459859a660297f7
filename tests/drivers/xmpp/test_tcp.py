"""XMPP over TCP: encryption, and XML that arrives in parts."""

import ssl

import pytest
import trio
from msgspec import structs
from trio.testing import lockstep_stream_pair, memory_stream_pair
from websockets.exceptions import ConnectionClosedError

from canary.drivers import AttachError, SessionEnded, Unauthorized, Unreachable, WrongProtocol
from canary.drivers.net.tls import SystemTls
from canary.drivers.network import Sockets
from canary.drivers.xmpp import open_driver
from canary.drivers.xmpp.tcp import TcpConnection, open_tcp
from canary.events import Stamp
from tests.drivers.conftest import open_and_close
from tests.drivers.net.loopback import loopback
from tests.drivers.xmpp.accounts import CANARY, PASSWORD, SHARD, prepare, stanza
from tests.drivers.xmppserver import TcpXmppServer
from tests.support.proving import HANG_S

STANZA_BYTES_MAX = 2**20
"""The limits are written as numbers here, so that a changed one fails a test."""

STARTTLS, DIRECT = "xmpp://192.0.2.1", "xmpps://192.0.2.1"
HEADER = (
    "<?xml version='1.0'?><stream:stream xmlns='jabber:client' "
    "xmlns:stream='http://etherx.jabber.org/streams' id='s1'>"
)


class There(Sockets):
    """The network of the operating system, except that every address leads to a server in memory."""

    def __init__(self, server: TcpXmppServer) -> None:
        super().__init__(server.tls())
        self.dial = server.dial


@pytest.fixture
async def server(nursery: trio.Nursery) -> TcpXmppServer:
    return TcpXmppServer(nursery)


@pytest.mark.parametrize("url", [STARTTLS, DIRECT])
async def test_a_session_over_tcp_is_encrypted(server, beat, url, autojump_clock):
    canary = structs.replace(CANARY, url=url)
    async with open_driver(SHARD, "drill", 1.0, There(server)) as driver:
        await driver.prepare([canary])  # registers, and logs in with PLAIN
        async with driver.attach(canary) as session:
            await driver.send(canary, beat(canary))
            assert (await anext(session.receipts())).intact
            with trio.move_on_after(30) as quiet:
                await anext(session.receipts())
            assert quiet.cancelled_caught
    assert all(isinstance(connection.raw, trio.SSLStream) for connection in server.connections)
    assert {frame for frame in server.heard if frame.startswith("<open")} == {
        '<open to="chat.test" version="1.0"/>'
    }


@pytest.mark.parametrize("has_ca_file", [False, True])
async def test_only_direct_tls_offers_the_protocol_of_xmpp(server, has_ca_file, tmp_path, autojump_clock):
    network = There(server)
    if has_ca_file:
        pem = "".join(map(ssl.DER_cert_to_PEM_cert, server.tls().get_ca_certs(binary_form=True)))
        (tmp_path / "ca.pem").write_text(pem)
        network = Sockets(SystemTls(str(tmp_path / "ca.pem")))
        network.dial = server.dial
    for url in (DIRECT, STARTTLS, DIRECT):
        async with open_tcp(network, url, "chat.test"):
            await trio.sleep(1)
    chosen = [connection.raw.selected_alpn_protocol() for connection in server.connections]
    assert chosen == ["xmpp-client", None, "xmpp-client"]


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-1"])
async def test_no_password_is_sent_to_another_machine_without_tls(server, mechanism):
    server.has_tls = False
    server.mechanisms = [mechanism]
    there = structs.replace(CANARY, url=STARTTLS)
    async with open_driver(SHARD, "drill", 1.0, There(server)) as driver:
        with pytest.raises(WrongProtocol, match=r"no TLS.*use xmpps://"):
            await driver.prepare([there])
        assert not any("iq:register" in frame or "PLAIN" in frame for frame in server.heard)
        await driver.prepare([structs.replace(CANARY, url="xmpp://127.0.0.1")])
    assert server.passwords == {"tweety": PASSWORD}


@pytest.mark.parametrize("url", [STARTTLS, DIRECT])
async def test_the_certificate_must_be_valid_for_the_domain(nursery, url):
    server = TcpXmppServer(nursery, "another.test")
    with pytest.raises(WrongProtocol, match=r"cannot be trusted.*not valid for 'chat\.test'"):
        await prepare(There(server), structs.replace(CANARY, url=url))


async def test_a_wrong_domain_is_reported(server, autojump_clock):
    server.odd["open"] = lambda _: [HEADER, "<stream:error><host-unknown/></stream:error></stream:stream>"]
    with pytest.raises(Unauthorized, match=r"does not serve chat\.test; check `domain`"):
        await prepare(There(server), structs.replace(CANARY, url=STARTTLS))


async def test_unencrypted_data_after_the_agreement_on_tls_is_ignored(server, beat, autojump_clock):
    forged = stanza("iq", type="result", id="forged")
    server.odd["starttls"] = lambda _: ['<proceed xmlns="urn:ietf:params:xml:ns:xmpp-tls"/>', forged]
    async with open_tcp(There(server), STARTTLS, "chat.test") as connection:
        await connection.send('<open xmlns="urn:ietf:params:xml:ns:xmpp-framing"/>')
        opened, _ = await connection.receive()
        assert opened.get("id") == "stream-1"


async def test_a_server_that_refuses_the_offered_encryption_is_reported(server, autojump_clock):
    server.odd["starttls"] = lambda _: ['<failure xmlns="urn:ietf:params:xml:ns:xmpp-tls"/>']
    with pytest.raises(AttachError, match="offers STARTTLS and refuses it"):
        await open_and_close(open_tcp(There(server), STARTTLS, "chat.test"))


async def test_a_connection_that_is_closed_without_an_answer_is_reported(server, autojump_clock):
    async def dial(host, port):
        near, far = memory_stream_pair()
        await far.aclose()
        return near

    server.dial = dial
    with pytest.raises(Unreachable, match="closed this one without an answer"):
        await open_and_close(open_tcp(There(server), STARTTLS, "chat.test"))


@pytest.mark.parametrize(
    ("answer", "error", "words"),
    [
        ("HTTP/1.1 400 Bad Request\r\n\r\n", WrongProtocol, "does not speak XMPP"),
        ("<html><body/></html>", WrongProtocol, "does not speak XMPP"),
        ("", AttachError, "did not secure this one within 5 s"),
    ],
)
async def test_another_server_is_reported(server, answer, error, words, autojump_clock):
    server.odd["open"] = lambda _: [answer]
    with pytest.raises(error, match=words):
        await prepare(There(server), structs.replace(CANARY, url=STARTTLS))


@pytest.mark.parametrize("url", [STARTTLS, DIRECT])
async def test_a_stream_that_does_tls_itself_gets_the_settings_and_the_domain(server, url, autojump_clock):
    """As in `canary driver-check`, which sees what is inside."""
    started, streams, dial = [], [], server.dial

    async def start_tls(tls, name):
        started.append((tls.shared if url == DIRECT else tls, name))

    async def dial_without_tls(host, port):
        streams.append(await dial(host, 5222))
        streams[0].start_tls = start_tls
        return streams[0]

    server.dial = dial_without_tls
    async with open_tcp(There(server), url, "chat.test") as connection:
        assert connection.is_secure
    assert started == [(server.tls(), "chat.test")]
    with pytest.raises(trio.ClosedResourceError):
        await streams[0].send_all(b"closed at the end")


async def test_a_connection_that_could_not_be_secured_is_closed(server, autojump_clock):
    near, far = memory_stream_pair()

    async def dial(host, port):
        return near

    server.dial = dial
    with pytest.raises(Unreachable, match="did not secure this one"):
        await open_and_close(open_tcp(There(server), STARTTLS, "chat.test"))
    with trio.fail_after(1):
        while await far.receive_some():
            pass


async def test_a_stanza_stays_whole_if_its_sender_is_cancelled_within_it(nursery, autojump_clock):
    near, far = lockstep_stream_pair()
    connection = TcpConnection(near, Sockets(), "xmpp://127.0.0.1", "chat.test")
    nursery.start_soon(far.receive_some, 1)
    with trio.move_on_after(60) as waiting:
        await connection.send("<presence/>")
    assert waiting.cancelled_caught
    nursery.start_soon(connection.send, "<message/>")
    assert [await far.receive_some() for _ in range(2)] == [b"presence/>", b"<message/>"]


async def test_a_connection_that_was_closed_here_has_ended(autojump_clock):
    near, _far = memory_stream_pair()
    connection = TcpConnection(near, Sockets(), "xmpp://127.0.0.1", "chat.test")
    await connection.aclose()
    with pytest.raises(ConnectionClosedError):
        await connection.receive()
    with pytest.raises(ConnectionClosedError):
        await connection.send("<presence/>")


async def test_a_server_that_does_not_end_its_stream_is_left_after_a_second(autojump_clock):
    near, _far = memory_stream_pair()
    connection = TcpConnection(near, Sockets(), "xmpp://127.0.0.1", "chat.test")
    await connection.send('<close xmlns="urn:ietf:params:xml:ns:xmpp-framing"></close>')
    began_at = trio.current_time()
    with trio.CancelScope() as cancelled:
        cancelled.cancel()  # the server must read the end all the same
        await connection.aclose()
    assert trio.current_time() - began_at == pytest.approx(1.0)


# --- parsing ------------------------------------------------------------------------------------------------


@pytest.fixture
async def connection(server, autojump_clock):
    """Open a connection without TLS on which the server has opened a stream."""
    server.has_tls = False
    async with open_tcp(server, "xmpp://127.0.0.1", "chat.test") as connection:
        await connection.send('<open xmlns="urn:ietf:params:xml:ns:xmpp-framing"/>')
        await connection.receive()
        await connection.receive()
        yield connection


async def test_the_server_answers_a_ping(connection):
    await connection.ping()
    with trio.fail_after(HANG_S):
        answer, arrival = await connection.receive()
    assert answer.tag == "{urn:xmpp:sm:3}a"
    assert connection.alive_at == arrival.at < trio.current_time()


async def test_a_connection_that_the_server_closes_has_ended_after_its_last_element(connection, server):
    await server.connections[0].say(stanza("message"))
    await server.connections[0].raw.aclose()
    assert (await connection.receive())[0].tag == "{jabber:client}message"
    for _ in range(2):
        with pytest.raises(ConnectionClosedError):
            await connection.receive()


async def test_an_element_may_arrive_byte_by_byte(connection, server):
    text = '<message to="a>b"><body>größer &amp; kleiner</body></message> <presence/>'
    for byte in text.encode():
        await server.connections[0].raw.send_all(bytes([byte]))
    message, _ = await connection.receive()
    presence, _ = await connection.receive()
    assert message.findtext("{jabber:client}body") == "größer & kleiner"
    assert (message.get("to"), presence.tag) == ("a>b", "{jabber:client}presence")


async def test_the_size_limit_is_for_each_stanza_and_not_for_the_whole_session(connection, server):
    large = stanza("message", f"<body>{'a' * (STANZA_BYTES_MAX // 2)}</body>")
    for _ in range(4):
        await server.connections[0].say(large)
        message, _ = await connection.receive()
        assert message.tag == "{jabber:client}message"


async def test_the_end_of_the_stream_is_an_element_too(connection, server):
    await server.connections[0].say(stanza("message"), "</stream:stream>")
    tags = [(await connection.receive())[0].tag for _ in range(2)]
    assert tags == ["{jabber:client}message", "{urn:ietf:params:xml:ns:xmpp-framing}close"]


@pytest.mark.parametrize(
    "data",
    [
        "no < XML >",
        "</message>",
        "<!DOCTYPE m [<!ENTITY a 'aaaa'>]>",
        "&undefined;",
        "<message a='<message/>",
    ],
    ids=["text", "end", "entity", "reference", "tag"],
)
async def test_invalid_xml_ends_a_session(server, data, autojump_clock):
    server.has_tls = False
    here = structs.replace(CANARY, url="xmpp://127.0.0.1")
    server.passwords[here.name] = PASSWORD
    async with open_driver(SHARD, "drill", 1.0, server) as driver, driver.attach(here) as session:
        await server.connections[-1].say(data)
        with trio.fail_after(10), pytest.raises(SessionEnded, match="not XML") as caught:
            await anext(session.receipts())
    assert caught.value.violation


@pytest.mark.usefixtures("kernel_stamps")
async def test_all_xmpp_stanzas_of_a_read_but_the_last_are_coalesced():
    far, near = await loopback()
    connection = TcpConnection(near, Sockets(), "xmpp://127.0.0.1", "chat.test")
    with far:
        far.send(b"<stream:stream xmlns:stream='http://etherx.jabber.org/streams'><message/><message/>")
        stamps = [(await connection.receive())[1].stamp for _ in range(3)]
        assert stamps == [Stamp.COALESCED, Stamp.COALESCED, Stamp.KERNEL]
        await connection.aclose()


async def test_nothing_more_is_read_after_invalid_xml(connection, server):
    await server.connections[0].say("no < XML >", stanza("message"))
    assert (await connection.receive())[0] == b""
    with trio.fail_after(HANG_S), pytest.raises(ConnectionClosedError):
        await connection.receive()
