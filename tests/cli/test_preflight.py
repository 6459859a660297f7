"""What is tried before a reload, and by `canary config`.

`test_reload.py` tries wrong credentials on a real cluster.
"""

from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
import trio

from canary.cli.preflight import ShardRefused, check_changed_shards
from canary.config import parse
from canary.drivers import Unauthorized, Unreachable
from canary.drivers.plugins import Drivers
from canary.outputs.web.http_server import bind
from canary.plan import make_plan
from tests.support.proving import invoke

CONFIG = """\
[regions.r]
watches = ["s"]
[shards.s]
region = "r"
api_key = "old"
secret_env = "SECRET"
nodes = { a = "http://127.0.0.1:1", b = "http://127.0.0.1:2" }
"""
NEW_KEY, NEW_URL = CONFIG.replace("old", "new"), CONFIG.replace(":2", ":3")
DOWN, REJECTS, SILENT = Unreachable("refused"), Unauthorized("rejected", "check the key"), None


def plan(text: str):
    return make_plan(parse(text, {"SECRET": "s"}, str, Drivers()), Random())


@pytest.mark.parametrize(
    ("text", "troubles", "problem"),
    [
        (CONFIG.replace("[regions", '[journal]\nkeep = "1d"\n[regions'), {"1": DOWN, "2": DOWN}, ""),
        (NEW_KEY, {"2": DOWN}, ""),
        (NEW_KEY, {"2": SILENT}, ""),
        (NEW_URL, {"1": DOWN}, ""),
        (NEW_KEY, {"1": DOWN, "2": DOWN}, "shard s: refused; correct its settings"),
        (NEW_KEY, {"2": REJECTS}, "check the key"),
        (NEW_URL, {"3": DOWN}, "shard s: refused; correct its settings"),
        (NEW_URL, {"3": SILENT}, "127.0.0.1:3 did not complete the connection within 20 s"),
    ],
)
async def test_a_reload_fails_by_what_has_changed_and_not_by_an_outage(
    monkeypatch, autojump_clock, text, troubles, problem
):
    class Chat:
        async def prepare(self, canaries):
            pass

        @asynccontextmanager
        async def attach(self, canary):
            if canary.url[-1] in troubles:
                raise troubles[canary.url[-1]] or await trio.sleep_forever()
            yield SimpleNamespace(node="n1")

    @asynccontextmanager
    async def open_chat(*_):
        yield Chat()

    monkeypatch.setattr(Drivers, "open", open_chat)
    refused = ""
    try:
        await check_changed_shards(plan(text), plan(CONFIG), None)
    except* ShardRefused as errors:
        refused = str(errors.exceptions[0])
    assert problem in refused
    assert bool(refused) == bool(problem)


def config_with(place: Path, metrics: str):
    (place / "regions.toml").write_text(f"{CONFIG}[metrics]\n{metrics}")
    return invoke("config", cwd=place, SECRET="s" * 32)


def test_canary_config_reads_the_web_configuration(tmp_path):
    (tmp_path / "web.yml").write_text("tls_server_config: {cert_file: missing.pem, key_file: missing.key}")
    done = config_with(tmp_path, 'web_config_file = "web.yml"')
    assert done.code == 2
    assert "missing.pem cannot be read" in done.stderr


@pytest.mark.usefixtures("rough_promises")
def test_canary_config_refuses_an_address_of_another_machine_and_mentions_a_port_in_use(tmp_path):
    done = config_with(tmp_path, 'listen = "192.0.2.1:9464"')
    assert done.code == 2
    assert "cannot listen on 192.0.2.1:9464" in done.stderr
    with bind("127.0.0.1:0") as taken:
        port = taken.getsockname()[1]
        done = config_with(tmp_path, f'listen = "127.0.0.1:{port}"')
    assert done.code == 0
    assert f"Port {port} is in use." in done.stdout


def test_canary_config_refuses_a_value_that_the_driver_would_refuse(tmp_path):
    (tmp_path / "regions.toml").write_text(
        CONFIG.replace('api_key = "old"', 'driver = "matrix"\nlogin = "token"')
    )
    done = invoke("config", cwd=tmp_path, SECRET="s")
    assert done.code == 2
    assert "login: must be one of secret, tokens; did you mean `tokens`?" in done.stderr
