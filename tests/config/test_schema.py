"""The JSON Schema of regions.toml accepts what canary accepts, and refuses unknown keys and wrong types."""

import json
import re
import tomllib
from collections.abc import Iterator
from typing import Any

import pytest
import yaml
from jsonschema import Draft7Validator
from markdown_it import MarkdownIt

from canary.cli.chat import Chat, OnCall, configuration_text, function_lines
from canary.config import ConfigError, Secret, parse
from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.recipe import Recipe
from canary.drivers.plugins import Drivers
from canary.loading.config_file import SCHEMA_FILE
from canary.recipes import RECIPES
from tests.support.proving import ROOT, invoke

SCHEMA = json.loads(SCHEMA_FILE.read_text())
VALIDATOR = Draft7Validator(SCHEMA)
SHARD = '[shards.chat]\nurl = "http://a"\nsecret_env = "SECRET"\n'
STREAM = f'{SHARD}driver = "stream"\napi_key = "a"\n'
CUSTOM = f'{SHARD}driver = "custom"\nconnect.path = "/"\nsend.frame = "{{text}}"\n'
RECIPE = f'{SHARD}driver = "mattermost"\nroom = "a"\n'

OTHER_FILES = re.compile(r"^\[project\]", re.MULTILINE)
"""The manual also shows a pyproject.toml. cluster.md shows only scenarios."""


def errors(text: str) -> list[str]:
    return [f"{error.json_path}: {error.message}" for error in VALIDATOR.iter_errors(tomllib.loads(text))]


def is_valid_for_canary(text: str, value: str = "") -> bool:
    try:
        parse(text, {"SECRET": "s" * 32, "V": value}, str, Drivers())
    except ConfigError:
        return False
    return True


def shipped_files() -> Iterator[Any]:
    for folder in ("deploy", "docs", "examples"):
        for path in sorted((ROOT / folder).rglob("*.toml")):
            if "node_modules" not in path.parts:
                yield pytest.param(path.read_text(), id=str(path.relative_to(ROOT)))
    for page in (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))):
        for block in MarkdownIt().parse(page.read_text()):
            text = block.content if block.info.startswith("toml") else ""
            if block.info.startswith("yaml") and "\nconfig: |" in f"\n{block.content}":
                text = yaml.safe_load(block.content)["config"]  # values of the chart
            if text and not re.search(r"^\[", text, re.MULTILINE):
                text = f"[shards.chat]\n{text}"  # lines of a shard
            if text and not OTHER_FILES.search(text) and page.name != "cluster.md":
                yield pytest.param(text, id=f"{page.name}:{block.map[0] + 1}")
    yield pytest.param((ROOT / "regions.toml").read_text(), id="regions.toml")


def test_it_is_a_schema():
    Draft7Validator.check_schema(SCHEMA)


@pytest.mark.parametrize("text", list(shipped_files()))
def test_it_accepts_the_files_of_the_manual_and_the_examples(text):
    assert errors(text) == []


@pytest.mark.parametrize("name", RECIPES)
def test_it_accepts_a_recipe_as_a_description(name):
    assert errors(Recipe(RECIPES[name]).as_description()) == []


@pytest.mark.parametrize("urls", [("https://a.test",), ("a=https://a.test", "b=https://b.test")], ids=len)
@pytest.mark.parametrize(
    ("driver", "preset"), [*((name, "") for name in Drivers()), *(("custom", name) for name in PRESETS)]
)
def test_it_accepts_what_init_writes_also_with_every_commented_key(driver, preset, urls):
    settings = {option.name: option.initial or option.default or "a" for option in Drivers()[driver].options}
    settings |= {"preset": preset} if preset else {}
    on_call = OnCall("webhook", "url_file", "a.secret", Secret("a"), Secret("b")) if urls[1:] else None
    chat = Chat(urls, driver, settings, secret_env="A", collector="http://a:4318", on_call=on_call)
    text = configuration_text(chat, function_lines(Drivers()[driver].functions))
    assert errors(text) == []
    assert errors(re.sub(r"^# (\[[a-z.]+\]|[a-z_]+ = .*)$", r"\1", text, flags=re.MULTILINE)) == []


@pytest.mark.parametrize("page", ["custom.md", "browser.md"])
def test_it_has_each_key_on_the_page_of_a_driver(page):
    text = (ROOT / "docs/reference" / page).read_text()
    tables = re.findall(r"^\| (?:\w+ )?(?:key|step)\b.*?\n\n", text, re.MULTILINE | re.DOTALL)
    cells = re.findall(r"^\| (.*?) \|", "".join(tables), re.MULTILINE)
    names = {name for path in re.findall(r"`([a-z_.]+)`", " ".join(cells)) for name in path.split(".")}
    assert len(names) > 15
    assert [name for name in names if f'"{name}": ' not in SCHEMA_FILE.read_text()] == []


