"""Tokens are signed with any secret that a chat accepts, or come from a program, whose failures name the
program.
"""

import errno
import os
import time
from collections.abc import Callable
from dataclasses import replace
from itertools import accumulate
from pathlib import Path

import jwt
import pytest
import trio
import trio.testing

from canary.config import Secret
from canary.drivers import AttachError, LookFailed, OwnFault, Part, SendRefused, matrix
from canary.drivers.network import Sockets
from canary.drivers.tokens import COMMANDS_MAX, IssuedTokens, sign_token
from tests.drivers.conftest import SHARD
from tests.support.proving import HANG_S

COMMAND_S, EXPIRY_S, RETRY_S = 5.0, 10.0, 5.0
OUTPUT_BYTES_MAX = 8192
"""The limits are written as numbers here, so that a changed one fails a test."""


def test_a_token_is_signed_with_the_secret():
    """The secret is shorter than PyJWT recommends, which is the chat's decision."""
    token = sign_token({"sub": "tweety"}, Secret("short"))
    assert jwt.get_unverified_header(token)["alg"] == "HS256"
    with pytest.warns(match="below the minimum"):
        assert jwt.decode(token, jwt.Key.from_secret("short")) == {"sub": "tweety"}


@pytest.mark.parametrize("context", [AttachError, SendRefused, LookFailed])
def test_a_secret_that_is_a_private_key_is_reported(context):
    """The file of the secret may be replaced by a wrong one while the agent runs."""
    with pytest.raises(context, match="cannot sign tokens") as refused:
        sign_token({}, Secret("-----BEGIN PRIVATE KEY-----\nABC\n-----END PRIVATE KEY-----"))
    assert "ABC" not in str(refused.value)


# --- tokens from a program ----------------------------------------------------------------------------------

KEY = "k" * 32


@pytest.fixture
def issued(tmp_path: Path) -> Callable[..., IssuedTokens]:
    """Return a function that makes the tokens of a program, which is given as the body of a shell script.

    In the script `$1` is the user, and `run` adds a line to a file whenever the script runs.
    """

    def make(script: str) -> IssuedTokens:
        path = tmp_path / "issue"
        path.write_text(f"#!/bin/sh\nrun() {{ echo run >> {tmp_path}/runs; }}\n{script}\n")
        path.chmod(0o755)
        return IssuedTokens(replace(SHARD, token_command=(str(path), "{user}")), Sockets())

    return make


def token(life_s: float | None = 3600, user: str = "tweety") -> str:
    expiry = {} if life_s is None else {"exp": time.time() + life_s}
    return jwt.encode({"user_id": user, **expiry}, jwt.Key.from_secret(KEY))


def is_running(pid: int) -> bool:
    status = Path(f"/proc/{pid}/status")
    return status.exists() and "State:\tZ" not in status.read_text()  # a zombie has ended


def runs(tmp_path: Path) -> int:
    return (tmp_path / "runs").read_text().count("run")


async def test_the_program_gets_the_user_as_an_argument_and_no_shell_reads_it(tmp_path):
    command = ("cat", f"{tmp_path}/id={{user}}")
    tokens = IssuedTokens(replace(SHARD, token_command=command), Sockets())
    for user in ("tweety", "$HOME; `id`"):
        issued = jwt.encode({"user_id": user}, jwt.Key.from_secret(KEY))
        (tmp_path / f"id={user}").write_text(issued)
        assert await tokens.user(user) == issued


async def test_the_program_does_not_read_the_input_of_the_agent(issued):
    ours, (read, write) = os.dup(0), os.pipe()
    try:
        os.dup2(read, 0)
        os.write(write, b"typed by the operator")
        os.close(write)
        assert (await issued(f"cat; echo {token()}").user("tweety")).startswith("eyJ")
    finally:
        os.dup2(ours, 0)
        os.close(ours)
        os.close(read)


@pytest.mark.parametrize("life_s", [3600, None])
async def test_concurrent_calls_share_one_run_and_its_token_is_kept(issued, tmp_path, life_s):
    tokens, got = issued(f"run; sleep 0.1; echo {token(life_s)}"), []

    async def get() -> None:
        got.append(await tokens.user("tweety"))

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(get)
    await get()
    assert len(got) == 6
    assert len(set(got)) == runs(tmp_path) == 1


