"""`canary config` prints one screen."""

import re

import pytest

from canary.cli.actions.costs import is_hosted
from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.outputs.console.terminal import wrap
from tests.support.ports import free_port
from tests.support.proving import invoke

SECRET = "s" * 32


def fleet_text(shards: int, url: str = "https://chat.example.com") -> str:
    names = [f"shard-{number}" for number in range(shards)]
    tables = [
        f'[shards.{name}]\nregion = "eu"\nurl = "{url}"\napi_key = "{name}"\nsecret_env = "SECRET"\n'
        'functions = ["edit"]\n'
        'keep_heartbeats = "1d"\n'
        for name in names
    ]
    return f"[regions.eu]\nwatches = {names}\n{''.join(tables)}"


def test_twenty_shards_with_the_usual_warnings_fit_a_terminal_of_80_by_24(tmp_path):
    (tmp_path / "regions.toml").write_text(fleet_text(20))
    shown = invoke("config", cwd=tmp_path, SECRET=SECRET).stdout
    assert len(wrap(shown, 80).splitlines()) < 24
    words = " ".join(shown.split())
    assert re.search(r"at most \d+ connections", words)
    assert "shard-3 one address eu text + 1" in words
    assert "16 more" in words
    assert "no message arrives 6 s" in words
    assert "a typical function stops" in words
    assert "Warning: No alert destination is set" in words
    assert "Warning: If this machine's own network fails" in words


@pytest.mark.usefixtures("rough_promises")
def test_the_details_of_a_complete_configuration_have_each_function_and_no_warning(tmp_path):
    more = '[agent]\ncontrol = ["https://example.com"]\n[alerts.oncall]\nkind = "alertmanager"\nurl = "http://127.0.0.1:1"\n'
    (tmp_path / "regions.toml").write_text(fleet_text(1) + more)
    shown = invoke("config", "--details", cwd=tmp_path, SECRET=SECRET).stdout
    assert "Alerts go to oncall." in shown
    assert re.search(r"edit +50 s +page +\d+ s +shard-0", shown)
    assert "Warning" not in shown
    assert "Estimated monthly use" not in shown


@pytest.mark.parametrize(
    ("host", "hosted"),
    [
        ("chat.stream-io-api.com", True),
        ("Chat-Proxy-Dublin.Stream-IO-API.com.:443", True),
        ("my-stream-io-api.com", False),
        ("stream-io-api.com.example.com", False),
    ],
)
def test_only_the_domain_of_the_provider_is_hosted(host, hosted):
    config = parse(fleet_text(1, f"https://{host}"), {"SECRET": SECRET}, lambda _: "", Drivers())
    assert is_hosted(config.shards[0]) is hosted


@pytest.mark.usefixtures("rough_promises")
@pytest.mark.parametrize("listens", [True, False])
def test_peers_without_an_address_to_listen_on_cause_a_warning(tmp_path, listens):
    peers = '[agent]\npeers = ["http://127.0.0.1:1"]\n'
    metrics = f'[metrics]\nlisten = "127.0.0.1:{free_port()}"\n' if listens else ""
    (tmp_path / "regions.toml").write_text(fleet_text(1) + peers + metrics)
    shown = invoke("config", cwd=tmp_path, SECRET=SECRET).stdout
    assert ("Warning: [agent] peers is set" in shown) is not listens


@pytest.mark.parametrize(
    ("options", "warns"), [((), True), (("--listen", "127.0.0.1:9464"), False), (("--for", "1m"), False)]
)
def test_a_permanent_agent_gives_that_warning_at_its_start(tmp_path, options, warns):
    """A journal that is a folder ends the run before it connects."""
    peers = '[agent]\npeers = ["http://127.0.0.1:1"]\n'
    (tmp_path / "regions.toml").write_text(fleet_text(1, "http://127.0.0.1:1") + peers)
    (tmp_path / "canary.sqlite").mkdir()
    done = invoke("run", *options, cwd=tmp_path, SECRET=SECRET)
    assert (done.code, "[agent] peers is set" in done.stderr) == (2, warns)
