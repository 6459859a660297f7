"""Receives the push notifications and webhooks that chats send to the agent, at `[probes] listen`.

A chat retries a request that fails, and holds back all later ones. So every request is answered at once with
HTTP 200, even an unknown one. The drivers extract *signals* from it: the events that a probe may wait for.
A webhook can contain the messages of real users, so the rest of a request is neither kept nor logged.

A missing request counts against the chat only if the listener could be reached. So the listener keeps sending
test requests to its own public `url`.
"""

import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from random import Random

import trio

from canary.config import listen_address
from canary.drivers import DriverError
from canary.drivers.calls import Calls
from canary.drivers.network import Network
from canary.drivers.probes import HookAnswer, HookRequest, ProbeDriver, Signal
from canary.errors import UserError
from canary.events import Canary, CanaryName
from canary.fleet.bugs import BugReporter
from canary.http.server import (
    HttpResponse,
    HttpServer,
    ReceivedRequest,
    ServerLimits,
    bind_failure,
    listening_socket,
)
from canary.supervision import isolated, keep_running, supervising

PART = "listener for webhooks"

LIMITS = ServerLimits(connections=64, connections_per_address=64, kept_bytes=2**20, read_bytes=16 * 2**20)
"""All requests may come from one reverse proxy. Synapse puts up to 100 events into one.

A body is passed on as it arrives, also a compressed one. Each driver limits what it unpacks, and verifies
what it can before it parses."""

TEST_PATH = "/canary/listener"
TEST_EVERY_S = 1.0
"""The pause between two test requests. Unless they get through, a missing push or webhook does not count."""

NOT_TESTED = "the agent has not tested its listener yet"


class CannotListen(UserError):
    """Raised when the address `[probes] listen` cannot be used, for example because another agent has it."""

    exit_code = 2


class Listener:
    """The agent's HTTP server for push notifications and webhooks. Create it, and then await `run`.

    `listen` and `url` are those of `[probes]`, and `network` leads to `url`. Raises CannotListen. `close`
    frees the address if `run` is never called.
    """

    def __init__(self, listen: str, url: str, network: Network, bugs: BugReporter) -> None:
        self._address = listen_address(listen)
        try:
            self._socket = listening_socket(*self._address)
        except OSError as error:
            raise CannotListen(
                f"cannot listen for push notifications and webhooks on {listen}: {bind_failure(error)}; "
                "if another agent uses the address, give this agent another `listen` and `url` in [probes]"
            ) from error
        self.url = url
        self.alive_at = -inf
        """When the last test request that got through was sent, in monotonic seconds."""
        self.problem = NOT_TESTED
        """Why the last test request did not get through, for people. Empty if it did."""
        self.tested = trio.Event()
        """Set when the first test request has ended."""
        self._network = network
        self._report_bug = bugs.report
        self._server = HttpServer(self._answer, self._report_bug, LIMITS, part=PART)
        self._parsing_failed_at = -inf
        """When a bug last interrupted the parsing of a request."""
        self._readers: dict[object, tuple[ProbeDriver, Callable[[Signal], None]]] = {}
        self._test_answer = f'{{"listener":"{secrets.token_hex(8)}"}}'.encode()
        """It is random, to distinguish this listener from that of another agent."""

    @property
    def interrupted_at(self) -> float:
        """When a request may last have been lost through the agent's own fault, in monotonic seconds.

        A push notification or webhook that was awaited at that time must not count as missing.
        """
        return max(self._parsing_failed_at, self._server.interrupted_at)

    async def run(self) -> None:
        """Answer requests and send test requests to `url`, until cancelled. It may then be called again."""
        if self._socket.fileno() < 0:
            self._socket = listening_socket(*self._address)
        with supervising(self._report_bug, Random()):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._server.run, self._socket)
                nursery.start_soon(keep_running, PART, self._keep_testing)

    async def _keep_testing(self) -> None:
        try:
            while True:
                sent_at = trio.current_time()
                self.problem = await self._test()
                if not self.problem:
                    self.alive_at = sent_at
                self.tested.set()
                await trio.sleep(TEST_EVERY_S)
        finally:
            self.problem = "the agent's test of its listener was interrupted"

    def close(self) -> None:
        self._socket.close()

    @contextmanager
    def reading(self, driver: ProbeDriver, take: Callable[[Signal], None]) -> Iterator[None]:
        """During the block, let `driver.read_hook` parse each request, and pass its signals to `take`.

        Each shard registers its driver here, and requests are not routed by shard. So `take` must tolerate
        the signals of other shards with the same protocol, and duplicates if the chat retries a request.
        """
        key = object()
        self._readers[key] = (driver, take)
        try:
            yield
        finally:
            del self._readers[key]

    async def _answer(self, request: ReceivedRequest) -> HttpResponse:
        if request.path.endswith(TEST_PATH):  # a reverse proxy may pass on the path of `url`
            return HttpResponse(200, "application/json", self._test_answer)
        hook = HookRequest(request.method, request.path, request.headers, request.body, trio.current_time())
        answers = []
        for driver, take in list(self._readers.values()):
            with isolated(PART) as parsing:  # after a bug, the other drivers and the answer still follow
                answer = driver.read_hook(hook)
                if answer is not None:
                    answers.append(answer)
                    for signal in answer.signals:
                        take(signal)
            if parsing.failed:
                self._parsing_failed_at = hook.at
        first_answer = answers[0] if answers else HookAnswer(())
        return HttpResponse(200, "application/json", first_answer.body)

    async def _test(self) -> str:
        """Send a test request to `url` over a new connection. Return the problem, or "" if it got here."""
        # `Calls` takes the address from a canary, so a placeholder carries `url`.
        caller = Canary(CanaryName("listener"), "", "", self.url, sends=False)
        calls = Calls(self._network, "HTTP")
        try:
            response = await calls.attach(caller, calls.request(caller, "POST", TEST_PATH))
            if response.content == self._test_answer:
                return ""
            problem = f"another server answers, with HTTP {response.status_code}"
        except DriverError as error:
            problem = str(error)
        finally:
            await calls.aclose()
        return f"`url` in [probes], {self.url}, does not lead to this agent's listener: {problem}"