async def test_a_token_is_renewed_at_half_of_its_life_and_sent_until_it_almost_expires(
    issued, tmp_path, mock_clock
):
    mock_clock.rate = 1.0
    tokens = issued(f"run; echo {token(3600)}")
    for jump_s, may_wait, expected in (
        (0, True, 1),
        (1700, True, 1),
        (200, False, 1),
        (0, True, 2),
        (3500, False, 2),
        (95, False, 3),  # it would expire within 10 s
    ):
        mock_clock.jump(jump_s)
        await tokens.user("tweety", may_wait=may_wait)
        assert runs(tmp_path) == expected


@pytest.mark.parametrize("may_wait", [True, False])
@pytest.mark.parametrize("used_s", [RETRY_S - 1, EXPIRY_S - 1])
async def test_a_token_of_a_short_life_is_replaced_as_soon_as_it_expires(
    issued, tmp_path, mock_clock, used_s, may_wait
):
    """That is before half of its life is over, and may be before a program that failed would run again."""
    mock_clock.rate = 1.0
    tokens = issued(f"run; echo {token(EXPIRY_S + used_s)}")
    for expected in (1, 2):
        await tokens.user("tweety", may_wait=may_wait)
        assert runs(tmp_path) == expected
        mock_clock.jump(used_s)


async def test_a_program_that_failed_runs_again_after_a_pause_that_grows(issued, tmp_path, mock_clock):
    mock_clock.rate = 1.0
    tokens = issued(f"run; n=$(wc -l < {tmp_path}/runs); [ $n = 3 ] && echo {token()} || exit $n")
    for code in (1, 1, 2, 2, 2, 2):
        with pytest.raises(AttachError, match=f"exit code {code}"):
            await tokens.user("tweety")
        mock_clock.jump(RETRY_S / 2)
    assert (await tokens.user("tweety")).startswith("eyJ")


async def test_only_so_many_programs_run_at_a_time(issued, tmp_path, mock_clock):
    """Each program waits until all that may run have begun.

    The clock stands still, so none of them times out.
    """
    full = f"until [ $(grep -c + {tmp_path}/steps) -ge {COMMANDS_MAX} ]; do sleep 0.02; done"
    tokens = issued(f"echo + >> {tmp_path}/steps; {full}; sleep 0.2; echo - >> {tmp_path}/steps")

    async def get(user: str) -> None:
        with pytest.raises(AttachError):
            await tokens.user(user)

    async with trio.open_nursery() as nursery:
        for user in range(COMMANDS_MAX + 2):
            nursery.start_soon(get, str(user))
    steps = (tmp_path / "steps").read_text().split()
    assert max(accumulate(1 if step == "+" else -1 for step in steps)) == COMMANDS_MAX


async def test_a_send_does_not_wait_while_another_call_renews_the_token(issued, tmp_path, mock_clock):
    tokens = issued(f"run; [ $(wc -l < {tmp_path}/runs) = 1 ] || sleep 60; echo {token()}")
    first = await tokens.user("tweety")
    mock_clock.jump(1900)  # more than half of its life
    async with trio.open_nursery() as nursery:
        nursery.start_soon(tokens.user, "tweety")
        await trio.testing.wait_all_tasks_blocked()
        assert await tokens.user("tweety", may_wait=False) == first
        assert tokens._running["tweety"].locked()
        nursery.cancel_scope.cancel()


async def test_a_valid_token_is_used_while_the_program_fails(issued, tmp_path, mock_clock):
    tokens = issued(f"run; [ $(wc -l < {tmp_path}/runs) = 1 ] && echo {token()}")
    first = await tokens.user("tweety")
    mock_clock.jump(1900)  # more than half of its life
    assert await tokens.user("tweety") == first
    assert runs(tmp_path) == 2


@pytest.mark.parametrize("may_wait", [True, False])
async def test_a_refused_token_is_replaced_unless_it_is_new(issued, tmp_path, mock_clock, may_wait):
    tokens = issued(f"run; echo {token()}")
    refused = await tokens.user("tweety")
    tokens.renew(refused)
    await tokens.user("tweety", may_wait=may_wait)
    assert runs(tmp_path) == 1
    mock_clock.jump(RETRY_S)
    tokens.renew("another")
    await tokens.user("tweety", may_wait=may_wait)
    assert runs(tmp_path) == 1
    tokens.renew(refused)
    await tokens.user("tweety", may_wait=may_wait)
    assert runs(tmp_path) == 2


