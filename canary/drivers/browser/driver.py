"""Opens the pages of one shard, and types heartbeats into them."""

import logging
import os
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from hashlib import blake2b
from uuid import uuid4

import httpx
import trio
from msgspec import structs

from canary.config import Shard
from canary.drivers import (
    Accepted,
    AttachError,
    ClientFault,
    DriverError,
    Found,
    LookImpossible,
    SenderRefused,
    SendRefused,
    SendUnanswered,
    Unauthorized,
    WrongProtocol,
)
from canary.drivers.browser.deliveries import PageDeliveries, Sending
from canary.drivers.browser.description import BrowserDescription
from canary.drivers.browser.failures import Outdated, WrongStep, attach_error, failure_code
from canary.drivers.browser.history import PageLookups
from canary.drivers.browser.messages import (
    OUTDATED,
    Cause,
    Open,
    Opened,
    Propose,
    Proposed,
    Type,
    Visitor,
    WorkerFailure,
    filled,
)
from canary.drivers.browser.process import Browser, shared_browser
from canary.drivers.browser.session import PageSession
from canary.drivers.browser.starvation import LAGS, WaitStopwatch
from canary.drivers.codes import code_of
from canary.drivers.logins import LoginPolicy
from canary.drivers.net.identity import ClientIdentity, connecting_as
from canary.drivers.net.stopwatch import own_turn
from canary.drivers.net.tls import warn_once
from canary.drivers.network import Network, Sockets
from canary.drivers.node_names import named_build, named_node
from canary.drivers.tags import encode_text
from canary.events import Canary, Heartbeat
from canary.wire import Recognised

EXAMINE_S = 3.0
"""How long the end of a spot check waits for a screenshot."""

LIMIT_PAUSE_S = 10.0
"""A canary whose page gets HTTP 429 sends nothing for this long."""

PRIVATE = (
    "the test messages appear only on their sender's page. This may be a private conversation, as with an "
    "assistant, which canary cannot watch: it needs a room in which users see each other's messages"
)


