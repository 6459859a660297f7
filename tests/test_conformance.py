"""Tests of the driver checks: a correct driver passes all of them, and a driver with one bug fails the check
for it.

The drivers with bugs are the real driver of Stream Chat with one change. They run against a chat in memory,
in virtual time.
"""

from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from urllib.parse import urlsplit

import httpx
import pytest
import trio
import trio.lowlevel
from msgspec import structs

from canary import wire
from canary.capabilities import Limits
from canary.conformance import CHECKS, PROBE_CHECKS, Rig, Standing, duty_of, name_of, run_check
from canary.conformance.interceptor import InterceptingNetwork, url_without_tls
from canary.conformance.malformed import MALFORMATIONS
from canary.conformance.rig import CheckFailed, RateLimiter
from canary.drivers import (
    AttachError,
    Found,
    OwnFault,
    Part,
    SendRefused,
    SendUnanswered,
    SessionEnded,
    Unauthorized,
    calls,
)
from canary.drivers.network import Sockets
from canary.drivers.probes import Notice, React
from canary.drivers.stream import CAPABILITIES, StreamDriver, open_driver
from canary.drivers.stream import client as stream_client
from canary.drivers.stream import session as stream_session
from canary.events import Heartbeat, Shape
from canary.testing.memory import BORN_WALL, MemoryNetwork
from tests.drivers.conftest import SHARD as UNNAMED
from tests.drivers.https_server import tls_pair
from tests.support.fast_chat import TEXT, frame
from tests.support.proving import canary, cluster_running, invoke

NET = 110
SHARD = replace(UNNAMED, entries=tuple(replace(entry, node=entry.name) for entry in UNNAMED.entries))
LOOPBACK = Sockets()


def check_named(name):
    return next(check for check in (*CHECKS, *PROBE_CHECKS) if name_of(check) == name)


class MemoryAndLoopback(MemoryNetwork):
    """A chat in memory, beside the real servers that some checks start at 127.0.0.1."""

    async def dial(self, host, port):
        return await (trio.open_tcp_stream if host == "127.0.0.1" else super().dial)(host, port)

    def transport(self):
        return EitherTransport(super().transport(), LOOPBACK.transport())


class EitherTransport(httpx.AsyncBaseTransport):
    def __init__(self, memory, sockets):
        self.memory, self.sockets = memory, sockets

    async def handle_async_request(self, request):
        there = self.sockets if request.url.host == "127.0.0.1" else self.memory
        return await there.handle_async_request(request)

    async def aclose(self):
        await self.sockets.aclose()


@pytest.fixture
async def network(nursery):
    return MemoryAndLoopback([SHARD], seed=1, nursery=nursery)


@pytest.mark.parametrize("name", [name_of(check) for check in CHECKS])
async def test_a_correct_driver_passes_the_check(name, network, autojump_clock):
    result = await run_check(check_named(name), Rig(SHARD, open_driver, network))
    assert result.standing is Standing.PASSED, result.seen


@pytest.mark.parametrize("name", [name_of(check) for check in CHECKS if "strange" in name_of(check)])
async def test_each_kind_of_invalid_data_is_tried_with_a_client_of_its_own(name, network, autojump_clock):
    """They are tried at the same time, and a chat limits how often one client may send."""
    clients = []

    class NeverOpened(Rig):
        @asynccontextmanager
        async def tampered(self, canary):
            clients.append(canary.name)
            raise CheckFailed("only the client matters here")
            yield

    await run_check(check_named(name), NeverOpened(SHARD, open_driver, network))
    assert len(set(clients)) == len(clients) == len(MALFORMATIONS)


@pytest.mark.parametrize("check", [*CHECKS, *PROBE_CHECKS], ids=name_of)
def test_the_duty_of_a_check_comes_from_its_docstring(check):
    summary = check.__doc__.partition("\n")[0]
    duty = summary.removeprefix("Check that ")
    assert duty != summary
    assert duty_of(check).startswith(duty[0].upper() + duty[1:])


async def test_data_from_an_https_server_is_changed_too(nursery):
    server, client = tls_pair("localhost")

    async def answer(stream):
        await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello")

    serve = partial(trio.serve_ssl_over_tcp, answer, 0, server, host="127.0.0.1")
    (listener,) = await nursery.start(serve)
    url = f"https://localhost:{listener.transport_listener.socket.getsockname()[1]}"
    network = InterceptingNetwork(Sockets(client), [url])
    network.spoil = lambda words: words.replace(b"hello", b"adieu")
    async with httpx.AsyncClient(transport=network.transport()) as http:
        assert (await http.get(url_without_tls(url))).text == "adieu"
    async with await network.dial("localhost", urlsplit(url).port) as stream:
        await stream.send_all(b"good day")
        assert (await stream.receive_some()).endswith(b"adieu")
    nursery.cancel_scope.cancel()


