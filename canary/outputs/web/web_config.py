"""Reads the web configuration file of an agent: TLS, passwords and headers for `/metrics`.

The format is that of Prometheus and its exporters for `--web.config.file`
(github.com/prometheus/exporter-toolkit, docs/web-configuration.md). The port is never less protected than the
file says: a setting that this server lacks is replaced by a stricter one, is ignored if it protects nothing,
such as `http2`, and is an error otherwise.
"""

import binascii
import re
import ssl
from base64 import b64decode
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path
from secrets import token_bytes
from tempfile import TemporaryDirectory
from typing import Any

import trio

from canary.config import ConfigError, Problem
from canary.errors import UserError
from canary.outputs.web.go_tls import CURVES, HYBRID_CURVES, TLS12_SUITES, TLS13_SUITES

KEYS = {
    "tls_server_config": (
        "cert",
        "cert_file",
        "key",
        "key_file",
        "client_ca",
        "client_auth_type",
        "client_ca_file",
        "min_version",
        "max_version",
        "cipher_suites",
        "prefer_server_cipher_suites",
        "curve_preferences",
        "client_allowed_sans",
    ),
    "http_server_config": ("http2", "headers"),
    "basic_auth_users": (),
    "rate_limit": ("burst", "interval"),
}
"""The keys of the format. The keys of `basic_auth_users` are the names of the users."""

TLS_VERSIONS = {"TLS12": ssl.TLSVersion.TLSv1_2, "TLS13": ssl.TLSVersion.TLSv1_3}

OLD_TLS_VERSIONS = dict.fromkeys(("TLS10", "TLS11"), ssl.TLSVersion.TLSv1_2)
"""Further values of `min_version`. These versions are not served."""

CLIENT_AUTH_TYPES = {
    "NoClientCert": ssl.CERT_NONE,
    "RequestClientCert": ssl.CERT_NONE,
    "VerifyClientCertIfGiven": ssl.CERT_OPTIONAL,
    "RequireAnyClientCert": ssl.CERT_REQUIRED,
    "RequireClientCert": ssl.CERT_REQUIRED,
    "RequireAndVerifyClientCert": ssl.CERT_REQUIRED,
}
"""Python's `ssl` verifies every certificate that it requests.

So `RequestClientCert`, which admits all clients, requests none.
"""

HEADERS: dict[str, tuple[str, ...]] = {
    "Content-Security-Policy": (),
    "Strict-Transport-Security": (),
    "X-Content-Type-Options": ("nosniff",),
    "X-Frame-Options": ("deny", "sameorigin"),
    "X-XSS-Protection": (),
}
"""The headers that the file may add to responses, with their values if only some are valid."""

HASH = re.compile(r"\$2[aby]\$(\d\d)\$[./A-Za-z0-9]{53}")
"""A password that was hashed with bcrypt. The number is the cost."""

COST_MIN, COST_MAX = 4, 31
"""The costs that bcrypt allows.

Each step doubles the time of a check, which takes about 2 s at a cost of 15.
"""

FileState = tuple[int, int, int] | None
"""Inode, size and modification time of a file. None: the file does not exist."""


class WebConfigError(UserError):
    """Raised if the file with the TLS and password settings of the metrics page is invalid or cannot be read.

    The message names the file and the key.
    """

    exit_code = 2


@dataclass(frozen=True, slots=True)
class WebConfig:
    """The content of a web configuration file: TLS, response headers, and users with passwords.

    By default, pages are served without TLS, and no password is required.
    """

    tls: ssl.SSLContext | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    users: Mapping[str, str] = field(default_factory=dict)
    """The bcrypt hash of each user's password. Empty: no password is required."""
    files: Mapping[Path, FileState] = field(default_factory=dict)
    """The files that were read, with their state before that."""


