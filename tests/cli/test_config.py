"""`canary config` prints one screen."""

import re

import pytest

from canary.cli.actions.costs import is_hosted
from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.outputs.console.terminal import wrap
from tests.support.proving import invoke

SECRET = "s" * 32


def fleet_text(shards: int, url: str = "https://chat.example.com") -> str:
    names = [f"shard-{number}" for number in range(shards)]
    tables = [
        f'[shards.{name}]\nregion = "eu"\nurl = "{url}"\napi_key = "{name}"\nsecret_env = "SECRET"\nfunctions = ["edit"]\n'
        for name in names
    ]
    return f"[regions.eu]\nwatches = {names}\n{''.join(tables)}"


def test_twenty_shards_with_the_usual_warnings_fit_a_terminal_of_80_by_24(tmp_path):
    (tmp_path / "regions.toml").write_text(fleet_text(20))
    shown = invoke("config", cwd=tmp_path, SECRET=SECRET).stdout
    assert len(wrap(shown, 80).splitlines()) < 24
    words = " ".join(shown.split())
    assert "shard-3 one address eu text + 1" in words
    assert "16 more" in words
    assert "no message arrives 6 s" in words
    assert "a typical function stops" in words
    assert "Warning: No alert destination is set" in words
    assert "Warning: No control target is set" in words


@pytest.mark.usefixtures("rough_promises")
def test_the_details_of_a_complete_configuration_have_each_function_and_no_warning(tmp_path):
    more = '[agent]\ncontrol = ["https://example.com"]\n[alerts.oncall]\nkind = "alertmanager"\nurl = "http://127.0.0.1:1"\n'
    (tmp_path / "regions.toml").write_text(fleet_text(1) + more)
    shown = invoke("config", "--details", cwd=tmp_path, SECRET=SECRET).stdout
    assert "Alerts go to oncall." in shown
    assert re.search(r"edit +50 s +page +\d+ s +shard-0", shown)
    assert "Warning" not in shown
    assert "Billed" not in shown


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