async def test_a_websocket_is_changed_message_by_message_however_it_arrives(nursery):
    near, far = trio.testing.memory_stream_pair()

    class Network:
        async def dial(self, host, port):
            return near

    async def read():
        async for part in stream:
            received.append(part)

    received, network = [], InterceptingNetwork(Network(), [])
    network.spoil = bytes.upper
    stream = await network.dial("chat.example", 80)
    nursery.start_soon(read)
    head = b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\n\r\n"
    pong, whole = frame(b"x", 10), head + frame(b"hello", TEXT) + frame(b"x", 10) + frame(b"again", TEXT)
    for part in (whole[:20], whole[20 : len(head) - 2], whole[len(head) - 2 : -9], whole[-9:]):
        await far.send_all(part)
        await trio.testing.wait_all_tasks_blocked()
    assert b"".join(received) == head + frame(b"HELLO", TEXT) + pong + frame(b"AGAIN", TEXT)
    nursery.cancel_scope.cancel()


async def test_without_a_fault_data_passes_unchanged_and_at_once(network, autojump_clock):
    near, far = trio.testing.memory_stream_pair()

    async def dial(host, port):
        return near

    network.dial = dial
    stream, began_at = await InterceptingNetwork(network, []).dial("chat.example", 80), trio.current_time()
    for sender, receiver in ((stream, far), (far, stream)):
        await sender.send_all(b"hello")
        assert await receiver.receive_some() == b"hello"
    assert trio.current_time() == began_at


async def test_the_checks_respect_the_rate_limits_that_the_driver_states(autojump_clock):
    pace, began_at, sent_at = RateLimiter(Limits(2, 3, "")), trio.current_time(), []
    for sender in (*["one"] * 4, "two"):
        await pace.wait(sender)
        sent_at.append(trio.current_time() - began_at)
    assert sent_at == [0.0, 0.5, 1.0, 60.0, 60.5]


@pytest.mark.parametrize(
    ("names", "changed", "reason"),
    [
        (
            ("stored", "replayed", "away", "strange-answers-to-a-look"),
            {"driver": replace(CAPABILITIES, oracles=())},
            "`Capabilities.oracles`",
        ),
        (("identity",), {"entries": UNNAMED.entries}, "no node has a name"),
        (("wrong-secret",), {"token_command": ("true",)}, "the agent has no secret"),
    ],
)
async def test_what_a_shard_cannot_show_neither_passes_nor_fails(
    names, changed, reason, network, autojump_clock
):
    rig = Rig(replace(SHARD, **changed), open_driver, network)
    for name in names:
        result = await run_check(check_named(name), rig)
        assert (result.standing, reason in result.seen) == (Standing.UNSHOWN, True)


async def test_a_check_that_does_not_end_fails_after_four_minutes(network, autojump_clock):
    async def never_ends(rig):
        await trio.sleep_forever()

    result = await run_check(never_ends, Rig(SHARD, open_driver, network))
    assert (result.check, result.standing, result.took_s) == ("never-ends", Standing.FAILED, 240.0)
    assert result.seen == "timeout: the check did not end within 240 s"


async def test_a_fault_of_this_machine_ends_the_checks_and_is_no_failure_of_the_driver(
    network, autojump_clock
):
    async def check(rig):
        raise ExceptionGroup("", [OwnFault("no route", Part.ROUTE)])

    with pytest.raises(OwnFault, match="no route"):
        await run_check(check, Rig(SHARD, open_driver, network))


# --- drivers with one bug -----------------------------------------------------------------------------------


class CorrectDriver:
    """Passes every call to the real driver. Subclasses change one method to add a bug."""

    def __init__(self, driver: StreamDriver) -> None:
        self.driver = driver
        self.calls = 0

    async def prepare(self, canaries):
        await self.driver.prepare(canaries)

    @asynccontextmanager
    async def attach(self, canary):
        async with self.driver.attach(canary) as session:
            yield self.session(session)

    def session(self, session):
        return session

    async def send(self, canary, heartbeat):
        self.calls += 1
        return await self.driver.send(canary, heartbeat)

    async def stored(self, asker, heartbeats):
        return await self.driver.stored(asker, heartbeats)

    async def replayed(self, asker, heartbeats, since_wall):
        return await self.driver.replayed(asker, heartbeats, since_wall)


