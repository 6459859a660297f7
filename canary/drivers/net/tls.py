"""TLS settings that follow the certificate authorities of the system, and the files of one shard.

The authorities are those of OpenSSL: the files that the environment variables SSL_CERT_FILE and SSL_CERT_DIR
name, else the system's own. Python reads them once for each `SSLContext`. An agent runs for months, so here
they are read again after they have changed.
"""

import logging
import os
import ssl
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache

from canary.errors import UserError

FILE, DIRECTORIES, KEY_LOG = "SSL_CERT_FILE", "SSL_CERT_DIR", "SSLKEYLOGFILE"
CHECK_EVERY_S = 1.0
"""The files are compared at most once in this time, because that takes 2 ms for the authorities of a usual
system. A canary whose certificate was rejected connects again later than this.
"""


class TlsFileError(UserError):
    """Raised if a file with certificates or with a private key cannot be used. The text names the file."""

    exit_code = 2


class SystemTls(ssl.SSLContext):
    """TLS settings for clients that reload the trusted certificate authorities when their files change.

    `ca_file` has authorities that are trusted in addition to those of the system. `certificate_file` has a
    client certificate, and also its private key unless `key_file` is given. All are in PEM format. Raises
    TlsFileError if a file cannot be used.

    Each new connection through `wrap_bio`, which trio uses, compares the files with those that were read.
    While a changed file is missing or invalid, for example because it is being replaced, the previous ones
    apply. The files are compared at most once in `check_every_s` seconds.
    """

    def __new__(
        cls, ca_file: str = "", certificate_file: str = "", key_file: str = "", **_: float
    ) -> SystemTls:
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(
        self,
        ca_file: str = "",
        certificate_file: str = "",
        key_file: str = "",
        *,
        check_every_s: float = CHECK_EVERY_S,
    ) -> None:
        self._alpn: Sequence[str] = ()
        self._files = ca_file, certificate_file, key_file
        self._seen = self._state_of_files()
        self._check_every_s = check_every_s
        self._check_at = time.monotonic() + check_every_s
        self._current = self._read_files()
        self._known_problems = set(_problems())
        for problem in self._known_problems:
            warn_once(problem)

    def set_alpn_protocols(self, alpn_protocols: Sequence[str]) -> None:  # type: ignore[override]
        """Set the protocols to offer in the TLS handshake, such as `http/1.1`."""
        self._alpn = alpn_protocols
        self._current.set_alpn_protocols(list(alpn_protocols))

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        self._reread_changed_files()
        return self._current.wrap_bio(incoming, outgoing, server_side, server_hostname, session)

    def _reread_changed_files(self) -> None:
        if time.monotonic() < self._check_at:  # comparing the files takes 2 ms, and reading them up to 40 ms
            return
        self._check_at = time.monotonic() + self._check_every_s
        if (state := self._state_of_files()) != self._seen and self._known_problems.issuperset(_problems()):
            with suppress(TlsFileError):  # of a certificate and its key, one is replaced before the other
                self._seen, self._current = state, self._read_files()
                self._current.set_alpn_protocols(list(self._alpn))

    def _state_of_files(self) -> list[tuple[int, int, int]]:
        file, directories = _authority_paths()
        return _state_of((*filter(None, self._files), file, *_files_in(directories)))

    def _read_files(self) -> ssl.SSLContext:
        context = _read_authorities()
        ca_file, certificate_file, key_file = self._files
        if ca_file:
            with _errors_name(ca_file, "has no certificate authorities in PEM format"):
                context.load_verify_locations(ca_file)
        if certificate_file:
            pair = " and ".join(filter(None, (certificate_file, key_file)))
            problem = "must be a certificate and its private key in PEM format, not encrypted"
            with _errors_name(pair, problem):
                # Without a password OpenSSL would ask for one on the terminal.
                context.load_cert_chain(certificate_file, key_file or None, password="")
        return context


@contextmanager
def offering(context: ssl.SSLContext, *protocols: str) -> Iterator[None]:
    """Offer `protocols` by ALPN in the connections that the block creates from the shared `context`.

    The block must not wait, because other connections must offer another protocol, or none.
    """
    context.set_alpn_protocols(list(protocols))
    try:
        yield
    finally:
        context.set_alpn_protocols([])


@contextmanager
def _errors_name(file: str, problem: str) -> Iterator[None]:
    try:
        yield
    except ssl.SSLError as error:
        raise TlsFileError(f"{file} {problem} ({error.reason or error})") from error
    except (OSError, ValueError) as error:
        raise TlsFileError(f"{file} cannot be read: {getattr(error, 'strerror', None) or error}") from error


def _read_authorities() -> ssl.SSLContext:
    try:
        return ssl.create_default_context()
    except OSError as error:  # the file to which Python writes the keys of connections, for debugging
        warn_once(f"{KEY_LOG} is ignored: {error}")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_default_certs()
        return context


def _authority_paths() -> tuple[str, list[str]]:
    default = ssl.get_default_verify_paths()
    directories = os.environ.get(DIRECTORIES) or default.openssl_capath
    return os.environ.get(FILE) or default.openssl_cafile, directories.split(os.pathsep)


def _state_of(paths: Iterable[str]) -> list[tuple[int, int, int]]:
    state = []
    for path in paths:
        try:
            found = os.stat(path)
        except OSError:
            continue
        state.append((found.st_ino, found.st_size, found.st_mtime_ns))
    return state


def _files_in(directories: Sequence[str]) -> Iterator[str]:
    for directory in directories:
        try:
            yield from sorted(entry.path for entry in os.scandir(directory))
        except OSError:
            continue


def _problems() -> Iterator[str]:
    """Yield a warning if the variable SSL_CERT_FILE or SSL_CERT_DIR names no usable certificates."""
    if file := os.environ.get(FILE):
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(file)
        except OSError as error:
            yield f"{FILE} names no certificate authorities: {file}: {error.strerror or error}"
    for directory in filter(None, os.environ.get(DIRECTORIES, "").split(os.pathsep)):
        if not os.path.isdir(directory):
            yield f"{DIRECTORIES} names no directory: {directory}"


@cache
def warn_once(text: str) -> None:
    """Log a warning for the operator, unless this process has logged the same text before.

    Without a logging configuration Python prints it to standard error.
    """
    logging.getLogger("canary.drivers").warning("%s", text)
