"""The live page and the report of 20 shards and 12 pods, in a real Chromium on a phone and a desktop."""

import shutil
from pathlib import Path

import pytest

from canary.outputs.page.views import HERE
from tests.e2e.page_checks import IS_ON_SCREEN, OVERHANG
from tests.outputs.page.views_rig import page
from tests.support.large_fleet import HOMES, LARGE_SHARD, NEW_BUILD, scene

pytestmark = pytest.mark.e2e

SIZES = ((390, 844), (1400, 900))
PAGE_HEIGHT_MAX = 3900
FIRST_ROW = ".matrix:not(.regions) tbody tr:first-child"
VISIBLE_TEXTS = "[...document.querySelectorAll('%s')].filter(e => e.offsetHeight).map(e => e.innerText)"


def write_pages(name: str, folder: Path) -> None:
    views, status = scene(name).views(folder / "journal"), scene(name).status()
    addresses = {"page.css": "/page.css", "live.html": "/"}
    if status.incidents:
        addresses["report.html"] = f"/incident?id={status.incidents[0].id}"
    for file, address in addresses.items():
        (folder / file).write_text(page(views, address, status))


@pytest.mark.parametrize(
    "name", ["failing", *(pytest.param(name, marks=pytest.mark.long) for name in ("slow", "late"))]
)
def test_the_faulty_pod_is_visible_without_scrolling(chromium, tmp_path, name):
    write_pages(name, tmp_path)
    for width, height in SIZES:
        for file in ("report.html", "live.html"):
            chromium.open(tmp_path / file, width, height)
            (heading,) = chromium.evaluate(VISIBLE_TEXTS % f"{FIRST_ROW} th")
            assert heading.split() == ["…w6czb", NEW_BUILD]
            assert chromium.evaluate(OVERHANG) == []
        assert chromium.evaluate(IS_ON_SCREEN % f"{FIRST_ROW} :is(.bad, .slow)")
        assert chromium.evaluate(VISIBLE_TEXTS % ".board tbody .shard")[0] == LARGE_SHARD
        assert chromium.evaluate("document.documentElement.scrollHeight") < PAGE_HEIGHT_MAX


def test_each_healthy_shard_has_its_latency_and_a_filter_outlasts_an_update(chromium, tmp_path):
    write_pages("healthy", tmp_path)
    shutil.copy(HERE / "page.js", tmp_path)  # only here, because its warning would move the page
    for width, height in SIZES:
        chromium.open(tmp_path / "live.html", width, height)
        latencies = chromium.evaluate(VISIBLE_TEXTS % ".board td.took")
        assert [text.endswith(" ms") for text in latencies] == [True] * len(HOMES)
        assert chromium.evaluate("document.documentElement.scrollHeight") < PAGE_HEIGHT_MAX
        chromium.evaluate("var parts = {shards: document.getElementById('shards').innerHTML}")
        chromium.evaluate("document.getElementById('filter').focus()")
        chromium.ask("Input.insertText", text="East-05")
        assert chromium.evaluate(VISIBLE_TEXTS % ".board tbody .shard") == [LARGE_SHARD]
        assert chromium.evaluate("showParts(parts); true")
        assert chromium.evaluate(VISIBLE_TEXTS % ".board tbody .shard") == [LARGE_SHARD]