class ChangedSession:
    """The real session with other receipts or attributes.

    `change` returns the list of receipts to yield instead of each real one. `attributes` replace node, build
    or connection.
    """

    def __init__(self, session, change=lambda receipt: [receipt], **attributes) -> None:
        self.session = session
        self.change = change
        for name in ("node", "build", "connection"):
            setattr(self, name, attributes.get(name, getattr(session, name)))

    @property
    def alive_at(self):
        return self.session.alive_at

    async def receipts(self):
        async for receipt in self.session.receipts():
            for changed in self.change(receipt):
                yield changed


def with_sessions(change=lambda receipt: [receipt], **attributes) -> type[CorrectDriver]:
    """Return a driver whose sessions are changed. The arguments are those of `ChangedSession`."""

    class ChangesItsSessions(CorrectDriver):
        def session(self, session):
            return ChangedSession(session, change, **attributes)

    return ChangesItsSessions


def with_receipts(**fields) -> type[CorrectDriver]:
    return with_sessions(lambda receipt: [replace(receipt, **fields)])


def with_accepted(**fields) -> type[CorrectDriver]:
    class ChangesItsAnswers(CorrectDriver):
        async def send(self, canary, heartbeat):
            return replace(await super().send(canary, heartbeat), **fields)

    return ChangesItsAnswers


def with_send_error(wrong: type[Exception], instead_of: type[Exception]) -> type[CorrectDriver]:
    class RaisesAnotherError(CorrectDriver):
        async def send(self, canary, heartbeat):
            try:
                return await super().send(canary, heartbeat)
            except instead_of as error:
                raise wrong(str(error)) from error

    return RaisesAnotherError


def unless_unread_for_a_second(receipt):
    return [receipt] if trio.current_time() < receipt.at + 1 else []


class SecondPrepareFails(CorrectDriver):
    async def prepare(self, canaries):
        await super().prepare(canaries)
        self.calls += 1
        if self.calls > 1:
            raise AttachError("users exist already")


class AttachesBeforeTheSubscriptionIsConfirmed(StreamDriver):
    """Subscribes in the background, after `attach` has returned."""

    background: trio.Nursery

    def __init__(self, *arguments):
        super().__init__(*arguments)
        attach = self._api.attach

        async def attach_later(canary, call):
            if "connection_id" in call.query:
                self.background.start_soon(attach, canary, call)
            else:
                await attach(canary, call)

        self._api.attach = attach_later


class ReportsAnOldSignOfLife(CorrectDriver):
    def session(self, session):
        class Old(ChangedSession):
            alive_at = session.alive_at - 60

        return Old(session)


class DoesNotReturnFromAttach(CorrectDriver):
    @asynccontextmanager
    async def attach(self, canary):
        await trio.sleep_forever()
        yield


class DoesNotReturnFromSend(CorrectDriver):
    async def send(self, canary, heartbeat):
        await trio.sleep_forever()


class DoesNotCloseItsSessions(CorrectDriver):
    @asynccontextmanager
    async def attach(self, canary):
        async with super().attach(canary) as session:
            yield session
            await trio.sleep_forever()


class ReturnsFromReceipts(CorrectDriver):
    def session(self, session):
        class Short(ChangedSession):
            async def receipts(self):
                yield await anext(self.session.receipts())

        return Short(session)


class ShowsTheSecret(CorrectDriver):
    async def prepare(self, canaries):
        raise AttachError(f"wrong: {SHARD.secret.reveal()}")


class EndsTheSessionsOfNonMembers(CorrectDriver):
    @asynccontextmanager
    async def attach(self, canary):
        async with super().attach(canary) as session:
            yield session if canary.member else EndingSession(session)


class SubscribesNonMembers(CorrectDriver):
    def attach(self, canary):
        return super().attach(structs.replace(canary, member=True))


class NamesTheLoadBalancerOfLookups(CorrectDriver):
    async def replayed(self, asker, heartbeats, since_wall):
        return replace(await super().replayed(asker, heartbeats, since_wall), node="load-balancer")


class FindsEverything(CorrectDriver):
    async def stored(self, asker, heartbeats):
        return Found(frozenset(heartbeat.id for heartbeat in heartbeats), asker.node)

    async def replayed(self, asker, heartbeats, since_wall):
        return await self.stored(asker, heartbeats)


