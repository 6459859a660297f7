"""Sends email over SMTP. Each recipient gets a message of its own, so that a refused one is retried alone."""

import re
import smtplib
import socket
import ssl
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass, field, replace
from email.headerregistry import Address
from email.message import EmailMessage
from email.utils import formatdate
from functools import partial
from hashlib import blake2b
from typing import Any, BinaryIO, ClassVar, NamedTuple

import trio

from canary.backoff import backoff_s
from canary.config import Destination, Secret
from canary.config.alerts import read_credentials
from canary.config.table import Table, is_target
from canary.outputs.alerts.attempt import AttemptResult, attempt_in_thread
from canary.outputs.alerts.connecting import connect
from canary.outputs.alerts.notifications import Notification, Stage, headline_of
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import REPEAT_KEY, Receiver, Surroundings, read_repeat, secret_keys
from canary.outputs.text import one_line
from canary.outputs.web.causes import cause_text

COMMAND_S = 15.0
"""Timeout for the connection, and for each answer until the server has the whole message."""

ACCEPTANCE_S = 60.0
"""Timeout for the answer to the whole message.

It is longer because the server may have accepted the message when the client gives up, which then sends it
twice. RFC 5321 recommends ten minutes (4.5.3.2.6), but a page cannot wait for so long. A repeated message has
the same Message-ID.
"""

MAIL_S = 120.0
"""Time limit of one attempt, for a server that answers slowly enough to exceed no timeout."""

REFUSED_PAUSE_S = 600.0
"""Pause after the server refused sender or recipient for good.

Until then the operator may have corrected it.
"""

MAIL_ADDRESS = re.compile(r"[!-?A-~]+@[A-Za-z0-9.-]+")
"""An email address of ASCII characters, without a name beside it."""


LOGIN_FIRST_S, LOGIN_MAX_S = 600.0, 4 * 3600.0
"""First and longest pause before a password that the server refused is tried again."""

NAMED = re.compile(r'\s*(?:"(.*)"|([^<>@]*?))\s*<([^<>]*)>\s*')
"""A name, with or without quotes, and an address in angle brackets."""

REASON_MAX = 300
"""How many characters of the server's reason are quoted."""

ANSWERS_BYTES_MAX = 64 * 1024
"""The most that is read from a server for one message.

All its answers together usually have less than 1 kB.
"""


class _WrongPassword(AttemptResult):
    """The server refused user or password with a permanent error."""


@dataclass(frozen=True, slots=True)
class _LoginRefusal:
    password: str = field(repr=False)
    result: AttemptResult
    failures: int
    until: float


class Mail(Receiver):
    about = "Canary sends alerts by email, through an SMTP server."
    keys: ClassVar = {
        "server": "The mail server, as `host:port`.",
        "tls": "How the connection is encrypted: after STARTTLS (`starttls`, the default), "
        "from the beginning (`tls`, the "
        "default for port 465), or not at all (`none`).",
        "sender": (
            "The address from which email is sent, with or without a name: `Canary <canary@example.com>`."
        ),
        "to": "The list of addresses that get email, with or without names. Each gets a message of its own.",
        "user": "The user name for the mail server.",
        **secret_keys("password", "the password of `user`"),
        **REPEAT_KEY,
    }

    def __init__(self, destination: Destination, around: Surroundings) -> None:
        super().__init__(destination, around)
        self._logging_in = trio.Lock()
        self._accepted = ""
        """The password with which the last message was sent."""
        self._refusal: _LoginRefusal | None = None

    @staticmethod
    def read(table: Table) -> Destination:
        server = table.text("server")
        if server and not is_target(f"tcp://{server}"):
            table.problem("server", f'"{server}" is not an address; write it like "smtp.example.com:587"')
        default_tls = "tls" if server.endswith(":465") else "starttls"
        tls = table.choice("tls", ("starttls", "tls", "none"), default_tls)
        sender, to = table.text("sender"), table.texts("to", None, "a list of email addresses")
        if table.values.get("to") == []:
            table.problem("to", "is empty")
        _check_address(table, "sender", sender)
        for address in to:
            _check_address(table, "to", address)
        password, user = read_credentials(table, "password")
        if password and not user:
            table.problem("user", "missing: the password needs a user name")
        if not user.isascii():
            table.problem("user", "must be of ASCII letters and signs")
        if user and tls == "none":
            table.problem(
                "tls", "must not be none with a `user`: the password would be sent without encryption"
            )
        repeat_s = read_repeat(table)
        return Destination(
            table.key,
            "email",
            (),
            password,
            user,
            server=server,
            tls=tls,
            sender=sender,
            to=to,
            repeat_s=repeat_s,
        )

    def addresses(self) -> dict[str, Secret]:
        return {_mailbox(to).address.lower(): Secret(to) for to in self.destination.to}

    def identity(self, address: Secret) -> str:
        # The relays on two hosts reach the same mailbox, so the host is left out.
        return f"{self.destination.server} {_mailbox(address.reveal()).address.lower()}"

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        # Servers lock an account after a few wrong passwords. So a password in doubt is tried for one
        # recipient at a time, and a refused one only after a long pause. Another password is tried at once.
        password = self.destination.secret.reveal() if self.destination.secret else ""
        if password == self._accepted:
            return await self._send_unless_refused(address, due, password)
        async with self._logging_in:
            return await self._send_unless_refused(address, due, password)

    async def _send_unless_refused(
        self, address: Secret, due: DueNotification, password: str
    ) -> AttemptResult:
        refusal, failures = self._refusal, 0
        if refusal is not None and refusal.password == password:
            if trio.current_time() < refusal.until:
                return refusal.result
            failures = refusal.failures
        result = await send_mail(self.destination, address, due)
        if isinstance(result, _WrongPassword):
            pause_s = backoff_s(failures + 1, LOGIN_FIRST_S, LOGIN_MAX_S, self.around.random)
            self._refusal = _LoginRefusal(password, result, failures + 1, trio.current_time() + pause_s)
            self._accepted = ""
        elif result.status == "accepted":
            self._accepted, self._refusal = password, None
        return result


