"""Every kind of failure has a runbook, and the commands and queries in it are valid."""

import re
import shlex
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

import canary.cli
from canary.events import KIND_TEXTS, Kind
from canary.outputs.metrics.definitions import INSTRUMENTS
from canary.outputs.metrics.exposition import prometheus_name
from canary.rehearsal.catalogue import parse_catalogue
from tests.support.proving import ROOT

RUNBOOKS = ROOT / "docs" / "runbooks"
PAGES = sorted(path for path in RUNBOOKS.glob("*.md") if path.name != "index.md")
OF_THE_WATCH = {"blind", "budget-burn", "bug", "canary-silent", "clock", "coverage-lost", "people", "spool"}
PARTS = ("Do now", "Likely causes", "Look closer")
FAULTS = {
    fault.name: fault
    for fault in parse_catalogue((ROOT / "scenarios/catalogue/faults.toml").read_text()).faults
}


METRICS = {prometheus_name(instrument): instrument for instrument in INSTRUMENTS}


def lines(page: Path, language: str) -> list[str]:
    """Return the lines of all code blocks of this language."""
    fences = [token for token in MarkdownIt().parse(page.read_text()) if token.type == "fence"]
    return [line for fence in fences if fence.info == language for line in fence.content.splitlines()]


def test_every_kind_of_failure_has_a_runbook_and_there_are_no_others():
    assert {path.stem for path in PAGES} == {kind.value for kind in Kind} | OF_THE_WATCH | {"functions"}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_runbook_has_the_same_sections_and_starts_with_its_name(page):
    text = page.read_text()
    assert re.findall(r"^## (.*)$", text, re.MULTILINE) == list(PARTS)
    assert text.startswith(f"# {page.stem}: ")
    assert f"[{page.stem}]({page.name})" in (RUNBOOKS / "index.md").read_text()


@pytest.mark.parametrize("kind", Kind, ids=lambda kind: kind.value)
def test_a_runbook_has_the_title_that_the_commands_print(kind):
    assert (RUNBOOKS / f"{kind.value}.md").read_text().startswith(f"# {kind.value}: {KIND_TEXTS[kind]}\n")


@pytest.mark.parametrize("page", [*PAGES, RUNBOOKS / "index.md"], ids=lambda page: page.stem)
def test_every_command_in_a_runbook_exists(page):
    for command in [*lines(page, "sh"), *re.findall(r"`(canary [^`]+)`", page.read_text())]:
        program, name, *options = shlex.split(command)
        assert program == "canary"
        assert name in canary.cli.cli.commands
        if options:
            canary.cli.cli.commands[name].make_context(name, options)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_metric_and_label_in_the_query_of_a_runbook_exists(page):
    (query,) = lines(page, "promql")
    asked = [METRICS[name] for name in re.findall(r"canary_\w+", query)]
    labels = {label for instrument in asked for label in instrument.labels}
    assert asked
    assert set(re.findall(r"(\w+)=", query)) <= labels
    assert {label for by in re.findall(r"by \((.*?)\)", query) for label in by.split(", ")} <= labels


@pytest.mark.parametrize("kind", Kind, ids=lambda kind: kind.value)
def test_every_rehearsal_in_a_runbook_causes_the_failure_that_it_describes(kind):
    for name in re.findall(r"--only ([\w-]+)", (RUNBOOKS / f"{kind.value}.md").read_text()):
        assert FAULTS[name].kind == kind.value