class FindsNothing(CorrectDriver):
    async def replayed(self, asker, heartbeats, since_wall):
        return Found(frozenset(), asker.node)


class ReturnsAcceptedForARefusal(CorrectDriver):
    async def send(self, canary, heartbeat):
        with suppress(SendRefused):
            self.accepted = await super().send(canary, heartbeat)
        return self.accepted


class OnlyTheFirstSessionReceives(CorrectDriver):
    def session(self, session):
        self.calls += 1
        return session if self.calls == 1 else ChangedSession(session, lambda _: [])


class RefusesTheTenthHeartbeat(CorrectDriver):
    async def send(self, canary, heartbeat):
        if self.calls == 9:
            raise SendRefused("too fast")
        return await super().send(canary, heartbeat)


class RepeatsAnUnansweredSend(CorrectDriver):
    async def send(self, canary, heartbeat):
        try:
            return await super().send(canary, heartbeat)
        except SendUnanswered:
            return await super().send(canary, heartbeat)


class KeepsASilentSessionOpen(CorrectDriver):
    def session(self, session):
        return NeverEndingSession(session)


class NeverEndingSession(ChangedSession):
    async def receipts(self):
        try:
            async for receipt in self.session.receipts():
                yield receipt
        except SessionEnded:
            await trio.sleep_forever()


class EndingSession(ChangedSession):
    async def receipts(self):
        await trio.sleep(0.5)
        raise SessionEnded("not a member")
        yield


class RaisesAttachErrorForEveryFailure(CorrectDriver):
    @asynccontextmanager
    async def attach(self, canary):
        try:
            async with super().attach(canary) as session:
                yield session
        except AttachError as error:
            raise AttachError(str(error)) from error


class LeavesATaskBehind(StreamDriver):
    background: trio.Nursery

    @asynccontextmanager
    async def attach(self, canary):
        self.background.start_soon(trio.sleep_forever)
        async with super().attach(canary) as session:
            yield session


class LeavesAConnectionOpen(StreamDriver):
    @asynccontextmanager
    async def attach(self, canary):
        await self._network.dial("127.1.0.1", 8800)
        async with super().attach(canary) as session:
            yield session


class RaisesAttachErrorForAWrongSecret(CorrectDriver):
    async def prepare(self, canaries):
        try:
            await super().prepare(canaries)
        except Unauthorized as error:
            raise AttachError("HTTP 401") from error


class ConfirmsEverything(CorrectDriver):
    async def has_all(self, asker, heartbeats):
        return asker.node


class ConfirmsInTheNameOfTheLoadBalancer(CorrectDriver):
    async def has_all(self, asker, heartbeats):
        return "load-balancer" if len((await self.stored(asker, heartbeats)).ids) == len(heartbeats) else None


class SearchesOnePage(CorrectDriver):
    async def recent(self, asker, since_wall):
        return (await self.driver.recent(asker, since_wall))[:4]


class PassesNothing(CorrectDriver):
    """Its `receipts` is correct, but the fleet does not call that."""

    def session(self, session):
        class Direct(ChangedSession):
            async def pass_receipts(self, take):
                await session.pass_receipts(lambda _: None)

        return Direct(session)


class CannotStopPassing(CorrectDriver):
    def session(self, session):
        session.stop_receipts = lambda: None
        return session


class StopsPassingByItself(CorrectDriver):
    def session(self, session):
        async def nothing(_): ...

        session.pass_receipts = nothing
        return session


class MisreadsTheAnswer(CorrectDriver):
    async def send(self, canary, heartbeat):
        return httpx.Response(200, text="no JSON").json()


class TakesProbesForHeartbeats(CorrectDriver):
    """Sends the message of a probe as a heartbeat."""

    read_hook = sweep = NotImplemented

    async def prepare_probes(self, users, channels):
        pass

    def attach_probe(self, user, channels):
        return self.driver.attach(user)

    async def perform(self, user, action):
        name = wire.heartbeat_id("probe", user.name, 1)
        await self.driver.send(
            user, Heartbeat(name, user.name, user.shard, 1, 0.0, 0.0, Shape(action.channel))
        )


