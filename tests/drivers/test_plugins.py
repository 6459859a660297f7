"""Drivers are found by their entry points, canary's own and those of other packages."""

import sys
from pathlib import Path

import pytest
from click.shell_completion import BashComplete
from click.testing import CliRunner

from canary.cli import cli
from canary.cli.chat import Chat, ask
from canary.config import ConfigError, parse
from canary.drivers.net.tls import warn_once
from canary.drivers.network import ProxyError, Sockets
from canary.drivers.plugins import Drivers
from canary.recipes import RECIPES

PIGEON = """
from dataclasses import replace
from canary.capabilities import Option
from canary.drivers import stream

CAPABILITIES = replace(stream.CAPABILITIES, name="pigeon", options=(Option("loft", "Where they live."), Option("ring", "", "red")))
def open_driver(*given):
    return given
"""  # noqa: E501 - a line of another language
REGIONS = """
[regions.east]
watches = ["east"]
[shards.east]
driver = "pigeon"
loft = "attic"
secret_env = "A"
url = "http://a"
"""


@pytest.fixture
def install(tmp_path: Path, monkeypatch):
    """Return a function that installs another package's driver as pip would: a module, and metadata with an
    entry point.
    """

    def put(name: str, source: str) -> None:
        (tmp_path / f"{name}_driver.py").write_text(source)
        metadata = tmp_path / f"{name}-1.0.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n")
        (metadata / "entry_points.txt").write_text(f"[canary.drivers]\n{name} = {name}_driver\n")
        monkeypatch.syspath_prepend(tmp_path)
        monkeypatch.delitem(sys.modules, f"{name}_driver", raising=False)

    return put


def read(text: str):
    return parse(text, {"A": "secret"}, lambda _: "", Drivers())


def test_a_driver_of_another_package_is_found(install):
    install("pigeon", PIGEON)
    [shard] = read(REGIONS).shards
    assert (shard.driver.name, shard.options) == ("pigeon", {"loft": "attic", "ring": "red"})
    modules = ["browser", "centrifugo", "custom", "matrix", "pigeon", "stream", "xmpp"]
    assert list(Drivers()) == sorted([*modules, *RECIPES])
    given = shard, "drill", 2.5, "a network"
    assert Drivers().open(*given) == given


def test_a_missing_key_of_a_driver_is_reported(install):
    install("pigeon", PIGEON)
    with pytest.raises(ConfigError, match=r"shards\.east\.loft: missing"):
        read(REGIONS.replace('loft = "attic"\n', ""))


@pytest.mark.parametrize(
    "source",
    [
        "import nothing_of_that_name",
        "CAPABILITIES = None",
        "from canary.drivers.stream import CAPABILITIES, open_driver",  # another driver's name
    ],
)
def test_a_driver_that_cannot_be_loaded_is_the_only_reported_problem(install, source):
    install("pigeon", source)
    with pytest.raises(ConfigError) as caught:
        read(REGIONS)
    [problem] = caught.value.problems
    assert (problem.line, problem.path) == (5, "shards.east.driver")
    assert "the driver `pigeon` cannot be loaded" in problem.text


def test_an_address_without_tls_beyond_this_machine_is_one_warning(caplog):
    warn_once.cache_clear()
    nodes = 'nodes = { a = "https://a", b = "http://10.0.0.1:8800", c = "http://127.1.0.3:8800" }'
    text = REGIONS.replace("pigeon", "stream").replace('loft = "attic"', 'api_key = "k"')
    [shard] = read(text.replace('url = "http://a"', nodes)).shards
    for _ in range(2):
        Drivers().open(shard, "drill", 1.0, Sockets())
    (line,) = caplog.messages
    assert "http://10.0.0.1:8800 has no TLS" in line
    assert "eavesdropper" in line


def test_the_proxy_of_a_shard_applies_to_every_driver(monkeypatch):
    monkeypatch.setattr("canary.drivers.network.getproxies", lambda: {"http": "socks://127.0.0.1:1"})
    text = REGIONS.replace("pigeon", "stream").replace('loft = "attic"', 'api_key = "k"\nproxy = "env"')
    [shard] = read(text).shards
    with pytest.raises(ProxyError, match="HTTP_PROXY: this proxy is"):
        Drivers().open(shard, "drill", 1.0, Sockets())


COO = """
from canary.capabilities import InitialChannel
CAPABILITIES = replace(
    CAPABILITIES,
    schemes=("coo",),
    ports={"coo": 7},
    tls_schemes=("coo",),
    initial_channel=InitialChannel("sky:blue", "Clear the sky first."),
    initial_period_s=40,
    options=(Option("loft", "Where they live.", is_host=True), Option("ring", "Its colour.", "red", "gold")),
)
"""


def test_the_command_line_learns_all_about_a_driver_from_its_capabilities(install, tmp_path, monkeypatch):
    install("pigeon", PIGEON + COO)
    install("broken", "import nothing_of_that_name")
    path = tmp_path / "regions.toml"
    words = ["init", "a=coo://a.test", "--set=loft=attic", "--secret-env=A", "--offline", f"--config={path}"]
    assert CliRunner().invoke(cli, words, env={"A": "secret"}).exit_code == 0
    config = read(path.read_text())
    [shard] = config.shards
    assert (shard.driver.name, shard.channel, config.heartbeat.period_s) == ("pigeon", "sky:blue", 40)
    assert shard.options == {"loft": "attic", "ring": "gold"}
    assert "# Clear the sky first." in path.read_text()
    path.unlink()
    monkeypatch.chdir(tmp_path)
    for command in ("init", "check", "driver-check"):
        assert "pigeon" in CliRunner().invoke(cli, [command, "http://a", "--driver=x"]).output
        completions = BashComplete(cli, {}, "canary", "").get_completions([command, "--driver"], "p")
        assert [completion.value for completion in completions] == ["pigeon"]


def test_init_suggests_the_host_for_an_option_that_is_one(install):
    install("pigeon", PIGEON + COO)
    with CliRunner().isolation(input="\n\n"):
        chat = ask(Chat(("coo://a.test:9",), secret_env="A"), "")
    assert (chat.driver, chat.settings) == ("pigeon", {"loft": "a.test"})


def test_an_address_with_a_drivers_own_scheme_uses_the_proxy_and_is_no_warning(install, caplog):
    install("pigeon", PIGEON + COO)
    [shard] = read(REGIONS.replace("http://a", "coo://a") + 'proxy = "http://proxy.test:3128"').shards
    *_, network = Drivers().open(shard, "drill", 1.0, Sockets())
    assert network.proxy_to("coo://a").port == 3128
    assert caplog.messages == []
