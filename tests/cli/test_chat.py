"""The configuration of a chat that command-line options describe, and errors that name these options."""

import io

import click
import pytest

from canary.cli.chat import (
    Chat,
    capabilities,
    chat_from_options,
    configuration_text,
    errors_name_options,
    parse_settings,
)
from canary.config import ConfigError, Problem, Secret, parse
from canary.drivers.plugins import Drivers


def test_settings_are_pairs_of_a_key_and_a_value():
    assert parse_settings(["domain=a.test", "rooms=b=c"]) == {"domain": "a.test", "rooms": "b=c"}
    for wrong in (["domain"], ["a=1", "a=2"], ["driver=xmpp"], ["a b=1"], ["=1"]):
        with pytest.raises(click.UsageError, match=f"--set {wrong[-1]}: write KEY=VALUE"):
            parse_settings(wrong)


def test_the_options_describe_a_chat(tmp_path, monkeypatch):
    urls, secret = ("a=https://a.test", "b=https://b.test"), tmp_path / "secret"
    secret.write_text("hush")
    found = chat_from_options(urls, None, "key", None, str(secret), ["team=red"])
    assert found == Chat(urls, "stream", {"team": "red", "api_key": "key"}, secret_file=str(secret))
    found = chat_from_options(("https://a.test", "xmpps://b.test"), None, None, "SECRET", None, [])
    assert found == Chat(("https://a.test", "xmpps://b.test"), "xmpp", {}, secret_env="SECRET")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"hush\n")))
    found = chat_from_options((), "matrix", None, None, "-", [], "mine.secret")
    assert found == Chat((), "matrix", {}, secret_file="mine.secret", secret=Secret("hush"))
    with pytest.raises(click.UsageError, match="give either --secret-env or --secret-file, not both"):
        chat_from_options((), None, None, "SECRET", "secret", [])


def settings_in(text: str) -> list[str]:
    """Return the lines of the shard that are no comments."""
    shard = text.partition("[shards.chat]\n")[2].partition("[metrics]")[0]
    return [line for line in shard.splitlines() if line and line[0] != "#"]


def test_a_chat_behind_one_address_gets_no_limit_of_canaries_and_no_unused_option():
    text = configuration_text(
        Chat(("https://a.test",), "stream", {"api_key": "k"}, "SECRET", secret=Secret("hush"))
    )
    assert settings_in(text) == [
        'driver = "stream"',
        'region = "here"',
        'send_from = "all"',
        'url = "https://a.test"',
        'api_key = "k"',
        'channel = "messaging:canary"',
        'secret_env = "SECRET"',
    ]
    assert 'period = "2s"' in text
    assert "hush" not in text
    driver = capabilities("stream")
    assert f"\n# {driver.options[0].means}\n" in text
    assert "team" not in text


def test_the_nodes_of_a_chat_have_their_names_or_a_number():
    urls = ("https://a.test/x=1", "b c=https://b.test", "c=https://c.test/${NAME}")
    text = configuration_text(Chat(urls, "matrix", {"sessions": "s"}, secret_file="secret"))
    assert settings_in(text) == [
        'driver = "matrix"',
        'region = "here"',
        'send_from = "all"',
        'sessions = "s"',
        'secret_file = "secret"',
        "[shards.chat.nodes]",
        'node-1 = "https://a.test/x=1"',
        '"b c" = "https://b.test"',
        'c = "https://c.test/$${NAME}"',
    ]
    assert {'period = "5s"', "audit_each = 3"} <= set(text.splitlines())
    with pytest.raises(click.UsageError, match="two nodes have the same name"):
        configuration_text(Chat(("a=https://a.test", "a=https://b.test"), "matrix"))


def test_an_unknown_driver_is_an_error_that_lists_the_others():
    with pytest.raises(
        ConfigError, match="--driver: there is no driver `irc`; there are browser, centrifugo, custom, "
    ):
        capabilities("irc")


@pytest.mark.parametrize(
    ("key", "option"),
    [
        ("secret", "--secret-env"),
        ("secret_env", "--secret-env"),
        ("secret_file", "--secret-file"),
        ("nodes.a", "a"),
        ("nodes", "URL"),
        ("url", "URL"),
        ("driver", "--driver"),
        ("api_key", "--api-key"),
        ("domain", "--set domain"),
    ],
)
def test_an_error_names_the_option_with_which_the_value_was_given(key: str, option: str):
    with pytest.raises(ConfigError) as invalid, errors_name_options("chat"):
        raise ConfigError(
            [Problem(f"shards.chat.{key}", 7, "is empty"), Problem("shards.chat.url", 8, "too")]
        )
    assert invalid.value.problems == (Problem(option, None, "is empty"), Problem("URL", None, "too"))


def test_an_error_about_a_missing_secret_names_the_options():
    remedy = "--secret-env: give `--secret-env` or `--secret-file`"
    with pytest.raises(ConfigError, match=remedy), errors_name_options("chat"):
        raise ConfigError([Problem("shards.chat.secret", 7, "give `secret_env` or `secret_file`")])


@pytest.mark.parametrize(("host", "has_view"), [("127.0.0.1", True), ("collector.test", False)])
def test_only_a_collector_on_this_machine_gets_a_view_on_it(host, has_view):
    chat = Chat(("https://a.test",), "stream", {"api_key": "k"}, "SECRET", collector=f"http://{host}:4318")
    config = parse(configuration_text(chat), {"SECRET": "hush"}, str, Drivers())
    assert bool(config.traces.view) == has_view