BUGS = [
    ("probe-interface", CorrectDriver, "lacks prepare_probes, attach_probe, perform, read_hook, sweep"),
    ("probes-are-no-heartbeats", TakesProbesForHeartbeats, "took a probe's message for the heartbeat"),
    ("replayed", ConfirmsEverything, "which was never sent"),
    ("strange-answers-to-a-look", ConfirmsEverything, "`has_all` confirms a heartbeat that was never sent"),
    ("replayed", ConfirmsInTheNameOfTheLoadBalancer, "`has_all` returns load-balancer"),
    ("stored", SearchesOnePage, "`recent` does not return 2 of 6"),
    ("delivery", PassesNothing, "not received"),
    ("two-sessions", CannotStopPassing, "`pass_receipts` still runs 5 s after `stop_receipts`"),
    ("delivery", StopsPassingByItself, "`pass_receipts` returned without `stop_receipts`"),
    (
        "delivery",
        MisreadsTheAnswer,
        f"called from {__file__}:{MisreadsTheAnswer.send.__code__.co_firstlineno + 1})",
    ),
    ("prepare", SecondPrepareFails, "users exist already"),
    ("attach", with_sessions(connection="1"), "connection ids are not unique: 3 sessions have 1"),
    ("attach", with_sessions(build=""), "`build` is ''"),
    ("attach", ReportsAnOldSignOfLife, "`alive_at` is not between the start of `attach` and now"),
    ("attach", DoesNotReturnFromAttach, "timeout: `attach` did not return within 30 s"),
    ("reconnect", DoesNotReturnFromSend, "timeout: neither a result nor an error within 15 s"),
    ("reconnect", DoesNotCloseItsSessions, "timeout: the session did not close within 10 s"),
    ("two-sessions", ReturnsFromReceipts, "`receipts` ended without SessionEnded"),
    ("prepare", ShowsTheSecret, "the text of an error contains the secret"),
    ("attached-means-watching", AttachesBeforeTheSubscriptionIsConfirmed, "1 of 1 not received"),
    ("delivery", with_sessions(lambda receipt: [receipt, receipt]), "2 times"),
    ("dates", with_receipts(at=BORN_WALL), "`Receipt.at` is"),
    ("dates", with_accepted(at=BORN_WALL), "`Accepted.at` is"),
    ("delivery", with_receipts(intact=False), "is not `intact`, but it was not changed"),
    ("unread-session", with_sessions(unless_unread_for_a_second), "of 25 not received"),
    ("outsiders", SubscribesNonMembers, "received 5 heartbeats"),
    ("outsiders", EndsTheSessionsOfNonMembers, "not a member"),
    ("identity", with_accepted(node="load-balancer"), "`Accepted.node` is load-balancer"),
    ("identity", with_sessions(node="load-balancer"), "`Session.node` is load-balancer"),
    ("identity", NamesTheLoadBalancerOfLookups, "`Found.node, replayed` is load-balancer"),
    ("stored", FindsEverything, "6 heartbeats that were never sent"),
    ("replayed", FindsEverything, "6 heartbeats that were never sent"),
    ("away", FindsNothing, "does not find 5 of 5"),
    ("repeat", ReturnsAcceptedForARefusal, "`Capabilities.repeat` is refused, but the call succeeded"),
    ("reconnect", OnlyTheFirstSessionReceives, "not received"),
    ("two-sessions", with_sessions(connection="1"), "both sessions have the connection id 1"),
    ("two-sessions", OnlyTheFirstSessionReceives, "not received"),
    ("limits", RefusesTheTenthHeartbeat, "SendRefused: too fast"),
    ("sent-once", RepeatsAnUnansweredSend, "so it was sent again"),
    ("unanswered", with_send_error(SendRefused, instead_of=SendUnanswered), "SendRefused: no answer"),
    ("silent-session", KeepsASilentSessionOpen, "the session is still open"),
    ("cancelled", LeavesAConnectionOpen, "still open"),
    ("cancelled", LeavesATaskBehind, "tasks still run"),
    ("nobody-there", RaisesAttachErrorForEveryFailure, "expected Unreachable, but AttachError"),
    ("other-protocol", RaisesAttachErrorForEveryFailure, "expected WrongProtocol, but AttachError"),
    ("mute-server", DoesNotReturnFromSend, "send: timeout: neither a result nor an error within 15 s"),
    (
        "nobody-there",
        with_send_error(SendUnanswered, instead_of=SendRefused),
        "expected SendRefused, but SendUnanswered",
    ),
    ("wrong-secret", RaisesAttachErrorForAWrongSecret, "AttachError: HTTP 401"),
    ("altered", with_receipts(intact=True), "but `intact` is True"),
    ("strange-answers-to-a-send", with_send_error(SendRefused, instead_of=SendUnanswered), "SendRefused"),
]


