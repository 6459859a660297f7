"""How a canary on a Matrix homeserver gets its access token. In virtual time."""

import errno
import json
from functools import partial

import httpx
import pytest
import trio
from msgspec import structs

from canary.config import Secret
from canary.drivers import AttachError, LoginHeld, Unauthorized
from canary.drivers.logins import LockedOut
from canary.drivers.tokens import RETRY_S as TOKEN_RETRY_S
from tests.drivers.conftest import SHARD, open_and_close
from tests.drivers.matrixserver import Homeserver, at_path, open_on, prepare_on, refused


@pytest.fixture
def homeserver():
    return Homeserver()


@pytest.fixture
def opened(homeserver):
    return partial(open_on, homeserver)


# --- the registration secret --------------------------------------------------------------------------------


async def test_users_are_created_once_and_log_in_after_that(homeserver, canaries, autojump_clock):
    for _ in range(2):
        await prepare_on(homeserver, canaries)
    assert set(homeserver.passwords) == {canary.name for canary in canaries}
    assert len(set(homeserver.passwords.values())) == len(canaries)
    assert len(homeserver.asked("/register")) == 2 * len(canaries)
    assert len(homeserver.asked("/login")) == 2 * len(canaries)
    logins, registrations = (
        [json.loads(request.content) for request in homeserver.asked(path) if request.content]
        for path in ("/login", "/register")
    )
    assert {login["device_id"] for login in (*logins, *registrations)} == {"canary"}
    assert all(login["refresh_token"] for login in logins)
    assert not any("refresh_token" in registration for registration in registrations)  # Synapse may fail


async def test_a_worker_without_registration_is_reported_with_the_remedy(
    homeserver, canaries, autojump_clock
):
    main = "http://127.1.0.9:8800"

    def worker(request: httpx.Request) -> httpx.Response | None:
        is_admin = request.url.path.startswith("/_synapse/admin") and request.url.host != "127.1.0.9"
        return refused(404, "M_UNRECOGNIZED") if is_admin else None

    homeserver.odd = worker
    with pytest.raises(Unauthorized, match="set `admin_url` of shard `us-east`"):
        await prepare_on(homeserver, canaries)
    await prepare_on(homeserver, canaries, admin_url=main)


async def test_a_homeserver_that_fails_to_register_is_not_taken_for_a_worker(
    homeserver, canaries, autojump_clock
):
    homeserver.odd = at_path("/_synapse/admin", refused(500, "M_UNKNOWN"))
    with pytest.raises(AttachError) as caught:
        await prepare_on(homeserver, canaries)
    assert not isinstance(caught.value, Unauthorized), "another try may succeed"


async def test_a_homeserver_without_password_logins_registers_users(homeserver, canaries, autojump_clock):
    homeserver.odd = at_path("/login", refused(404, "M_UNRECOGNIZED"))
    await prepare_on(homeserver, canaries)
    assert set(homeserver.passwords) == {canary.name for canary in canaries}


@pytest.mark.parametrize(
    ("path", "answer", "remedy"),
    [
        ("/login", refused(403, "M_USER_DEACTIVATED"), "activate it again"),
        ("/register", refused(400, "M_USER_IN_USE"), "restore that secret, or rename the region"),
    ],
)
async def test_an_unusable_user_is_reported_with_its_own_remedy(
    homeserver, canaries, path, answer, remedy, autojump_clock
):
    homeserver.odd = lambda request: (
        answer if request.url.path.endswith(path) and request.method == "POST" else None
    )
    with pytest.raises(Unauthorized, match=remedy):
        await prepare_on(homeserver, canaries)


async def test_an_unknown_kind_of_login_is_reported(homeserver, canaries, autojump_clock):
    with pytest.raises(Unauthorized, match=r"`login` of shard .* is `password`; write `secret` or `tok"):
        await prepare_on(homeserver, canaries, login="password")
    assert homeserver.asked("/login") == []


async def test_a_wrong_secret_is_reported_without_showing_it(homeserver, canaries, autojump_clock):
    homeserver.secret = "another"
    with pytest.raises(Unauthorized, match="registration_shared_secret") as caught:
        await prepare_on(homeserver, canaries)
    assert SHARD.secret.reveal() not in str(caught.value)