@pytest.mark.parametrize(
    ("text", "right", "wrong"),
    [
        (f'fleet = "a"\n{STREAM}', "fleet", "flet"),
        (f'{STREAM}[heartbeat]\nperiod = "2s"', "heartbeat", "heartbeats"),
        (f'{STREAM}[heartbeat]\nperiod = "2s"', "period", "perod"),
        (f'{STREAM}[heartbeat]\nperiod = "2s"', '"2s"', "2"),
        (f'{STREAM}[heartbeat]\nperiod = "2s"', '"2s"', '"2"'),
        (f"{STREAM}min_nodes = 2", "min_nodes", "min_node"),
        (f"{STREAM}min_nodes = 2", "= 2", '= "2"'),
        (f"{STREAM}min_nodes = 2", "= 2", "= 0"),
        (f"{STREAM}test_login = false", "false", '"false"'),
        (f'{SHARD}api_key = "a"\nteam = "a"', "team", "taem"),
        (f'{STREAM}team = "a"', "team", "domain"),
        (STREAM, "secret_env", "secret"),
        (f'{STREAM}functions = ["edit"]', '"edit"', '"edits"'),
        (f'{STREAM}functions = ["edit"]', '["edit"]', '"edit"'),
        (f"{STREAM}[probes.edit]\npages = true", "edit", "edti"),
        (f"{STREAM}[probes.reply]\nper_day = 5", "reply", "edit"),
        (f"{STREAM}[objectives]\navailability = 0.99", "availability", "availabilty"),
        (STREAM.replace("url =", "nodes.a.url ="), "a.url", "a.uri"),
        (f'{SHARD}driver = "matrix"\nrooms = "shared"', "shared", "share"),
        (f'{STREAM}[alerts]\nrunbook = "http://a/{{kind}}"', "runbook", "runbok"),
        (f'{STREAM}[alerts.a]\nkind = "heartbeat"\nurl = "http://a"\nfail = "/a"', "fail", "repeat"),
        (f"{CUSTOM}send.echo = false", "echo", "ecoh"),
        (f'{CUSTOM}login = [{{ post = "/a", json.any = 1 }}]', "json", "jsn"),
        (f'{SHARD}driver = "browser"\nbox = "a"\nlogin = [{{ click = "a" }}]', "click", "clik"),
        (f'{RECIPE}connect.path = "/a"', "path", "paht"),
    ],
    ids=lambda value: value.splitlines()[-1],
)
def test_it_refuses_a_mistake_that_canary_refuses(text, right, wrong):
    assert (is_valid_for_canary(text), errors(text)) == (True, [])
    mistaken = text.replace(right, wrong)
    assert not is_valid_for_canary(mistaken)
    assert errors(mistaken)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        (f'{STREAM}min_nodes = "${{V}}"', "2"),
        (f'{STREAM}min_nodes = "${{UNSET:-2}}"', ""),
        (f'{STREAM}test_login = "${{env:V}}"', "false"),
        (f'{STREAM}period = "${{V}}s"', "2"),
        (f'{STREAM}functions = "${{V}}"', "edit,search"),
        (f'{STREAM}functions = ["edit", "${{V}}"]', "search"),
        (f'{STREAM}send_from = "${{V}}"', "here"),
        (f'{STREAM}address_per_node = true\nip_version = "${{V}}"', "4"),
        (f'{STREAM}[detection]\ntolerated_loss = "${{V}}"', "0.01"),
        (f'{STREAM}[traces]\nprotocol = "${{V}}"', "grpc"),
        (f'{SHARD}driver = "${{V}}"\ndomain = "a"', "xmpp"),
        (f'{STREAM}[alerts.a]\nkind = "${{V}}"\nurl = "http://a"', "heartbeat"),
        (f"{STREAM}keep_heartbeats = false", ""),
        (f'{STREAM}period = "1 Minute 5s"\n[heartbeat]\nrenew = "1h"', ""),
        (f"{RECIPE}caution = false\nmembers = false\nhistory.list = false", ""),
        (
            f'{STREAM}[maintenance.a]\nstart = 02:30:00\nduration = "1h"\ntime_zone = "UTC"\n'
            'why = "a"\nweekdays = "Sun"',
            "",
        ),
    ],
    ids=lambda value: value.splitlines()[-1] if value else "",
)
def test_it_accepts_variables_and_the_other_spellings_that_canary_accepts(text, value):
    assert (is_valid_for_canary(text, value), errors(text)) == (True, [])


def test_it_leaves_the_keys_of_another_package_open():
    assert errors(f'{SHARD}driver = "acme"\ntenant = "a"\n[alerts.a]\nkind = "acme"\nqueue = 1') == []


def test_init_names_a_schema_that_it_writes_and_changes_no_existing_one(tmp_path):
    words = ["init", "https://a.test", "--driver", "centrifugo", "--secret-env", "A", "--offline"]
    (tmp_path / "in").mkdir()
    assert invoke(*words, "--config", "in/one.toml", cwd=tmp_path, A="s" * 32).code == 0
    text = (tmp_path / "in/one.toml").read_text()
    schema = tmp_path / "in" / re.match(r"#:schema (\./\S+)\n\n", text)[1]
    assert schema.read_text() == invoke("config", "--schema", cwd=tmp_path).stdout == SCHEMA_FILE.read_text()
    assert errors(text) == []
    schema.write_text("{}")
    assert invoke(*words, "--config", "in/two.toml", cwd=tmp_path, A="s" * 32).code == 0
    assert schema.read_text() == "{}"
