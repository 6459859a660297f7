"""Each example for a lasting watch is as gentle as the file that `canary init` writes."""

import tomllib
from collections.abc import Iterator

import pytest

from canary.cli.chat import _period_s
from canary.drivers.plugins import Drivers
from tests.docs.task import blocks
from tests.support.proving import ROOT

NOT_LASTING = {"gate.md", "write-a-driver.md"}


def texts() -> Iterator[tuple[str, str]]:
    for path in sorted(
        [ROOT / "regions.toml", *ROOT.glob("deploy/**/*.toml"), *ROOT.glob("examples/**/*.toml")]
    ):
        yield str(path.relative_to(ROOT)), path.read_text()
    for path in sorted([ROOT / "README.md", *ROOT.glob("docs/**/*.md")]):
        if path.name not in NOT_LASTING and "[shards." in (page := path.read_text()):
            yield from ((path.name, text) for info, text in blocks(page) if info.startswith("toml"))


def shards() -> Iterator[object]:
    for name, text in texts():
        for shard in tomllib.loads(text)["shards"].values() if "[shards." in text else ():
            if (recipe := ROOT / f"canary/recipes/{shard.get('driver')}.toml").exists():
                shard = tomllib.loads(recipe.read_text()) | shard
            if shard.keys() & {"url", "nodes"}:
                yield pytest.param(text, shard, id=name)


@pytest.mark.parametrize(("text", "shard"), list(shards()))
def test_an_example_limits_its_storage_and_its_rate(text, shard):
    document, driver = tomllib.loads(text), Drivers()[shard.get("driver", "stream")]
    assert shard.get("keep_heartbeats", driver.removes_heartbeats) or "# No `keep_heartbeats`: " in text
    if "://127." not in str(shard):  # a chat on this machine has no users to protect
        is_hosted = any(domain in str(shard) for domain in driver.hosted_domains)
        default_s = driver.hosted_period_s if is_hosted else driver.default_period_s
        period = shard.get("period") or document.get("heartbeat", {}).get("period", f"{default_s}s")
        senders = len(shard.get("nodes", ())) or shard.get("canaries", driver.default_canaries)
        regions = len(document["regions"]) if shard.get("send_from") == "all" else 1
        assert float(period.removesuffix("s")) >= _period_s(driver, senders * regions)