def _check_address(table: Table, key: str, text: str) -> None:
    is_valid = text.isprintable() and MAIL_ADDRESS.fullmatch(_mailbox(text).address)
    if text and not is_valid:
        table.problem(key, f'"{text}" is not an address; write it like "oncall@example.com"')


async def send_mail(
    destination: Destination, address: Secret, due: DueNotification, *, command_s: float = COMMAND_S
) -> AttemptResult:
    """Send a notification by email to one address, and return whether the mail server accepted it.

    `command_s` is the timeout for the connection, and for each answer before the message is sent. After
    MAIL_S seconds in all, the result is "retry".
    """
    return await attempt_in_thread(partial(_send, destination, address.reveal(), due, command_s), MAIL_S)


def mail_of(notice: Notification, stage: Stage, sender: str, recipient: str) -> EmailMessage:
    """Return a notification as an email message.

    All messages about one failure have the same `References`. Gmail still shows no thread, because their
    subjects differ.
    """
    headline = headline_of(notice, stage)
    _, _, domain = _mailbox(sender).address.rpartition("@")
    address = _mailbox(recipient).address
    message = EmailMessage()
    message["From"] = _header(sender)
    message["To"] = _header(recipient)
    message["Subject"] = f"{headline} {notice.summary}"
    message["Date"] = formatdate()
    message["Message-ID"] = f"<{_digest(f'{notice.name}/{address}')}@{domain}>"
    # No message has this id. It only joins the others, of which the recipient may have got none yet.
    message["References"] = message["In-Reply-To"] = f"<{_digest(notice.thread)}@{domain}>"
    message["Auto-Submitted"] = "auto-generated"  # RFC 3834: no answers from holiday programs
    if notice.is_ticket:
        message["Importance"] = "low"  # RFC 2156
    message.set_content(_text(notice))
    return message


def _text(notice: Notification) -> str:
    paragraphs = (notice.summary, "\n".join(notice.lines), "\n".join(notice.link_lines), notice.signature)
    return "\n\n".join(paragraph for paragraph in paragraphs if paragraph) + "\n"


class _Mailbox(NamedTuple):
    name: str
    """May be empty."""
    address: str


def _mailbox(text: str) -> _Mailbox:
    named = NAMED.fullmatch(text)
    if named is None:
        return _Mailbox("", text)
    quoted_name, plain_name, address = named.groups()
    return _Mailbox(quoted_name or plain_name or "", address)


def _header(text: str) -> Address:
    name, address = _mailbox(text)
    user, _, domain = address.rpartition("@")
    return Address(name, user, domain)


def _digest(name: str) -> str:
    return blake2b(name.encode(), digest_size=16).hexdigest()


# --- in the thread ------------------------------------------------------------------------------------------