class WebAccess:
    """The TLS and password settings of an HTTP server, which are read again when their file changes.

    Args:
        path: the file. None allows every request, without TLS.
        say: is called with a line of text if a changed file is invalid. The previous settings then stay in
            effect.

    Raises:
        WebConfigError: if the file is invalid at the start.
    """

    def __init__(self, path: Path | None = None, say: Callable[[str], None] = lambda _: None) -> None:
        self._path, self._say = path, say
        self._config = WebConfig() if path is None else read_web_config(path)
        self._problem = ""
        self._thread = trio.CapacityLimiter(1)
        self._key = token_bytes(16)
        self._admitted: set[bytes] = set()
        """Keyed digests of the credentials that were accepted, because each check of a password takes
        long.
        """

    def config(self) -> WebConfig:
        """Return the present settings.

        The file and its certificates are read again if one of them has changed.
        """
        known = self._config.files
        if self._path is not None and (self._problem or known != {file: _state(file) for file in known}):
            try:
                self._config, self._problem = read_web_config(self._path), ""
                self._admitted.clear()
            except WebConfigError as error:
                if str(error) != self._problem:
                    self._say(f"metrics: {error}; the previous settings stay in effect")
                self._problem = str(error)
        return self._config

    async def admits(self, authorization: str) -> bool:
        """Return True if the password in this `Authorization` header is right, or if none is required."""
        users = self.config().users
        if not users:
            return True
        digest = blake2b(authorization.encode(), key=self._key).digest()
        if digest in self._admitted:
            return True
        scheme, _, encoded = authorization.partition(" ")
        try:
            user, colon, password = b64decode(encoded.strip(), validate=True).decode().partition(":")
        except binascii.Error, UnicodeDecodeError:
            return False
        if scheme.lower() != "basic" or not colon:
            return False
        # The password of an unknown user is checked too. Otherwise the time of the response would show which
        # users exist.
        hashed = users.get(user) or min(users.values(), key=lambda one: one[4:6])  # the lowest cost
        is_right = await trio.to_thread.run_sync(
            _is_password, password, hashed, limiter=self._thread, abandon_on_cancel=True
        )
        if is_right and user in users and users is self._config.users:
            self._admitted.add(digest)
        return is_right and user in users


def read_web_config(path: Path) -> WebConfig:
    """Read the file that configures TLS, response headers and passwords for an agent's metrics page.

    The certificates that the file names are read too. Raises WebConfigError if a file is invalid or cannot be
    read.
    """
    reader = _Reader(path)
    document = reader.document()
    web = reader.table("http_server_config", document)
    if not re.fullmatch("0*[a-z]*", str(reader.table("rate_limit", document).get("interval") or "")):
        raise reader.error("rate_limit", "is not supported; remove it, and limit the rate in a reverse proxy")
    headers = reader.headers(web.get("headers") or {})
    users = {str(name): reader.password_hash(str(name), value) for name, value in reader.users(document)}
    return WebConfig(reader.tls(reader.table("tls_server_config", document)), headers, users, reader.files)


def served_certificate(path: Path) -> str | None:
    """Return the server's certificate in a web configuration, in PEM format and without its chain.

    None: there is no TLS. The private key is not read, so any user can call this. Raises WebConfigError.
    """
    reader = _Reader(path)
    values = reader.table("tls_server_config", reader.document())
    if not values:
        return None
    if found := re.search(
        rb"-----BEGIN CERTIFICATE-----[\w\s+/=]+-----END CERTIFICATE-----", reader.pem(values, "cert")
    ):
        return found[0].decode()
    raise reader.error("tls_server_config", f"{_source(values, 'cert')} contains no certificate")


def trusting(certificate: str, is_only: bool) -> ssl.SSLContext:
    """Return the TLS settings that trust this certificate, alone or beside the system's authorities.

    With `is_only`, the host name is not checked. Raises ConfigError if the certificate is not valid.
    """
    # If no other certificate is trusted, its names do not matter. They rarely include the address 127.0.0.1.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if is_only else ssl.create_default_context()
    context.check_hostname = not is_only
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(cadata=certificate)
    except ssl.SSLError:
        raise ConfigError(
            [Problem("metrics.web_config_file", None, "its certificate is not valid")]
        ) from None
    return context


def own_certificate(web_config: str) -> str | None:
    """Return `served_certificate` of `[metrics] web_config_file`, or None if that is empty or invalid."""
    try:
        return served_certificate(Path(web_config)) if web_config else None
    except WebConfigError:  # an agent that listens reports it
        return None


def tls_for_peers(urls: Iterable[str], web_config: str) -> ssl.SSLContext | None:
    """Return TLS settings that trust the system's authorities and the agent's own certificate.

    Return None if no URL needs any.
    """
    if not any(url.lower().startswith("https:") for url in urls):
        return None
    certificate = own_certificate(web_config)
    return trusting(certificate, is_only=False) if certificate else ssl.create_default_context()