async def test_a_secret_that_changes_during_a_run_replaces_the_users_passwords(
    opened, homeserver, canaries, beat, autojump_clock
):
    secrets = [homeserver.secret]
    changing = Secret(secrets[0], lambda: secrets[-1])
    async with opened(secret=changing) as driver:
        await driver.prepare(canaries[:2])
        for secret in ("the new registration secret", "the newest"):
            secrets.append(secret)
            homeserver.secret = secret
            await driver.prepare(canaries)  # at first the third user is new
            homeserver.tokens.clear()
            for canary in canaries:
                async with driver.attach(canary):
                    await driver.send(canary, beat(canary))
    async with opened(secret=changing) as driver:  # as after a restart
        await driver.prepare(canaries)


async def test_a_password_that_another_agent_has_changed_is_used(
    opened, homeserver, canaries, autojump_clock
):
    secrets = [homeserver.secret]
    changing = Secret(secrets[0], lambda: secrets[-1])
    async with opened(secret=changing) as first, opened(secret=changing) as second:
        for driver in (first, second):
            await driver.prepare(canaries[:1])
        homeserver.secret = "the new registration secret"
        secrets.append(homeserver.secret)
        for driver in (first, second):
            homeserver.tokens.clear()
            await open_and_close(driver.attach(canaries[0]))
    assert len(homeserver.asked("/account/password")) == 1


async def test_a_password_that_could_not_be_changed_remains_in_use(
    opened, homeserver, canaries, autojump_clock
):
    secrets = [homeserver.secret]
    failing = [httpx.Response(502)]
    homeserver.odd = lambda request: (
        failing.pop() if request.url.path.endswith("/account/password") and failing else None
    )
    main = "http://127.1.0.9:8800"  # workers do not change passwords
    async with opened(secret=Secret(secrets[0], lambda: secrets[-1]), admin_url=main) as driver:
        await driver.prepare(canaries[:1])
        secrets.append("the new registration secret")
        homeserver.secret = secrets[-1]
        for _ in range(2):
            homeserver.tokens.clear()
            await open_and_close(driver.attach(canaries[0]))
    requests = homeserver.asked("/account/password")
    assert [request.url.host for request in requests] == ["127.1.0.9"] * 2
    changes = [json.loads(request.content) for request in requests]
    assert [change["logout_devices"] for change in changes] == [False, False]
    assert homeserver.passwords[canaries[0].name] == changes[-1]["new_password"]


async def test_a_rate_limit_is_reported_although_users_cannot_be_registered(
    opened, homeserver, canaries, autojump_clock
):
    def answer(request: httpx.Request) -> httpx.Response | None:
        if request.url.path.endswith("/login"):
            return refused(429, "M_LIMIT_EXCEEDED", retry_after_ms=9000)
        return refused(404, "M_UNRECOGNIZED") if request.url.path.startswith("/_synapse") else None

    homeserver.odd = answer
    async with opened() as driver:
        for logins, error in ((1, LoginHeld), (1, LoginHeld), (2, LockedOut)):
            with pytest.raises(error, match="the limit is `rc_login`"):
                await driver.prepare(canaries[:1])
            assert len(homeserver.asked("/login")) == logins
            await trio.sleep(5)


async def test_new_users_are_registered_while_logins_are_limited(
    opened, homeserver, canaries, autojump_clock
):
    homeserver.odd = at_path("/login", refused(429, "M_LIMIT_EXCEEDED", retry_after_ms=324_000))
    await prepare_on(homeserver, canaries)
    async with opened() as driver:  # the users exist now, so they must log in
        for _ in range(20):
            with pytest.raises(LoginHeld, match=r"again in 324\.0 s; the limit is `rc_login` of Synapse"):
                await driver.prepare(canaries)
            await trio.sleep(2)
        assert len(homeserver.asked("/login")) == len(canaries)  # the wait outlasts the driver
        await trio.sleep(324 - 40)
        homeserver.odd = lambda _: None
        await driver.prepare(canaries)


async def test_kept_tokens_make_a_new_login_unnecessary(
    opened, homeserver, canaries, tmp_path, autojump_clock
):
    for _ in range(2):
        async with opened(sessions=str(tmp_path / "state" / "kept")) as driver:
            await driver.prepare(canaries)
            await open_and_close(driver.attach(canaries[0]))
    assert len(homeserver.asked("/login")) == len(canaries)
    assert (tmp_path / "state" / "kept").stat().st_mode & 0o777 == 0o700
    files = list((tmp_path / "state" / "kept").iterdir())
    assert [file.stat().st_mode & 0o777 for file in files] == [0o600] * len(canaries)
    files[0].write_text("{")
    files[0].with_suffix(".new").touch()  # as if the agent had been killed while it wrote
    homeserver.tokens.popitem()
    for _ in range(2):
        await prepare_on(homeserver, canaries, sessions=str(tmp_path / "state" / "kept"))
    assert len(homeserver.asked("/login")) <= len(canaries) + 2


