"""The generated pages are up to date."""

import json
import re

import jsonschema
import pytest
import yaml

from canary import config
from canary.drivers.plugins import Drivers
from canary.events import Change, IncidentChanged, ProbeFact, Sent
from canary.outputs.alerts.receivers import RECEIVERS
from canary.outputs.log.lines import json_line
from tests.outputs.records import alarm, heartbeat, incident, settled
from tools import python_interface
from tools.reference import FILES, chart, keys, schemas
from tools.reference.drivers import FIXED
from tools.reference.needs import FIRST, NEEDS
from tools.reference.text import MADE, ROOT, prose, table


@pytest.mark.parametrize("path", FILES)
def test_the_committed_file_equals_the_generated_one(path):
    assert (ROOT / path).read_text() == FILES[path](), f"renew {path} with: make reference"


def test_the_rules_for_the_prometheus_operator_are_those_for_prometheus_with_other_severities():
    rules = re.sub(r'(severity(: |="))critical', r"\1page", chart.rules())
    rules = re.sub(r'(severity(: |="))warning', r"\1ticket", rules)
    assert yaml.safe_load(rules) == yaml.safe_load(chart.RULES.read_text())


def test_every_page_that_is_marked_as_generated_has_a_generator():
    marked = [page for page in (ROOT / "docs").rglob("*.md") if MADE in page.read_text()]
    assert {str(page.relative_to(ROOT)) for page in marked} <= FILES.keys()


def test_every_key_that_the_shipped_configuration_has_is_in_the_reference():
    page = keys.configuration()
    shipped = config.keys((ROOT / "regions.toml").read_text(), Drivers())
    ends = {path.rpartition(".")[2] for path, key in shipped.items() if "a table" not in key.words}
    assert ends - {"singapore", "us-east"} <= {
        key.rpartition(".")[2]
        for line in page.splitlines()
        if line.startswith("| `")
        for key in re.findall("`(.*?)`", line.split(" | ")[0])
    }


def test_a_key_without_a_sample_configuration_is_an_error():
    samples = tuple(sample.replace("runbook", "# runbook") for sample in keys.SAMPLES)
    with pytest.raises(SystemExit, match=r"Alerts\.runbook"):
        keys.found_keys(samples)


def test_a_key_without_a_description_is_an_error():
    with pytest.raises(SystemExit, match=r"shards\.NAME\.new"):
        keys.meaning("shards.NAME.new")


def test_a_key_that_does_not_say_when_it_is_needed_is_an_error():
    with pytest.raises(SystemExit, match=r"shards\.NAME\.new"):
        keys._need("shards.NAME.new")


def test_the_reference_begins_with_twenty_keys_and_no_need_is_of_an_unknown_key():
    first = keys.configuration().split("\n## ")[1]
    assert first.startswith("The twenty keys")
    assert first.count("\n| [") == 20
    own = [
        f"alerts.{name}.{key}"
        for kind in RECEIVERS
        for key in RECEIVERS[kind].keys
        for name in (kind, "NAME")
    ]
    for name, driver in FIXED.items():
        own += [f"shards.{name}.{option.name}" for option in driver.options]
        own += [f"shards.{name}.{key}_env" for key in driver.secrets]
    assert {*FIRST, *NEEDS} <= {*keys.found_keys(keys.SAMPLES), *own}


def test_the_keys_of_a_driver_are_only_in_its_own_table():
    _, _, below = keys.configuration().partition("## `[shards.NAME]`")
    common, *tables = below.partition("\n## ")[0].split("\n### ")
    assert [text.partition("\n")[0] for text in tables] == [f"Keys of `{name}`" for name in FIXED]
    for driver, text in zip(FIXED.values(), tables, strict=True):
        for option in driver.options:
            assert f"| `{option.name}` |" in text
            assert f"| `{option.name}` |" not in common


def test_a_key_of_the_score_without_an_explanation_is_reported():
    score = json.loads(schemas.score())["$defs"]["Score"]
    del score["properties"]["missed"]["description"]
    with pytest.raises(SystemExit, match=r"\['Score\.missed'\]"):
        schemas.require_descriptions("Score", score)


def test_the_schema_of_the_events_accepts_lines_of_the_log_and_no_wrong_field():
    validator = jsonschema.Draft202012Validator(json.loads(schemas.events()))
    probe_fact = ProbeFact("edit", Sent(heartbeat(), 1.0), 1.0)
    for event in (
        alarm(),
        settled(heartbeat()),
        IncidentChanged(incident(), Change.OPENED, "a page", 1.0),
        probe_fact,
    ):
        line = json.loads(json_line(event, 0.0))
        validator.validate(line)
        assert not validator.is_valid(line | {"at": "noon"})


def test_what_looks_like_markdown_is_shown_as_it_is():
    assert prose("<a> `b_*` [c]") == r"\<a\> `b_*` \[c\]"
    assert table(("a",), [("b|c",)]).splitlines()[-1] == r"| b\|c |"


def test_a_sample_is_read_without_secrets_or_files():
    assert config.keys('[agent]\ncontrol = ["x"]', {})["agent.void_alarm"] == config.Key("a duration", 60.0)


def test_every_name_of_the_python_interface_has_a_docstring():
    assert [name for name in python_interface.names() if not python_interface.summary(*name)] == []
