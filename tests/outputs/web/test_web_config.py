"""Web configuration files of Prometheus, tried by clients over real sockets."""

import json
import ssl
from base64 import b64encode
from contextlib import asynccontextmanager

import bcrypt
import httpx
import pytest
import trio
import trustme

from canary.http.server import HttpResponse
from canary.outputs.web.go_tls import TLS12_SUITES
from canary.outputs.web.http_server import bind, serve_pages
from canary.outputs.web.web_config import COST_MAX, WebAccess, WebConfigError, read_web_config
from tests.outputs.metrics.web_configs import HASHED, PASSWORD, SALT, TLS, USERS, write_certificate, written
from tests.support.proving import HANG_S

OF_CLIENTS = "  client_ca_file: ca.pem\n  client_auth_type: RequireAndVerifyClientCert\n"


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


@pytest.fixture
def folder(tmp_path, authority):
    write_certificate(tmp_path, authority)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    return tmp_path


@asynccontextmanager
async def served(path, lines=None):
    """Serve three pages with the settings of the file, and yield the host and port."""
    access = WebAccess(path, (lines if lines is not None else []).append)
    pages = dict.fromkeys(
        ("/metrics", "/healthz", "/readyz"), lambda _: HttpResponse(200, "text/plain", b"fine")
    )
    listener = bind("127.0.0.1:0")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_pages, listener, pages, print, access)
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        nursery.cancel_scope.cancel()


async def fetched(url, authority=None, certificate=None, **arguments):
    """Request a page over a new connection. `certificate` is that of the client."""
    # To read the trusted certificates takes 20 ms.
    context = ssl.create_default_context() if url.startswith("https") else False
    if authority:
        authority.configure_trust(context)
    if certificate:
        certificate.configure_cert(context)
    async with httpx.AsyncClient(verify=context, timeout=HANG_S) as client:
        return await client.get(url, **arguments)


# --- passwords ----------------------------------------------------------------------------------------------


async def test_metrics_require_the_password_and_health_checks_do_not(folder):
    second = f"  other: {bcrypt.hashpw(b'pass', SALT).decode()}\n"
    async with served(written(folder, USERS + second)) as address:
        url = f"http://{address}/metrics"
        refused = await fetched(url)
        assert (refused.status_code, refused.headers["www-authenticate"].split()[0]) == (401, "Basic")
        for credentials in (
            ("prometheus", "wrong"),
            ("prometheus", "pass"),
            ("other", PASSWORD),
            ("someone", PASSWORD),
            ("someone", PASSWORD),  # accepted credentials are remembered, and these must not be
            ("prometheus", "x" * 100),
            ("", ""),
        ):
            assert (await fetched(url, auth=credentials)).status_code == 401
        for header in ("", "Basic", "Basic =", "Basic 8J+Y", "Bearer x", f"Basic {'A' * 40}"):
            assert (await fetched(url, headers={"authorization": header})).status_code == 401
        for _ in range(2):
            assert (await fetched(url, auth=("prometheus", PASSWORD))).text == "fine"
        assert (await fetched(url, auth=("other", "pass"))).text == "fine"
        right = b64encode(f"prometheus:{PASSWORD}".encode()).decode()
        assert (await fetched(url, headers={"authorization": f"basic  {right}"})).text == "fine"
        for check in ("healthz", "readyz"):
            assert (await fetched(f"http://{address}/{check}")).text == "fine"


async def test_a_changed_password_takes_effect_at_once(folder):
    async with served(path := written(folder, USERS)) as address:
        url = f"http://{address}/metrics"
        assert (await fetched(url, auth=("prometheus", PASSWORD))).status_code == 200
        path.write_text(USERS.replace(HASHED, bcrypt.hashpw(b"new", bcrypt.gensalt(4)).decode()))
        assert (await fetched(url, auth=("prometheus", PASSWORD))).status_code == 401
        assert (await fetched(url, auth=("prometheus", "new"))).status_code == 200


async def test_a_password_is_checked_for_an_unknown_user_too(folder, monkeypatch):
    """Otherwise the time of the response would show which users exist."""
    access, checked = WebAccess(written(folder, USERS)), []
    monkeypatch.setattr(bcrypt, "checkpw", lambda password, hashed: checked.append(hashed.decode()))
    assert not await access.admits(f"Basic {b64encode(b'someone:guess').decode()}")
    assert checked == [HASHED]


def test_files_that_have_not_changed_are_not_read_again(folder):
    access = WebAccess(written(folder, TLS + USERS))
    assert access.config() is access.config()


async def test_a_password_that_is_replaced_while_it_is_checked_is_not_remembered(folder, monkeypatch):
    access, check = WebAccess(path := written(folder, USERS)), bcrypt.checkpw

    def replaced_meanwhile(password, hashed):
        path.write_text(USERS.replace(HASHED, bcrypt.hashpw(b"new", bcrypt.gensalt(4)).decode()))
        access.config()
        return check(password, hashed)

    header = f"Basic {b64encode(f'prometheus:{PASSWORD}'.encode()).decode()}"
    with monkeypatch.context() as patched:
        patched.setattr(bcrypt, "checkpw", replaced_meanwhile)
        assert await access.admits(header)
    assert not await access.admits(header)