@pytest.mark.parametrize(
    ("name", "bug", "seen"), BUGS, ids=[f"{name}: {bug.__name__}" for name, bug, _ in BUGS]
)
async def test_a_driver_with_a_bug_fails_the_check_for_it(name, bug, seen, network, nursery, autojump_clock):
    @asynccontextmanager
    async def open_buggy(shard, fleet, period_s, network):
        if issubclass(bug, StreamDriver):
            driver = bug(shard, fleet, period_s, network)
            driver.background = nursery
            yield driver
            await driver.aclose()
        else:
            async with open_driver(shard, fleet, period_s, network) as driver:
                yield bug(driver)

    result = await run_check(check_named(name), Rig(SHARD, open_buggy, network))
    assert result.standing is Standing.FAILED
    assert seen in result.seen


async def test_a_driver_that_declares_a_function_without_its_action_and_matcher_fails_the_check(network):
    driver = replace(
        CAPABILITIES, actions=CAPABILITIES.actions - {React}, notices=CAPABILITIES.notices - {Notice.TYPING}
    )
    rig = Rig(replace(SHARD, driver=driver), open_driver, network)
    result = await run_check(check_named("probe-interface"), rig)
    assert result.standing is Standing.FAILED
    assert result.seen.startswith(
        "`reaction` needs the action `React`; `typing` needs a matcher for `Notice.TYPING`"
    )


@pytest.mark.parametrize("name", [name_of(check) for check in CHECKS if "strange" in name_of(check)])
async def test_a_driver_that_cannot_decode_invalid_data_fails_the_check(
    name, network, monkeypatch, autojump_clock
):
    for module in (stream_session, stream_client, calls):
        monkeypatch.setattr(module, "JUNK", ())  # the bug is inside the decoding, which no subclass reaches
    result = await run_check(check_named(name), Rig(SHARD, open_driver, network))
    assert result.standing is Standing.FAILED
    assert "unexpected exception DecodeError" in result.seen


# --- the command --------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_stream_chat_driver_passes_every_check_on_a_real_cluster(tmp_path):
    report = tmp_path / "driver.xml"
    with cluster_running(tmp_path / "cluster", NET, "--regions", "us-east", "--nodes", 3) as cluster:
        words = ("driver-check", "--config", cluster.config(), "--junit", report, "--json")
        done = canary(*words, within_s=240, secret=cluster.secret)
    unpassed = {result["check"]: result["seen"] for result in done.json if result["standing"] != "passed"}
    assert unpassed.keys() == {"function-webhook"}, unpassed  # it needs the listener
    count = len(CHECKS) + len(PROBE_CHECKS) + len(CAPABILITIES.functions)
    assert (done.code, len(done.json)) == (0, count)
    assert f'tests="{count}" failures="0" errors="0" skipped="1"' in report.read_text()


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        ((), "give either the URLs of the server, or --config"),
        (
            ("http://127.0.0.1:1", "--config", "regions.toml"),
            "give either the URLs of the server, or --config",
        ),
        (("--config", "regions.toml", "--set", "api_key=x"), "cannot be combined with --config"),
        (("http://127.0.0.1:1", "--shard", "x"), "--shard needs --config"),
        (("http://127.0.0.1:1", "--set", "api_key"), "write KEY=VALUE"),
        (("http://127.0.0.1:1", "--set", "secret_file=x"), "KEY is an option of the driver"),
        (("http://127.0.0.1:1", "--secret-env", "KEY"), "--set api_key: missing"),
        (("127.0.0.1:1", "--secret-env", "KEY", "--set", "api_key=x"), "node-1: "),
        (("http://127.0.0.1:1", "--set", "api_key=x"), "--secret-env: missing secret"),
        (("http://127.0.0.1:1", "--driver", "telex"), "--driver: there is no driver `telex`"),
    ],
)
def test_an_error_in_the_command_line_names_the_option(words, complaint):
    done = invoke("driver-check", *words, KEY="x" * 40)
    assert done.code == 2
    assert complaint in done.stderr


@pytest.mark.slow
def test_an_unreachable_server_is_no_failure_of_the_driver():
    settings = ("--set", "api_key=12", "--set", "allow_people=true")
    words = ("http://127.0.0.1:1", "--secret-env", "KEY", *settings)
    done = canary("driver-check", *words, KEY="x" * 40, secret="x" * 40)
    assert (done.code, done.stdout) == (3, "")
    assert "no answer from http://127.0.0.1:1" in done.stderr
