"""An attempt to connect has a trace that shows how far it came, and an outage has only a few of them."""

import socket
from contextlib import suppress
from datetime import UTC, datetime
from random import Random

import httpx
import pytest
import trio
from msgspec.structs import replace

from canary.config.records import NodeFrom
from canary.drivers import AttachError
from canary.drivers.codes import TIMEOUT, http_code
from canary.drivers.custom import open_driver
from canary.drivers.net.tls import SystemTls
from canary.drivers.net.tracing import record_answer, stage, traceparent
from canary.drivers.network import Sockets
from canary.events import UNKNOWN, Attempted, Operation, trace_id
from canary.fleet.attempts import Attempts
from canary.fleet.client import Client
from canary.journal import Author
from canary.outputs.traces.attempts import attempt_spans, failing_stage
from tests.drivers.custom.chats import ONE, SECRET, described
from tests.drivers.https_server import HttpsServer
from tests.fleet.planned import PlannedDriver

CHAT = 'connect = { path = "/{secret}", query.key = "{secret}" }\nsend.frame = "{text}"\n'
LOGIN = 'login = { post = "/login/{secret}", json.password = "{secret}" }'
EXPIRED = {"not_after": datetime(2020, 1, 1, tzinfo=UTC)}


async def ignore(_):
    return False


def no_such_name(*_):
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


@pytest.mark.parametrize(
    ("fault", "names", "error_type"),
    [
        ("name", "connect tcp dns", "gaierror"),
        ("port", "connect tcp", "ConnectionRefusedError"),
        ("certificate", "connect tcp tls", "SSLCertVerificationError"),
        ("login", "connect login POST tcp tls", "401"),
        ("handshake", "connect tcp tls handshake", "503"),
    ],
)
async def test_a_failed_attempt_has_its_stages_and_no_secret(
    fault, names, error_type, nursery, tmp_path, monkeypatch
):
    server = HttpsServer()
    (tmp_path / "ca.pem").write_bytes(server.use(**EXPIRED if fault == "certificate" else {}))
    server.answer = f"HTTP/1.1 {error_type} No\r\nContent-Length: {len(SECRET)}\r\n\r\n{SECRET}".encode()
    await nursery.start(server.serve)
    if fault == "name":
        monkeypatch.setattr(socket, "getaddrinfo", no_such_name)
    shard = described(CHAT + (LOGIN if fault == "login" else "")).shards[0]
    told, traced = trio.open_memory_channel[Attempted](10)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        urls = {"name": "https://chat.invalid", "port": f"https://127.0.0.1:{closed.getsockname()[1]}"}
        canary = replace(ONE, url=urls.get(fault, server.url))
        async with (
            open_driver(shard, "drill", 1.0, Sockets(SystemTls(str(tmp_path / "ca.pem")))) as driver,
            trio.open_nursery() as running,
        ):
            Client(
                canary, driver, ignore, ignore, Random(1), 60.0, attempts=Attempts("e", 0.0, told.send_nowait)
            ).start(running)
            attempt = await traced.receive()
            running.cancel_scope.cancel()
    spans, cause = attempt_spans(attempt, Author("drill")), failing_stage(attempt)
    assert [span.name for span in spans] == names.split()
    assert spans[0].attributes["error.type"] == cause.error_type == error_type
    assert not [span for span in spans if SECRET in span.to_json()]
    if error_type.isdigit():
        assert (
            f"traceparent: 00-{trace_id(attempt.id)}-{cause.span_id}-01\r\ntracestate: canary=true"
            in server.asked[0]
        )


async def test_an_hour_of_failures_has_at_most_ten_traces_in_any_minute(autojump_clock):
    traced = list[Attempted]()
    attempts = Attempts("e", 1.0, traced.append)
    for second in range(0, 3600, 2):
        for operation in (Operation.SESSION, Operation.READ, Operation.CONNECT):
            attempts.begin(operation, ONE).end(f"error {second}")
        await trio.sleep(2)
    assert all(later.at - earlier.at > 60 for earlier, later in zip(traced, traced[10:], strict=False))
    assert len({one.at // 120 for one in traced if one.operation is Operation.CONNECT}) == 30


@pytest.mark.parametrize("successes", [0.0, 1.0])
async def test_an_open_session_is_sampled_and_its_later_calls_are_in_no_span(successes):
    traced = list[Attempted]()
    with Attempts("e", successes, traced.append).begin(Operation.CONNECT, ONE) as attempt:
        assert traceparent()
        attempt.end()
        with stage("GET"):
            assert not traceparent()
    assert (len(traced), attempt.stages) == (successes, [])


async def test_a_new_sort_of_failure_has_a_trace_although_a_deploy_has_just_caused_many():
    traced = list[Attempted]()
    attempts = Attempts("e", 0.0, traced.append)
    for node, name in enumerate(["tcp"] * 20 + ["login"]):
        with attempts.begin(Operation.CONNECT, ONE) as attempt, suppress(OSError), stage(name):
            raise OSError
        attempt.end("failed", f"n{node}")
    assert failing_stage(traced[-1]).name == "login"


@pytest.mark.parametrize(
    ("status", "failure", "node"),
    [
        (200, None, "n2"),
        (101, AttachError("the websocket was closed after the handshake"), "n2"),
        (500, AttachError("failed", code=http_code(500)), "n2"),
        (200, AttachError("the handshake after the login failed", code=http_code(502)), UNKNOWN),
        (200, AttachError("the next request got no answer", code=TIMEOUT), UNKNOWN),
    ],
)
async def test_an_attempt_has_the_node_of_the_answer_that_decided_it(status, failure, node):
    attempts = Attempts(places={ONE.shard: (NodeFrom("header", "X-Node"), NodeFrom("field", "build"))})
    with attempts.begin(Operation.READ, ONE) as attempt:
        record_answer(200, httpx.Headers({"X-Node": "n1"}), b'{"build": "b1"}')
        record_answer(status, httpx.Headers({"X-Node": "n2"}), b'{"build": "b2"}')
    assert attempt.node_and_build(failure) == (node, node.replace("n2", "b2"))


def test_a_failed_attempt_has_the_name_that_the_chat_gave_its_configured_node():
    client = Client(replace(ONE, node="node-3"), PlannedDriver(), ignore, ignore, Random(1), 60.0)
    assert client.name_of("node-3") == "node-3"
    client.last_node = "one-3"
    assert (client.name_of("node-3"), client.name_of(UNKNOWN)) == ("one-3", UNKNOWN)