class BrowserDriver:
    """Implements `canary.drivers.Driver`."""

    def __init__(self, shard: Shard, fleet: str, period_s: float, network: Network, browser: Browser) -> None:
        self._shard, self._fleet, self._period_s = shard, fleet, period_s
        self._network, self._browser = network, browser
        self._description: BrowserDescription = shard.driver.description
        self._deliveries = PageDeliveries(fleet, network.wall, browser.waits)
        self._history = PageLookups(self._open_page)
        self._logins = LoginPolicy(shard, self._description.script)
        self._account_turns = defaultdict[str, trio.Lock](trio.Lock)
        self._prepared: dict[Canary, PageSession | DriverError] = {}
        """The result of each canary's first page, until `attach` takes it."""
        self._takes_screenshots = logging.getLogger("canary.frames").isEnabledFor(logging.INFO)
        """True in `canary check` and `canary init`, which ask for detailed errors."""
        self._outdated: dict[str, Outdated] = {}
        """By canary: why its last page could not be used."""

    @property
    def seems_private(self) -> bool:
        return self._deliveries.seems_private

    def close(self) -> None:
        if self._takes_screenshots and self.seems_private:
            warn_once(f"canary: {self._shard.name}: {PRIVATE}")
        for result in self._prepared.values():
            if isinstance(result, PageSession):
                result.close()

    async def prepare(self, canaries: Sequence[Canary]) -> None:
        """Open the first pages, so that a wrong secret or step is found at the start."""

        async def open_first(canary: Canary) -> None:
            try:
                with connecting_as(ClientIdentity(source=canaries.index(canary))):
                    self._prepared[canary] = await self._open_page(canary)
            except DriverError as error:
                self._prepared[canary] = error

        if self._deliveries.sessions:
            return
        async with trio.open_nursery() as nursery:
            for canary in canaries:
                if not isinstance(self._prepared.get(canary), PageSession):
                    nursery.start_soon(open_first, canary)
        results = [self._prepared[canary] for canary in canaries]
        if not any(isinstance(result, PageSession) for result in results):
            for error in results:
                if isinstance(error, WrongStep):
                    raise Unauthorized(str(error), "correct it in the configuration")
                if isinstance(error, Unauthorized | WrongProtocol):
                    raise error
            self._logins.require_unrefused("check the secret, the user and the steps of the login")

    @asynccontextmanager
    async def attach(self, canary: Canary) -> AsyncIterator[PageSession]:
        try:
            session = self._prepared.pop(canary, None) or await self._open_page(canary)
        except Outdated as error:
            # The old page would go on, so no alert would report that new pages are no longer tested.
            self._outdated[canary.name] = error
            for old in self._deliveries.sessions_of(canary.name):
                old.end(error)
            raise
        if isinstance(session, DriverError):
            raise session
        self._outdated.pop(canary.name, None)
        self._deliveries.sessions.append(session)
        try:
            yield session
        finally:
            self._deliveries.sessions.remove(session)
            if self._takes_screenshots and (session.ending or self._deliveries.has_missed(session)):
                with trio.move_on_after(EXAMINE_S, shield=True):
                    await session.examine()
            session.close()

    async def propose(self, canary: Canary, box: str) -> Proposed:
        """Find steps that lead to `box`, or to a chat's box if that is empty. Raises DriverError."""
        script = structs.replace(self._description.script, box=box)
        with closing(PageSession(canary, self._browser, self._deliveries.observe)) as session:
            result = await session.call(Propose(session.page, self._visitor(canary), script))
        if isinstance(result, WorkerFailure):
            raise attach_error(result)
        assert isinstance(result, Proposed)
        return result

    async def _open_page(self, canary: Canary) -> PageSession:
        visitor = self._visitor(canary)
        session = PageSession(canary, self._browser, self._deliveries.observe)
        try:
            async with self._login(visitor):
                result = await session.call(Open(session.page, visitor, self._description.script))
                if isinstance(result, WorkerFailure):
                    if self._lacks_permission(result):
                        raise WrongStep(result.text)
                    may_be_lag = result.is_timeout and result.cause not in (Cause.PASSWORD, *OUTDATED)
                    if may_be_lag and session.stopwatch.is_starved():
                        raise ClientFault(LAGS)
                    raise attach_error(result)
        except BaseException:
            session.close()
            raise
        assert isinstance(result, Opened)
        session.ready_at, session.box_chars_max = trio.current_time(), result.box_chars_max
        headers = httpx.Headers(result.headers, "utf-8")
        session.node = result.node or named_node(self._shard.node_from, headers) or session.node
        session.build = result.build or named_build(self._shard.build_from, headers) or session.build
        self._history.note(session)
        return session

    def _lacks_permission(self, failure: WorkerFailure) -> bool:
        # A chat that has worked without the permission has changed for its users too.
        return failure.cause is Cause.PERMISSION and not self._deliveries.has_delivered

    @asynccontextmanager
    async def _login(self, visitor: Visitor) -> AsyncIterator[None]:
        account = visitor.values["user"]
        if visitor.values["secret"]:
            # A page takes longer than the policy waits for another login of the account.
            async with own_turn(self._account_turns[account]), self._logins.password(account, visitor.url):
                yield
        else:
            with self._logins.token(account, visitor.url):
                yield

    def _visitor(self, canary: Canary) -> Visitor:
        user = _user(self._shard, canary)
        values = {"user": user, "guest": _short(uuid4().hex), "secret": self._shard.secret.reveal()}
        screenshot = _screenshot_file(canary) if self._takes_screenshots else ""
        cookies, places = self._shard.balancer_cookies, (self._shard.node_from, self._shard.build_from)
        node_field, build_field = (place.key if place and place.kind == "field" else "" for place in places)
        proxy, differs = self._proxy_to(canary.url), self._shard.has_differing_clients
        return Visitor(
            canary.name, canary.url, values, proxy, screenshot, cookies, node_field, differs, build_field
        )

    def _proxy_to(self, url: str) -> dict[str, str] | None:
        proxy = self._network.proxy_to(url) if isinstance(self._network, Sockets) else None
        if proxy is None:
            return None
        credentials = {} if proxy.user is None else {"username": proxy.user, "password": proxy.password}
        return {"server": str(proxy), **credentials}

    async def send(self, canary: Canary, heartbeat: Heartbeat) -> Accepted:
        async with AsyncExitStack() as stack:
            try:
                sessions = self._deliveries.sessions_of(canary.name)
                session = sessions[-1] if sessions else await stack.enter_async_context(self.attach(canary))
            except AttachError as error:
                raise SendRefused(str(error)) from error
            others = [one for one in self._deliveries.sessions if one.canary.name != canary.name]
            sending = self._deliveries.begin(canary, heartbeat.id)
            stopwatch, failure, receipt = WaitStopwatch(self._browser.waits), None, None
            with trio.move_on_after(self._description.appears_within_s):
                if (failure := await self._type(session, heartbeat, sending)) is None:
                    receipt = await sending.wait_accepted(others)
            if sending.shown_elsewhere.is_set():  # also if the browser has not confirmed the typing
                receipt = sending.first_receipt
            if receipt is not None:
                for own in self._deliveries.sessions_of(canary.name)[-1:]:
                    own.add_receipt(receipt)
                return Accepted(trio.current_time(), session.node, session.build)
            # A broken page can keep the browser busy, for example by loading again at each Enter.
            if stopwatch.is_starved() and not all(one.may_be_broken for one in (session, *others)):
                raise ClientFault(LAGS)
            raise await self._why_unseen(session, failure, others)

    async def _why_unseen(
        self, sender: PageSession, of_typing: WorkerFailure | None, others: Sequence[PageSession]
    ) -> DriverError:
        """Return the error for a heartbeat that the pages `others` have not shown."""
        if sender.ending is not None:
            kind = ClientFault if isinstance(sender.ending, ClientFault) else SendUnanswered
            return kind(str(sender.ending), code=code_of(sender.ending))
        witnesses = [session for session in others if session.ending is None]
        if of_typing is None and not witnesses:
            problem = "no other test client had a page on which the message could appear"
            return ClientFault("; ".join([problem, *map(str, list(self._outdated.values())[:1])]))
        failure = of_typing or await sender.examine()
        code = failure_code(failure)
        if failure.cause in OUTDATED:
            sender.end(Outdated(failure.text, code=code))
        if failure.cause in (Cause.BROWSER, Cause.DESCRIPTION, *OUTDATED) or self._lacks_permission(failure):
            return ClientFault(failure.text, code=code)
        if of_typing is not None:
            return SendUnanswered(failure.text, code=code)
        problem = "the typed message appeared on no other user's page"
        if failure.cause is Cause.LIMIT:
            return SenderRefused(f"{problem}; {failure.text}", LIMIT_PAUSE_S, code=code)
        of_witness = await witnesses[-1].examine()
        troubles = [*failure.text.split("; "), *of_witness.text.split("; ")]
        code = code or failure_code(of_witness)
        return SendUnanswered("; ".join([problem, *dict.fromkeys(filter(None, troubles))]), code=code)

    async def _type(
        self, session: PageSession, heartbeat: Heartbeat, sending: Sending
    ) -> WorkerFailure | None:
        text_max = self._description.text_max
        chars_max = min(text_max, session.box_chars_max or text_max)
        text = encode_text(heartbeat, self._fleet, self._period_s, chars_max)
        if len(text) > chars_max:
            problem = (
                f"a test message needs {len(text)} characters, and the box or `text_max` allows {chars_max}"
            )
            raise ClientFault(f"{problem}; shorten the names of fleet, region and shard")
        async with session.keyboard:
            with self._deliveries.typing(session, sending):
                failure = await session.call(Type(session.page, text))
        return failure if isinstance(failure, WorkerFailure) else None

    async def stored(self, asker: Canary, heartbeats: Sequence[Heartbeat]) -> Found:
        return await self._history.stored(asker, heartbeats)

    async def replayed(self, asker: Canary, heartbeats: Sequence[Heartbeat], since_wall: float) -> Found:
        raise LookImpossible("a page has no replay")