class _Reader:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.files: dict[Path, FileState] = {}

    def error(self, key: str, problem: str) -> WebConfigError:
        return WebConfigError(f"{self.path}: {key}: {problem}" if key else f"{self.path}: {problem}")

    def content(self, path: Path, key: str) -> bytes:
        self.files[path] = _state(path)
        try:
            return path.read_bytes()
        except OSError as error:
            where = key and f"{path} "
            raise self.error(key, f"{where}cannot be read: {error.strerror}") from None

    def document(self) -> dict[str, Any]:
        import yaml  # imported only if there is a web configuration file, like bcrypt

        try:
            document = yaml.safe_load(content := self.content(self.path, "")) or {}
            self.check_unique(yaml.compose(content, yaml.SafeLoader))
        except (yaml.YAMLError, ValueError, RecursionError) as error:  # ValueError: a date such as 2026-13-01
            # Only the place is shown, because the lines may contain secrets.
            mark = getattr(error, "problem_mark", None)
            raise self.error("", f"not valid YAML{f' in line {mark.line + 1}' if mark else ''}") from None
        if not isinstance(document, dict):
            raise self.error("", "must contain keys such as `tls_server_config`")
        self.check_keys("", document, tuple(KEYS))
        return document

    def check_unique(self, node: Any) -> None:
        # PyYAML keeps the last value, so an empty second `basic_auth_users` would remove all passwords.
        seen = set()
        for key, value in node.value if node is not None and node.id == "mapping" else ():
            if key.value in seen:
                raise self.error(key.value, f"is given a second time in line {key.start_mark.line + 1}")
            seen.add(key.value)
            self.check_unique(value)

    def check_keys(self, table: str, values: Mapping[Any, Any], known: tuple[str, ...]) -> None:
        for key in values:
            if key not in known:
                place = f"{table}.{key}" if table else str(key)
                raise self.error(place, f"is not supported; the supported keys are {', '.join(known)}")

    def table(self, name: str, document: Mapping[str, Any]) -> Mapping[str, Any]:
        values = document.get(name) or {}
        if not isinstance(values, dict):
            raise self.error(name, "must contain keys and values")
        if KEYS[name]:
            self.check_keys(name, values, KEYS[name])
        return values

    def users(self, document: Mapping[str, Any]) -> list[tuple[Any, Any]]:
        return list(self.table("basic_auth_users", document).items())

    def password_hash(self, user: str, value: Any) -> str:
        found = HASH.fullmatch(value) if isinstance(value, str) else None
        if found is None or not COST_MIN <= int(found[1]) <= COST_MAX:
            raise self.error(
                f"basic_auth_users.{user}",
                f"must be a password hashed with bcrypt; make it with: htpasswd -nBC 10 {user}",
            )
        return found[0]

    def headers(self, values: Any) -> dict[str, str]:
        place = "http_server_config.headers"
        if not isinstance(values, dict):
            raise self.error(place, "must contain names and values")
        self.check_keys(place, values, tuple(HEADERS))
        values = {name: str(value) if type(value) is int else value or "" for name, value in values.items()}
        for name, value in values.items():
            if not isinstance(value, str) or not value.isprintable() or not value.isascii():
                raise self.error(f"{place}.{name}", "must be a text of printable ASCII characters")
            if HEADERS[name] and value not in HEADERS[name]:
                raise self.error(f"{place}.{name}", f"must be {' or '.join(HEADERS[name])}")
        return {name: value for name, value in values.items() if value}

    def tls(self, values: Mapping[str, Any]) -> ssl.SSLContext | None:
        if not values:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_alpn_protocols(["http/1.1"])
        context.minimum_version = self.choice(values, "min_version", OLD_TLS_VERSIONS | TLS_VERSIONS, "TLS12")
        context.maximum_version = self.choice(values, "max_version", TLS_VERSIONS, "TLS13")
        self.restrict_ciphers(context, values)
        if context.minimum_version > context.maximum_version:
            problem = "excludes TLS13, which `min_version` or `cipher_suites` requires"
            raise self.error("tls_server_config.max_version", problem)
        self.load_certificate(context, values)
        self.require_client(context, values)
        return context

    def restrict_ciphers(self, context: ssl.SSLContext, values: Mapping[str, Any]) -> None:
        suites = self.names(values, "cipher_suites", [*TLS12_SUITES, *TLS13_SUITES])
        if ciphers := [TLS12_SUITES[name] for name in suites if name in TLS12_SUITES]:
            context.set_ciphers(":".join(ciphers))
        elif suites:
            context.minimum_version = ssl.TLSVersion.TLSv1_3
        if curves := self.names(values, "curve_preferences", [*CURVES, *HYBRID_CURVES]):
            # Python's `ssl` can restrict a server to a single curve only.
            for name in (name for name in CURVES if name in curves):
                with suppress(ValueError, ssl.SSLError):
                    return context.set_ecdh_curve(CURVES[name])
            raise self.error("tls_server_config.curve_preferences", "has no supported curve; add CurveP256")

    def load_certificate(self, context: ssl.SSLContext, values: Mapping[str, Any]) -> None:
        contents = {name: self.pem(values, name) for name in ("cert", "key")}
        if not all(values.get(name) or values.get(f"{name}_file") for name in contents):
            raise self.error(
                "tls_server_config", "must contain `cert_file` and `key_file`, or `cert` and `key`"
            )
        try:
            with ExitStack() as stack:
                paths = []
                for name, content in contents.items():
                    if (
                        path := self.file(values, name)
                    ) is None:  # Python's `ssl` loads these from files only
                        path = Path(stack.enter_context(TemporaryDirectory()), name)
                        path.write_bytes(content)
                    paths.append(path)
                # With a password, an encrypted key is an error. Without one, OpenSSL would ask for it on the
                # terminal.
                context.load_cert_chain(paths[0], paths[1], password="")
        except ssl.SSLError as error:
            both = f"{_source(values, 'cert')} and {_source(values, 'key')}"
            problem = f"{both} are not a certificate and its unencrypted key ({error.reason})"
            raise self.error("tls_server_config", problem) from None
        except OSError as error:
            problem = (
                f"cannot be loaded: {error.strerror}; `cert` and `key` need a temporary directory (TMPDIR)"
            )
            raise self.error("tls_server_config", problem) from None

    def require_client(self, context: ssl.SSLContext, values: Mapping[str, Any]) -> None:
        if values.get("client_allowed_sans") is not None:
            problem = (
                "is not supported; remove it, and let `client_ca_file` name an authority of these "
                "clients alone"
            )
            raise self.error("tls_server_config.client_allowed_sans", problem)
        context.verify_mode = self.choice(values, "client_auth_type", CLIENT_AUTH_TYPES, "NoClientCert")
        kind = values.get("client_auth_type") or "NoClientCert"
        if values.get("client_ca") or values.get("client_ca_file"):
            if kind == "NoClientCert":
                problem = (
                    "`client_ca_file` and a `client_auth_type` that verifies certificates need each other"
                )
                raise self.error("tls_server_config", problem)
            try:
                context.load_verify_locations(cadata=self.pem(values, "client_ca").decode("ascii", "ignore"))
            except ssl.SSLError, ValueError:
                problem = f"{_source(values, 'client_ca')} contains no certificate"
                raise self.error("tls_server_config.client_ca_file", problem) from None
        elif "Verify" in kind:
            context.load_default_certs(ssl.Purpose.CLIENT_AUTH)  # as Go does
        elif context.verify_mode is ssl.CERT_REQUIRED:
            problem = (
                f"{kind} is not supported without `client_ca_file`, "
                "because this server verifies every certificate"
            )
            raise self.error("tls_server_config.client_auth_type", problem)

    def file(self, values: Mapping[str, Any], name: str) -> Path | None:
        return self.path.parent / str(path) if (path := values.get(f"{name}_file")) else None

    def pem(self, values: Mapping[str, Any], name: str) -> bytes:
        """Return the content of the file under the key `NAME_file`, or else the text under the key `name`."""
        if (path := self.file(values, name)) is not None:
            return self.content(path, f"tls_server_config.{name}_file")
        return str(values.get(name) or "").encode(errors="replace")

    def names(self, values: Mapping[str, Any], key: str, known: Collection[str]) -> list[str]:
        names = values.get(key) or []
        if not isinstance(names, list):
            raise self.error(f"tls_server_config.{key}", "must be a list of names")
        for name in names:
            if name not in known:
                raise self.error(f"tls_server_config.{key}", f"`{name}` is none of {', '.join(known)}")
        return names

    def choice(self, values: Mapping[str, Any], key: str, choices: Mapping[str, Any], default: str) -> Any:
        value = values.get(key) or default
        if not isinstance(value, str) or value not in choices:
            raise self.error(f"tls_server_config.{key}", f"must be one of {', '.join(choices)}")
        return choices[value]


def _source(values: Mapping[str, Any], name: str) -> str:
    return str(values.get(f"{name}_file") or f"`{name}`")


def _state(path: Path) -> FileState:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns


def _is_password(password: str, hashed: str) -> bool:
    import bcrypt

    try:
        return bcrypt.checkpw(password.encode(), hashed.encode())
    except ValueError:
        return False  # longer than the 72 bytes that bcrypt can hash