async def test_a_login_succeeds_although_its_token_cannot_be_kept(
    homeserver, canaries, tmp_path, autojump_clock
):
    (tmp_path / f"{canaries[0].name}.json").mkdir()  # no file can take its place
    await prepare_on(homeserver, canaries[:1], sessions=str(tmp_path))
    assert homeserver.tokens


async def test_a_kept_token_is_not_sent_to_another_homeserver(homeserver, canaries, tmp_path, autojump_clock):
    for url in (canaries[0].url, "http://127.1.0.9:8800"):
        await prepare_on(homeserver, [structs.replace(canaries[0], url=url)], sessions=str(tmp_path))
    assert len(homeserver.asked("/login")) == 2


async def test_a_directory_that_cannot_keep_tokens_is_reported_before_a_login(
    opened, homeserver, canaries, tmp_path, monkeypatch, autojump_clock
):
    (tmp_path / "file").touch()
    async with opened(sessions=str(tmp_path / "file" / "kept")) as driver:
        with pytest.raises(
            Unauthorized, match=r"cannot keep access tokens in .*; correct `sessions` of shard"
        ):
            await driver.prepare(canaries)
        monkeypatch.setattr("os.access", lambda *_: False)  # root may write everywhere
    with pytest.raises(Unauthorized, match=f"cannot keep access tokens in {tmp_path}: no write permission"):
        await prepare_on(homeserver, canaries, sessions=str(tmp_path))
    assert homeserver.asked("/login") == []


# --- tokens that expire -------------------------------------------------------------------------------------


class Expiring(Homeserver):
    """A homeserver whose access tokens are renewed with refresh tokens."""

    changes_refresh_tokens = True

    def __init__(self) -> None:
        super().__init__()
        self.refresh_tokens: dict[str, str] = {}
        """User -> its valid refresh token."""

    def let_in(self, user: str) -> httpx.Response:
        return self.renewed(user, super().let_in(user))

    def renewed(self, user: str, answer: httpx.Response) -> httpx.Response:
        if self.changes_refresh_tokens or user not in self.refresh_tokens:
            self.refresh_tokens[user] = f"syr_{user}_{len(self.requests)}"
        more = {"refresh_token": self.refresh_tokens[user], "expires_in_ms": 60_000}
        return httpx.Response(200, json=answer.json() | more)

    async def answer(self, request: httpx.Request) -> httpx.Response:
        if not request.url.path.endswith("/refresh") or self.odd(request) is not None:
            return await super().answer(request)
        self.requests.append(request)
        refresh_token = json.loads(request.content)["refresh_token"]
        _, user, _ = refresh_token.split("_")
        if refresh_token != self.refresh_tokens[user]:
            return refused(401, "M_UNKNOWN_TOKEN")
        answer = self.renewed(user, super().let_in(user)).json()
        del answer["user_id"]  # only a login has it
        if not self.changes_refresh_tokens:
            del answer["refresh_token"]
        return httpx.Response(200, json=answer)


@pytest.mark.parametrize("changes_refresh_tokens", [True, False])
async def test_a_session_renews_its_token_before_it_expires(canaries, changes_refresh_tokens, autojump_clock):
    homeserver = Expiring()
    homeserver.changes_refresh_tokens = changes_refresh_tokens
    async with open_on(homeserver, admin_url="http://127.1.0.9:8800") as driver:
        await driver.prepare(canaries[:1])
        async with driver.attach(canaries[0]) as session:
            with trio.move_on_after(100):
                await anext(session.receipts())
    refreshes = homeserver.asked("/refresh")
    assert [request.url.host for request in refreshes] == ["127.1.0.9"] * 3  # a worker does not answer it
    assert len(homeserver.asked("/login")) == 1


