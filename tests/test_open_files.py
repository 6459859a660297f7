"""The limit on open files. Each test lowers it in a child process, because a hard limit cannot be raised."""

import subprocess
import sys
from random import Random
from textwrap import dedent

import pytest

from canary.agent import _within_open_files
from canary.loading.config_file import load_config
from canary.plan import make_plan

pytestmark = pytest.mark.slow


def with_limits(soft: int, hard: int, code: str) -> str:
    start = f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard}))\n"
    done = subprocess.run(
        [sys.executable, "-c", start + dedent(code)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_the_soft_limit_is_raised_and_only_the_hard_one_refuses_clients():
    code = """
        from canary.open_files import TooFewFiles, make_room
        make_room(100)
        print(resource.getrlimit(resource.RLIMIT_NOFILE))
        try:
            make_room(200)
        except TooFewFiles as error:
            print(error.exit_code, error)
    """
    limits, refusal = with_limits(30, 200, code).split("\n")
    assert limits == "(200, 200)"
    assert refusal.startswith("2 the hard limit on open files is 200")
    assert "LimitNOFILE=4096" in refusal


def test_test_clients_that_connect_at_once_leave_descriptors_for_others():
    code = """
        import socket, trio
        from canary.drivers import OwnFault
        from canary.drivers.network import Sockets, dial

        async def main(port):
            network, streams, faults = Sockets(), [], set()

            async def connect():
                try:
                    streams.append(await dial(network, f"http://127.0.0.1:{port}"))
                except OwnFault as fault:
                    faults.add(str(fault))

            async with trio.open_nursery() as nursery:
                for _ in range(100):
                    nursery.start_soon(connect)
            alerts = [await trio.open_tcp_stream("127.0.0.1", port) for _ in range(20)]
            print(len(streams) > 30, len(alerts), *faults)

        with socket.create_server(("127.0.0.1", 0), backlog=128) as server:
            trio.run(main, server.getsockname()[1])
    """
    assert with_limits(64, 64, code) == "True 20 this machine cannot connect: Too many open files"


def reserve_of(path: str) -> str:
    lines: list[str] = []
    plan = _within_open_files(make_plan(load_config(path), Random(1)), lines.append)
    return f"{''.join(canary.shard for canary in plan.reserve)} {len(lines)}"


def test_a_low_hard_limit_shortens_the_reserve_of_each_shard(tmp_path, monkeypatch):
    monkeypatch.setenv("SECRET", "secret")
    shard = 'driver = "stream"\napi_key = "key"\nsecret_env = "SECRET"\nurl = "http://127.0.0.1:1"\n'
    (path := tmp_path / "regions.toml").write_text(f"[shards.a]\n{shard}[shards.b]\n{shard}")
    code = f"from {__name__} import reserve_of; print(reserve_of('{path}'))"
    assert with_limits(87, 87, code) == "aabb 1"
    shards, lines = with_limits(75, 1024, code).split()
    assert (len(shards) > 10, lines) == (True, "0")
