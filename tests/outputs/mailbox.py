"""A small SMTP server that receives alerts.

It can refuse messages, addresses and passwords, hang, and use TLS.
"""

import asyncio
import email
import email.policy
import ssl
import threading
from collections.abc import Callable
from email.message import EmailMessage

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session

from tests.support.ports import free_port
from tests.support.proving import HANG_S

ACCEPT = "250 OK"


class Mailbox:
    """SMTP server that listens on loopback inside `with`.

    `answer(recipient, number)` returns the server's answer to the whole message,
    `answer_recipient(recipient)` that to its address, and `answer_sender(sender)` that to the sender's. With
    `password`, clients must log in. `tls` is offered as STARTTLS, or used from the start.
    """

    def __init__(
        self,
        tls: ssl.SSLContext | None = None,
        password: str = "",
        encrypted_from_start: bool = False,
        host: str = "127.0.0.1",
    ) -> None:
        self.messages: list[EmailMessage] = []
        """The accepted messages."""
        self.attempts: list[str] = []
        """The recipient of each whole message, also of those that were refused."""
        self.answer: Callable[[str, int], str] = lambda recipient, number: ACCEPT
        self.answer_recipient: Callable[[str], str] = lambda recipient: ACCEPT
        self.answer_sender: Callable[[str], str] = lambda sender: ACCEPT
        self.quits = 0
        """How many clients have ended their session as the protocol asks for."""
        self.quit_s = 0.0
        """Pause before the answer to the end of a session."""
        self.password = password
        self.logins: list[str] = []
        """The passwords of all attempts to log in."""
        self._tls = tls
        self._encrypted_from_start = encrypted_from_start
        self._host = host
        self._changed = threading.Condition()
        self._port = free_port()

    @property
    def address(self) -> str:
        return f"[{self._host}]:{self._port}" if ":" in self._host else f"{self._host}:{self._port}"

    def __enter__(self) -> Mailbox:
        if self._encrypted_from_start:
            secured = {"ssl_context": self._tls}
        else:
            secured = {"tls_context": self._tls, "require_starttls": True} if self._tls else {}
        # aiosmtpd warns of a login that is required without STARTTLS, even if the connection is encrypted
        # from the start.
        needs_starttls = "tls_context" in secured
        login = {
            "authenticator": self._log_in,
            "auth_required": needs_starttls,
            "auth_require_tls": needs_starttls,
        }
        self._controller = Controller(
            self, self._host, self._port, **secured, **(login if self.password else {})
        )
        self._controller.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._controller.stop()

    def wait(self, condition: Callable[[Mailbox], bool], within_s: float = HANG_S) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: condition(self), within_s), self.attempts

    async def handle_MAIL(
        self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        answer = self.answer_sender(address)
        if answer == ACCEPT:
            envelope.mail_from = address
        return answer

    async def handle_RCPT(
        self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        answer = self.answer_recipient(address)
        if answer == ACCEPT:
            envelope.rcpt_tos.append(address)
        return answer

    async def handle_DATA(self, server: SMTP, session: Session, envelope: Envelope) -> str:
        (recipient,) = envelope.rcpt_tos
        with self._changed:
            answer = self.answer(recipient, len(self.attempts))
            self.attempts.append(recipient)
            if answer == ACCEPT:
                self.messages.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
            self._changed.notify_all()
        return answer

    async def handle_QUIT(self, server: SMTP, session: Session, envelope: Envelope) -> str:
        self.quits += 1
        await asyncio.sleep(self.quit_s)
        return "221 Bye"

    def _log_in(
        self, server: SMTP, session: Session, envelope: Envelope, mechanism: str, data: LoginPassword
    ) -> AuthResult:
        with self._changed:
            self.logins.append(data.password.decode())
            self._changed.notify_all()
        return AuthResult(
            success=data.password.decode() == self.password, handled=False
        )  # the server answers