async def test_a_renewal_that_fails_is_repeated_every_ten_seconds_while_the_token_is_valid(
    canaries, autojump_clock
):
    homeserver = Expiring()

    def fail(request: httpx.Request) -> httpx.Response | None:
        if not request.url.path.endswith("/refresh"):
            return None
        if len(homeserver.asked("/refresh")) == 2:
            raise httpx.ConnectError("") from OSError(errno.ENETUNREACH, "")
        return httpx.Response(502)

    homeserver.odd = fail
    async with open_on(homeserver) as driver:
        await driver.prepare(canaries[:1])
        async with driver.attach(canaries[0]) as session:
            with trio.move_on_after(55) as quiet:
                await anext(session.receipts())
    assert quiet.cancelled_caught
    assert len(homeserver.asked("/refresh")) in (2, 3)  # the session asks every 2 s whether it is time


async def test_a_kept_token_is_renewed_at_once(canaries, tmp_path, autojump_clock):
    """Its remaining life is not known."""
    homeserver = Expiring()
    for refreshes in (0, 1, 2):
        async with open_on(homeserver, sessions=str(tmp_path)) as driver:
            await driver.prepare(canaries[:1])
            async with driver.attach(canaries[0]) as session:
                with trio.move_on_after(5):
                    await anext(session.receipts())
        assert len(homeserver.asked("/refresh")) == refreshes
    assert len(homeserver.asked("/login")) == 1


@pytest.mark.parametrize(
    "answer",
    [
        refused(401, "M_UNKNOWN_TOKEN", soft_logout=True),
        refused(403, "M_FORBIDDEN"),
        refused(400, "M_UNKNOWN"),
        refused(404, "M_UNRECOGNIZED"),
        refused(429, "M_LIMIT_EXCEEDED"),
        refused(500, "M_UNKNOWN"),
        httpx.Response(403, text="blocked by the proxy"),
        httpx.Response(200, text="a start page"),
    ],
)
async def test_a_token_that_is_rejected_and_cannot_be_refreshed_leads_to_a_login(
    canaries, answer, autojump_clock
):
    homeserver = Expiring()
    homeserver.odd = at_path("/refresh", answer)
    async with open_on(homeserver) as driver:
        await driver.prepare(canaries[:1])
        homeserver.tokens.clear()
        await open_and_close(driver.attach(canaries[0]))
    assert len(homeserver.asked("/login")) == 2


class EndingLogins(Expiring):
    """A Synapse with `session_lifetime`: no token is valid longer than 100 s after the login."""

    def __init__(self) -> None:
        super().__init__()
        self.ends_at = 0.0
        self.lapsed = 0
        """The number of requests that came after the end of the login."""

    def let_in(self, user: str) -> httpx.Response:
        self.ends_at = trio.current_time() + 100
        return super().let_in(user)

    def renewed(self, user: str, answer: httpx.Response) -> httpx.Response:
        life_ms = min(60_000, int(1000 * (self.ends_at - trio.current_time())))
        return httpx.Response(200, json=super().renewed(user, answer).json() | {"expires_in_ms": life_ms})

    async def answer(self, request: httpx.Request) -> httpx.Response:
        if self.tokens and trio.current_time() > self.ends_at:
            self.lapsed += 1
            self.tokens.clear()
        if request.url.path.endswith("/refresh") and not self.tokens:
            return refused(403, "M_FORBIDDEN")
        return await super().answer(request)


@pytest.mark.parametrize("limited", [0, 2])
async def test_a_canary_logs_in_again_before_its_login_ends(canaries, limited, autojump_clock):
    homeserver = EndingLogins()
    async with open_on(homeserver) as driver:
        await driver.prepare(canaries[:1])
        limits = [refused(429, "M_LIMIT_EXCEEDED")] * limited
        homeserver.odd = lambda request: (
            limits.pop() if limits and request.url.path.endswith("/login") else None
        )
        async with driver.attach(canaries[0]) as session:
            with trio.move_on_after(300):
                await anext(session.receipts())
    assert (homeserver.lapsed, limits) == (0, [])
    assert 3 <= len(homeserver.asked("/login")) - 1 - limited <= 5


async def test_a_restart_after_the_end_of_a_kept_login_logs_in_again(canaries, tmp_path, autojump_clock):
    homeserver = EndingLogins()
    for _ in range(2):
        async with open_on(homeserver, sessions=str(tmp_path)) as driver:
            await driver.prepare(canaries[:1])
            async with driver.attach(canaries[0]):
                await trio.sleep(200)
    assert (homeserver.lapsed, len(homeserver.asked("/login"))) == (1, 2)