# --- TLS ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "more",
    [
        "http_server_config: {http2: true, headers: {X-XSS-Protection: 1}}",
        "rate_limit: {interval: 0s}",
        "  min_version: TLS10\n  prefer_server_cipher_suites: false",
        "  client_auth_type: RequestClientCert",
        "  client_auth_type: VerifyClientCertIfGiven",
        "  curve_preferences: [X25519MLKEM768, CurveP521]",
        "  cipher_suites: [TLS_AES_128_GCM_SHA256]",
    ],
)
async def test_a_harmless_setting_is_accepted(folder, authority, more):
    async with served(written(folder, TLS + more)) as address:
        assert (await fetched(f"https://{address}/metrics", authority)).text == "fine"


async def test_certificates_may_be_in_the_file_itself(folder, authority):
    files = {"cert": "server.pem", "key": "server.key", "client_ca": "ca.pem"}
    inline = {key: (folder / name).read_text() for key, name in files.items()}
    text = json.dumps({"tls_server_config": inline | {"client_auth_type": "RequireAnyClientCert"}})
    async with served(written(folder, text)) as address:
        url = f"https://{address}/metrics"
        assert (await fetched(url, authority, authority.issue_cert("prometheus"))).text == "fine"
        with pytest.raises(httpx.TransportError):
            await fetched(url, authority)


def test_only_the_listed_cipher_suites_are_offered(folder):
    for name, cipher in TLS12_SUITES.items():
        context = read_web_config(written(folder, f"{TLS}  cipher_suites: [{name}]")).tls
        assert [one["name"] for one in context.get_ciphers() if one["protocol"] != "TLSv1.3"] == [cipher]
    context = read_web_config(written(folder, f"{TLS}  cipher_suites: [TLS_AES_128_GCM_SHA256]")).tls
    assert context.minimum_version is ssl.TLSVersion.TLSv1_3


async def test_the_endpoint_requires_tls_and_uses_a_renewed_certificate_for_new_connections(
    folder, authority
):
    async with served(written(folder, TLS)) as address:
        with pytest.raises(httpx.TransportError):
            await fetched(f"http://{address}/metrics")
        assert (await fetched(f"https://{address}/metrics", authority)).text == "fine"
        other = trustme.CA()
        write_certificate(folder, other)
        with pytest.raises(httpx.TransportError):
            await fetched(f"https://{address}/metrics", authority)
        assert (await fetched(f"https://{address}/metrics", other)).text == "fine"


async def test_a_client_needs_a_certificate_if_the_file_requires_one(folder, authority):
    async with served(written(folder, TLS + OF_CLIENTS)) as address:
        url = f"https://{address}/metrics"
        assert (await fetched(url, authority, authority.issue_cert("prometheus"))).text == "fine"
        for certificate in (None, trustme.CA().issue_cert("prometheus")):
            with pytest.raises(httpx.TransportError):
                await fetched(url, authority, certificate)


async def test_an_invalid_change_is_reported_once_and_leaves_the_previous_settings_in_effect(
    folder, authority
):
    lines = []
    async with served(path := written(folder, TLS), lines) as address:
        (folder / "server.key").rename(folder / "old.key")
        for _ in range(3):
            assert (await fetched(f"https://{address}/metrics", authority)).text == "fine"
        assert lines == [
            f"metrics: {path}: tls_server_config.key_file: {folder / 'server.key'} cannot be read: "
            "No such file or directory; the previous settings stay in effect"
        ]
        path.write_text("rate_limit: {interval: 1s}")
        assert (await fetched(f"https://{address}/metrics", authority)).text == "fine"
        assert [": rate_limit: is not supported" in line for line in lines] == [False, True]
        path.write_text(TLS)
        write_certificate(folder, other := trustme.CA())
        assert (await fetched(f"https://{address}/metrics", other)).text == "fine"


# --- the file -----------------------------------------------------------------------------------------------


async def test_every_response_has_the_headers_of_the_file(folder):
    names = "    X-Frame-Options: deny\n    X-Content-Type-Options: nosniff\n    X-XSS-Protection: ''\n"
    headers = f"http_server_config:\n  http2: false\n  headers:\n{names}"
    async with served(written(folder, headers)) as address:
        for page in ("metrics", "nothing"):
            found = (await fetched(f"http://{address}/{page}")).headers
            assert (found["x-frame-options"], found["x-content-type-options"]) == ("deny", "nosniff")
            assert "x-xss-protection" not in found


@pytest.mark.parametrize("text", ["", "# nothing\n", "basic_auth_users:\n", "tls_server_config: {}\n"])
def test_an_empty_file_changes_nothing(folder, text):
    config = read_web_config(written(folder, text))
    assert (config.tls, config.headers, config.users) == (None, {}, {})


