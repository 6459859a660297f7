"""Connects to an XMPP server, registers the accounts of canaries, and logs in to them."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from urllib.parse import urlsplit
from xml.etree.ElementTree import Element

from canary.config import Shard
from canary.drivers import AttachError, Unauthorized, WrongProtocol
from canary.drivers.logins import LoginPolicy, TooManyLogins
from canary.drivers.network import Network, Sockets
from canary.drivers.web.handshake import open_shard_websocket
from canary.drivers.websocket import logging_in
from canary.drivers.xmpp.tcp import SCHEMES, TcpConnection, open_tcp
from canary.drivers.xmpp.xmlstream import LoginFailure, NoAccount, StanzaError, XmlConnection, XmppLogin
from canary.events import CanaryName

CHAT = "XMPP"
REGISTRATION = "{http://jabber.org/features/iq-register}register"

REFUSED_PASSWORD = ("account-disabled", "credentials-expired", "not-authorized")
"""The conditions with which a server refuses an account (RFC 6120, sections 4.9.3 and 6.5)."""
TOO_MANY_LOGINS = "policy-violation"
"""The stream error with which ejabberd answers an address that it has banned."""
WAIT_S = 60.0
"""The pause after such an answer. XMPP has no field for the time."""


class XmppAccounts:
    """The accounts of one shard. All have the shard's secret as their password."""

    def __init__(self, shard: Shard, network: Network) -> None:
        self._shard = shard
        self._network = network
        self._domain = shard.options["domain"]
        self._policy = LoginPolicy(shard)
        self._existing: set[CanaryName] = set()
        """The accounts that `create_if_missing` has logged in to, and that the server has not refused
        since.
        """

    @asynccontextmanager
    async def connected(self, url: str) -> AsyncIterator[XmlConnection]:
        """Open a connection for the length of an `async with` block, over TCP or a websocket as `url` says.

        Raises AttachError, LoginHeld and OwnFault.
        """
        async with AsyncExitStack() as stack:
            with self._policy.limited("session", url):
                connection = await stack.enter_async_context(self._open(url))
            yield connection

    def _open(self, url: str) -> AbstractAsyncContextManager[XmlConnection]:
        if urlsplit(url).scheme in SCHEMES:
            return open_tcp(self._network, url, self._domain)

        def refusal(status: int, _: bytes) -> AttachError:
            if status >= 500 or status == 429:
                return AttachError(f"{url} refused the test client: HTTP {status}")
            return WrongProtocol(
                f"{url} opens no websocket for XMPP: HTTP {status}; most servers do at /ws, "
                "prosody at /xmpp-websocket"
            )

        return open_shard_websocket(self._shard, self._network, url, "", CHAT, refusal, subprotocols=["xmpp"])

    async def log_in(self, connection: XmlConnection, url: str, name: CanaryName) -> XmppLogin:
        """Prove the password of an account, and return the login, ready for `bind` or `resume`.

        Raises AttachError and LoginHeld.
        """
        login = self._new_login(connection, url)
        async with self._presenting_password(url, name):
            try:
                await login.authenticate(await login.open(), name, self._shard.secret.reveal())
            except NoAccount:
                self._existing.discard(name)
                raise self._no_account_error(url, name) from None
        await login.open()
        return login

    async def create_if_missing(self, url: str, name: CanaryName) -> None:
        """Register the account unless it exists.

        Raises AttachError, LoginHeld, and OwnFault if this machine could not connect.
        """
        # A preparation that a limit has interrupted continues with the next account.
        if name in self._existing:
            return
        async with self.connected(url) as connection:
            with logging_in(url):
                login = self._new_login(connection, url)
                await self._log_in_or_register(login, url, name)
                await login.close()
        self._existing.add(name)

    async def _log_in_or_register(self, login: XmppLogin, url: str, name: CanaryName) -> None:
        async with self._presenting_password(url, name):
            features = await login.open()
            try:
                await login.authenticate(features, name, self._shard.secret.reveal())
            except NoAccount:
                if features.find(REGISTRATION) is None:
                    raise self._no_account_error(url, name) from None
                await self._register(login, features, url, name)

    @asynccontextmanager
    async def _presenting_password(self, url: str, name: CanaryName) -> AsyncIterator[None]:
        """Apply the login policy to a block, and translate XMPP's conditions for it."""
        try:
            async with self._policy.password(name, url):
                with self._translating_refusals(name):
                    yield
        except LoginFailure as failure:
            # This is outside the policy, because no password was sent. An ejabberd that is starting gives the
            # same answer.
            if failure.condition == "host-unknown" and not self._existing:
                raise Unauthorized(
                    f"{url} does not serve {self._domain}", "check `domain`", code=failure.code
                ) from None
            raise

    @contextmanager
    def _translating_refusals(self, name: CanaryName) -> Iterator[None]:
        try:
            yield
        except LoginFailure as failure:
            if failure.condition in REFUSED_PASSWORD:
                remedy = f"check the account {name}@{self._domain} on the server"
                raise Unauthorized(str(failure), remedy) from None
            if failure.condition == TOO_MANY_LOGINS:
                raise TooManyLogins(str(failure), WAIT_S) from None
            raise

    def _new_login(self, connection: XmlConnection, url: str) -> XmppLogin:
        # Only `Sockets` sends anything to other machines as `url` says. `canary driver-check` makes TLS
        # connections itself, and gives the driver an address without TLS.
        is_secure = isinstance(connection, TcpConnection) and connection.is_secure
        is_secret = is_secure or not isinstance(self._network, Sockets)
        return XmppLogin(connection, url, self._domain, is_secret or None)

    async def _register(self, login: XmppLogin, features: Element, url: str, name: CanaryName) -> None:
        """Create the account `name` and log in to it."""
        is_new = True
        try:
            await login.register(name, self._shard.secret.reveal())
        except StanzaError as problem:
            if problem.condition != "conflict":
                raise self._no_account_error(url, name, f", and refuses to create it ({problem})") from None
            if self._policy.was_refused(name):
                raise self._other_password_error(url, name) from None
            is_new = False  # another agent may have created it since the first login
        # ejabberd counts failed logins for each address, and bans it after 20 (mod_fail2ban). A login that
        # succeeds sets the count to zero.
        try:
            await login.authenticate(features, name, self._shard.secret.reveal())
        except NoAccount:
            if is_new:
                raise AttachError(f"{url} created {name}@{self._domain}, but refuses its login") from None
            raise self._other_password_error(url, name) from None

    def _other_password_error(self, url: str, name: CanaryName) -> Unauthorized:
        return Unauthorized(
            f"{url} has an account {name}@{self._domain} with another password",
            f"check `secret_env` or `secret_file` of shard `{self._shard.name}`",
        )

    def _no_account_error(self, url: str, name: CanaryName, more: str = "") -> Unauthorized:
        return Unauthorized(
            f"{url} has no account {name}@{self._domain} with this password{more}",
            "create one for every test client that `canary config --json` lists, "
            f"with the secret of shard `{self._shard.name}` as password, "
            f"such as `ejabberdctl register {name} {self._domain} PASSWORD`, "
            "or allow registration (XEP-0077) from here",
        )