# --- tokens from outside ------------------------------------------------------------------------------------


def listed(homeserver: Homeserver, *canaries) -> str:
    for canary in canaries:
        homeserver.let_in(canary.name)
    return "\n".join(f"{canary.name}  {homeserver.tokens[canary.name]}" for canary in canaries)


async def test_listed_tokens_need_no_login_and_are_read_again_when_one_is_rejected(
    opened, homeserver, canaries, beat, autojump_clock
):
    secrets = [listed(homeserver, *canaries)]
    async with opened(secret=Secret(secrets[0], lambda: secrets[-1]), login="tokens") as driver:
        await driver.prepare(canaries)
        await driver.send(canaries[0], beat(canaries[0]))
        homeserver.tokens.clear()
        with pytest.raises(
            Unauthorized, match=r"rejects the access token .*; write a new one into the secret of shard"
        ):
            await open_and_close(driver.attach(canaries[0]))
        secrets.append(listed(homeserver, *canaries))
        await open_and_close(driver.attach(canaries[0]))
    assert homeserver.asked("/login") == homeserver.asked("/register") == []


async def test_a_program_may_issue_the_tokens(homeserver, canaries, tmp_path, mock_clock):
    mock_clock.rate = 1.0
    (tmp_path / "tokens").write_text(listed(homeserver, *canaries))
    command = ("awk", "-v", "user={user}", "$1 == user { print $2 }", str(tmp_path / "tokens"))
    async with open_on(homeserver, token_command=command) as driver:
        await driver.prepare(canaries)
        homeserver.tokens.clear()
        mock_clock.jump(TOKEN_RETRY_S)  # a newer token is kept although it is refused
        with pytest.raises(Unauthorized, match=r"check what `token_command` of shard .* issues"):
            await open_and_close(driver.attach(canaries[0]))
        (tmp_path / "tokens").write_text(listed(homeserver, *canaries))
        mock_clock.jump(TOKEN_RETRY_S)
        await open_and_close(driver.attach(canaries[0]))
    assert homeserver.asked("/login") == homeserver.asked("/register") == []


async def test_a_missing_or_invalid_token_is_reported_with_the_remedy(homeserver, canaries, autojump_clock):
    some = listed(homeserver, *canaries[:2])
    with pytest.raises(Unauthorized, match=f"add a line `{canaries[2].name} TOKEN` to the secret"):
        await prepare_on(homeserver, canaries, secret=Secret(f"spare\n\n{some}"), login="tokens")
    with pytest.raises(
        Unauthorized, match=r"M_UNKNOWN_TOKEN.*; the access token of the test client .* is not valid"
    ):
        await prepare_on(homeserver, canaries[:1], secret=Secret(f"{canaries[0].name} wrong"), login="tokens")
    homeserver.odd = lambda request: refused(403, "M_FORBIDDEN")  # the user is locked
    with pytest.raises(
        Unauthorized, match=r"M_FORBIDDEN.*; the access token of the test client .* is not valid"
    ):
        await prepare_on(homeserver, canaries[:2], secret=Secret(some), login="tokens")


async def test_an_outsider_with_the_user_of_a_member_is_refused(opened, homeserver, canaries, autojump_clock):
    member, outsider = canaries[0], canaries[1]
    token = listed(homeserver, member).split()[1]
    secret = Secret(f"{member.name} {token}\n{outsider.name} {token}")
    async with opened(secret=secret, login="tokens") as driver:
        await driver.prepare([member])
        with pytest.raises(Unauthorized, match=f"give {outsider.name} a user of its own"):
            await open_and_close(driver.attach(structs.replace(outsider, member=False)))


async def test_an_authentication_service_is_named_if_users_cannot_be_registered(
    homeserver, canaries, autojump_clock
):
    def delegated(request: httpx.Request) -> httpx.Response | None:
        if request.url.path == "/_matrix/client/v1/auth_metadata":
            return httpx.Response(200, json={"issuer": "https://account.example.com/"})
        is_login = request.url.path.startswith("/_synapse/admin")
        return refused(404, "M_UNRECOGNIZED") if is_login else None

    homeserver.odd = delegated
    with pytest.raises(Unauthorized, match=r"authentication service; give shard .* access tokens"):
        await prepare_on(homeserver, canaries)