class _LimitedAnswers:
    """The file from which `smtplib` reads. Raises OSError after ANSWERS_BYTES_MAX bytes."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._bytes_read = 0

    def readline(self, size: int) -> bytes:
        line = self._file.readline(size)
        self._bytes_read += len(line)
        if self._bytes_read > ANSWERS_BYTES_MAX:
            raise OSError(f"the server's answers are longer than {ANSWERS_BYTES_MAX} bytes")
        return line

    def close(self) -> None:
        self._file.close()


class _Smtp(smtplib.SMTP):
    """An SMTP client that limits the answers. `smtplib` limits each line, but collects any number of them."""

    file: Any

    def _get_socket(self, host: str, port: int, timeout: float) -> socket.socket:
        return connect(host, port, timeout)

    def getreply(self) -> tuple[int, bytes]:
        if self.file is None and self.sock is not None:  # a new connection, or one that has begun TLS
            self.file = _LimitedAnswers(self.sock.makefile("rb"))
        return super().getreply()


class _SmtpOverTls(smtplib.SMTP_SSL, _Smtp):
    """The same, with TLS from the beginning. In this order, the first base wraps the socket of the second."""


def _send(destination: Destination, recipient: str, due: DueNotification, command_s: float) -> AttemptResult:
    address = _mailbox(recipient).address
    try:
        client = _connected(destination, command_s)
        try:
            message = mail_of(due.notice, due.stage, destination.sender, recipient)
            client.send_message(message, _mailbox(destination.sender).address, [address])
        finally:
            _quit(client)
    except smtplib.SMTPAuthenticationError as error:
        result = _refusal(destination, "user or password", error.smtp_code, error.smtp_error)
        return _WrongPassword("retry", result.why, cause=result.cause) if error.smtp_code >= 500 else result
    except smtplib.SMTPRecipientsRefused as error:
        return _refused(destination, "the recipient", *error.recipients[address])
    except smtplib.SMTPSenderRefused as error:
        return _refused(destination, "the sender", error.smtp_code, error.smtp_error)
    except smtplib.SMTPDataError as error:
        # 5yz is final by RFC 5321, 4.2.1, but a content filter that has failed answers so too.
        result = _refusal(destination, "the message", error.smtp_code, error.smtp_error)
        return replace(result, status="refused", may_be_about_text=True) if error.smtp_code >= 500 else result
    except smtplib.SMTPNotSupportedError:
        needed = "STARTTLS or a login" if destination.tls == "starttls" else "a login"
        return AttemptResult("retry", f"the server does not offer {needed}")
    except smtplib.SMTPResponseException as error:
        return _refusal(destination, "the connection", error.smtp_code, error.smtp_error)
    except UnicodeError:  # of `smtplib`, for the user, the password or the name of this machine
        return AttemptResult("retry", "the login must be of ASCII letters and signs")
    except (OSError, smtplib.SMTPException) as error:
        return AttemptResult("retry", f"the connection failed: {cause_text(error)}")
    return AttemptResult()


def _connected(destination: Destination, command_s: float) -> smtplib.SMTP:
    host, _, port = destination.server.rpartition(":")
    host = host.strip("[]")
    if destination.tls == "tls":
        tls = ssl.create_default_context()
        client: smtplib.SMTP = _SmtpOverTls(host, int(port), timeout=command_s, context=tls)
    else:
        client = _Smtp(host, int(port), timeout=command_s)
    try:
        if destination.tls == "starttls":
            client.starttls(context=ssl.create_default_context())
        if destination.secret is not None:
            client.login(destination.user, destination.secret.reveal())
    except BaseException:
        client.close()
        raise
    _set_timeout(client, ACCEPTANCE_S)
    return client


def _quit(client: smtplib.SMTP) -> None:
    # Whatever the server answers now, it has already accepted or refused the message.
    with suppress(OSError, smtplib.SMTPException):
        _set_timeout(client, 1.0)
        client.quit()
    client.close()


def _set_timeout(client: smtplib.SMTP, timeout_s: float) -> None:
    if client.sock is not None:  # the server may have closed the connection
        client.sock.settimeout(timeout_s)


def _refused(destination: Destination, whom: str, code: int, reason: bytes | str) -> AttemptResult:
    pause_s = REFUSED_PAUSE_S if code >= 500 else 0.0
    return replace(_refusal(destination, whom, code, reason), retry_after_s=pause_s)


def _refusal(destination: Destination, what: str, code: int, reason: bytes | str) -> AttemptResult:
    text = reason if isinstance(reason, str) else reason.decode(errors="replace")
    if destination.secret is not None:  # a server may repeat the command that it refuses
        password = destination.secret.reveal()
        for coded in (f"\0{destination.user}\0{password}", password):
            text = text.replace(b64encode(coded.encode()).decode(), "********")
        text = text.replace(password, "********")
    quoted = one_line(" ".join(text.split()))[:REASON_MAX]
    cause = f"SMTP {code}, the server refuses {what}"
    return AttemptResult("retry", f'{cause}: "{quoted}"' if quoted else cause, cause=cause)