async def test_the_program_and_its_children_end_with_a_call_that_is_cancelled(issued, tmp_path):
    child = tmp_path / "child"
    tokens = issued(f"sleep 60 & echo $! > {child}.new; mv {child}.new {child}; wait")
    with trio.fail_after(HANG_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tokens.user, "tweety")
            while not child.exists():  # noqa: ASYNC110 - a file gives no signal
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
        while is_running(int(child.read_text())):  # noqa: ASYNC110 - nor does the process of another one
            await trio.sleep(0.01)


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("echo one >&2; echo no such user >&2; exit 3", "exit code 3: no such user"),
        ("yes | head -c 20000 >&2; echo no such user >&2; exit 3", "exit code 3: no such user"),
        ("exit 1", "exit code 1: no error output"),
        ("kill -9 $$", "exit code -9: no error output"),
        ("true", "its output is not a JSON Web Token"),
        ("echo a secret that is no token", "its output is not a JSON Web Token"),
        (f"echo {token()} {token()}", "its output is not a JSON Web Token"),
        (
            f"echo {jwt.encode({'exp': 'soon'}, jwt.Key.from_secret(KEY))}",
            "its output is not a JSON Web Token",
        ),
        (f"echo {jwt.encode({'exp': [1]}, jwt.Key.from_secret(KEY))}", "its output is not a JSON Web Token"),
        ("yes", f"its output is larger than {OUTPUT_BYTES_MAX >> 10} KiB"),
        (f"echo {token(user='sylvester')}", "the claim `user_id` of its token is not this user"),
        ("sleep 60 & echo $! > child.new; mv child.new child; wait", "it did not end within 5 s"),
    ],
)
async def test_a_failure_names_the_program_and_not_the_chat(
    issued, tmp_path, monkeypatch, nursery, mock_clock, script, reason
):
    async def let_the_time_run_out() -> None:
        while not child.exists() or trio.lowlevel.current_statistics().seconds_to_next_deadline > COMMAND_S:
            await trio.to_thread.run_sync(time.sleep, 0.01)
        mock_clock.jump(COMMAND_S)

    child = tmp_path / "child"
    if "sleep" in script:
        nursery.start_soon(let_the_time_run_out)
    monkeypatch.chdir(tmp_path)
    tokens = issued(f"run; {script}")
    for kind in (AttachError, SendRefused, LookFailed):
        with pytest.raises(kind) as caught:
            await tokens.user("tweety")
        assert str(caught.value).startswith(f"`token_command` ({tmp_path}/issue) failed: ")
        assert f"{reason}; shard `us-east` was not asked" in str(caught.value)
        assert "eyJ" not in str(caught.value)
        assert "a secret" not in str(caught.value)
        assert not caught.value.violation
    assert runs(tmp_path) == 1, "a program that fails is not run for every heartbeat"
    if child.exists():
        mock_clock.rate = 1.0
        with trio.fail_after(HANG_S):
            while is_running(int(child.read_text())):  # noqa: ASYNC110 - the process of another one gives no signal
                await trio.sleep(0.01)


async def test_a_token_that_expires_within_ten_seconds_is_not_used(issued):
    tokens = issued(f"echo {token(life_s=9)}")
    with pytest.raises(AttachError, match="its token expires within 10 s by this machine's clock"):
        await tokens.user("tweety")


async def test_a_program_that_is_missing_is_reported():
    tokens = IssuedTokens(replace(SHARD, token_command=("/missing/program", "{user}")), Sockets())
    with pytest.raises(AttachError, match=r"/missing/program.*cannot be started: No such file"):
        await tokens.user("tweety")


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN])
async def test_a_machine_that_can_start_no_program_is_at_fault_itself(issued, monkeypatch, number):
    async def open_process(*_: object, **__: object) -> None:
        raise OSError(number, "no resources")

    monkeypatch.setattr(trio.lowlevel, "open_process", open_process)
    with pytest.raises(OwnFault, match="cannot start a program: no resources") as fault:
        await issued("").user("tweety")
    assert fault.value.part is Part.MACHINE


async def test_a_chat_without_json_web_tokens_accepts_any_printable_word_which_never_expires(
    tmp_path, mock_clock
):
    mock_clock.rate = 1.0
    shard = replace(SHARD, driver=matrix.CAPABILITIES, token_command=("echo", "syt_{user}~1"))
    assert await IssuedTokens(shard, Sockets()).user("tweety") == "syt_tweety~1"
    for output in ("two words", "", "ü"):
        tokens = IssuedTokens(replace(shard, token_command=("echo", output)), Sockets())
        with pytest.raises(AttachError, match="its output is not a token"):
            await tokens.user("tweety")