def test_hashes_of_htpasswd_are_accepted(folder):
    """htpasswd writes $2y$ where others write $2b$. Both name the same algorithm."""
    path = written(folder, USERS.replace("$2b$", "$2y$"))
    assert read_web_config(path).users["prometheus"].startswith("$2y$")


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("basic_auth: {a: b}", "basic_auth: is not supported; the supported keys are tls_server_config,"),
        ("rate_limit: {burst: 1, interval: 0.5s}", "rate_limit: is not supported"),
        (USERS + "basic_auth_users:", "basic_auth_users: is given a second time in line 3"),
        (TLS + OF_CLIENTS + "  client_allowed_sans: [a]", "client_allowed_sans: is not supported"),
        (TLS + "  cipher_suites: [x]", "tls_server_config.cipher_suites: `x` is none of TLS_ECDHE"),
        (TLS + "  curve_preferences: [X25519MLKEM768]", "curve_preferences: has no supported curve"),
        (TLS + "  min_version: TLS13\n  max_version: TLS12", "max_version: excludes TLS13"),
        ("tls_server_config: {cert: x, key: secret}", "`cert` and `key` are not a certificate"),
        (
            "tls_server_config: {cert_file: server.pem}",
            "tls_server_config: must contain `cert_file` and `key_file`",
        ),
        ("tls_server_config: yes", "tls_server_config: must contain keys and values"),
        (TLS + "  max_version: TLS10", "tls_server_config.max_version: must be one of TLS12, TLS13"),
        (TLS + "  min_version: [TLS12]", "tls_server_config.min_version: must be one of TLS10, TLS11"),
        (
            TLS + "  client_auth_type: RequireAnyClientCert",
            "RequireAnyClientCert is not supported without `client_ca_file`",
        ),
        (TLS + "  client_ca_file: ca.pem", "`client_ca_file` and a `client_auth_type` that verifies"),
        (TLS + OF_CLIENTS.replace("ca.pem", "web-config.yml"), "web-config.yml contains no certificate"),
        (TLS.replace("server.key", "ca.pem"), "are not a certificate and its unencrypted key"),
        (TLS.replace("server.key", "none"), "none cannot be read: No such file or directory"),
        ("http_server_config: {headers: {Server: x}}", "http_server_config.headers.Server: is not supported"),
        (
            "http_server_config: {headers: {X-Frame-Options: no way}}",
            "X-Frame-Options: must be deny or sameorigin",
        ),
        (
            'http_server_config: {headers: {X-XSS-Protection: "a\\r\\nb: c"}}',
            "must be a text of printable ASCII",
        ),
        ("basic_auth_users: {a: secret}", "basic_auth_users.a: must be a password hashed with bcrypt"),
        (
            USERS.replace("$04$", f"${COST_MAX + 1}$"),
            "basic_auth_users.prometheus: must be a password hashed",
        ),
        ("a: b: secret", "not valid YAML in line 1"),
        ("a: 2026-13-01", "not valid YAML"),
        ("[" * 1000, "not valid YAML"),
        ("- a", "must contain keys such as `tls_server_config`"),
    ],
)
def test_an_invalid_file_is_one_clear_error_without_secrets(folder, text, problem):
    path = written(folder, text)
    with pytest.raises(WebConfigError) as raised:
        read_web_config(path)
    assert str(raised.value).startswith(f"{path}: ")
    assert problem in str(raised.value)
    assert "secret" not in str(raised.value)


def test_a_missing_file_is_one_clear_error(tmp_path):
    with pytest.raises(WebConfigError, match="cannot be read: No such file or directory"):
        read_web_config(tmp_path / "web-config.yml")


def test_certificates_are_beside_the_file_also_if_it_is_a_link(folder):
    (folder / "shared").mkdir()
    link = folder / "link.yml"
    link.symlink_to(written(folder / "shared", TLS))
    assert read_web_config(link).tls is not None


def test_the_versions_of_tls_and_the_check_of_clients_are_those_of_the_file(folder):
    default = read_web_config(written(folder, TLS)).tls
    assert (default.minimum_version, default.maximum_version) == (
        ssl.TLSVersion.TLSv1_2,
        ssl.TLSVersion.TLSv1_3,
    )
    assert default.verify_mode is ssl.CERT_NONE
    empty = read_web_config(written(folder, TLS + "  min_version:\n  client_ca_file:\n")).tls
    assert (empty.minimum_version, empty.verify_mode) == (default.minimum_version, ssl.CERT_NONE)
    chosen = "  min_version: TLS13\n  client_ca_file: ca.pem\n  client_auth_type: VerifyClientCertIfGiven\n"
    strict = read_web_config(written(folder, TLS + chosen)).tls
    assert (strict.minimum_version, strict.verify_mode) == (ssl.TLSVersion.TLSv1_3, ssl.CERT_OPTIONAL)
    old = read_web_config(written(folder, TLS + "  max_version: TLS12\n")).tls
    assert old.maximum_version is ssl.TLSVersion.TLSv1_2