class SearchingBrowserDriver(BrowserDriver):
    """The driver of a chat with a history. Implements `canary.drivers.HeartbeatSearch` too."""

    async def recent(self, asker: Canary, since_wall: float) -> Sequence[Recognised]:
        return await self._history.recent(asker)


def account_names(shard: Shard, canaries: Sequence[Canary]) -> list[str]:
    """Implement `Capabilities.account_names`. A guest and the user of a stored state have no known name."""
    description: BrowserDescription = shard.driver.description
    return [_user(shard, canary) for canary in canaries] if description.names_user else []


def _user(shard: Shard, canary: Canary) -> str:
    entries = enumerate(shard.all_entries, 1)
    numbers = (n for n, entry in entries if canary.name.endswith(f"-at-{entry.name}"))
    values = {"canary": canary.name, "short": _short(canary.name), "number": str(next(numbers, 1))}
    return filled(shard.driver.description.user, values)


def _short(name: str) -> str:
    """Return a name of 12 lower-case letters and digits, which nearly all chats accept."""
    return f"canary{blake2b(name.encode(), digest_size=3).hexdigest()}"


def _screenshot_file(canary: Canary) -> str:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return os.path.join(cache, "canary", "screenshots", f"{canary.name}.png")


@asynccontextmanager
async def open_driver(
    shard: Shard, fleet: str, period_s: float, network: Network | None = None
) -> AsyncIterator[BrowserDriver]:
    """Start the browser, unless another shard has, and yield the driver. Raises NoBrowser."""
    description: BrowserDescription = shard.driver.description
    kind = SearchingBrowserDriver if description.has_history else BrowserDriver
    async with shared_browser(
        description.executable, description.has_sandbox, description.authorities
    ) as browser:
        with closing(kind(shard, fleet, period_s, network or Sockets(shard=shard), browser)) as driver:
            yield driver
