"""Asks where alerts go, for `canary init`."""

import sys
from base64 import b64encode
from dataclasses import replace
from pathlib import Path
from secrets import token_bytes

from canary.cli.chat import Chat, OnCall, configuration_text, parse_chat
from canary.cli.console import say
from canary.cli.questions import ask_secret, ask_text
from canary.config import ConfigError, Secret

KINDS = {
    "slack": ("url_file", "URL of Slack's incoming webhook"),
    "pagerduty": ("routing_key_file", "Integration key of PagerDuty's Events API v2"),
    "alertmanager": ("url_file", "URL of Alertmanager"),
    "webhook": ("url_file", "URL that gets the alerts"),
}
"""The kinds of destination that need only one answer: its key, and the question for it."""

LATER = "later"


def ask_for_destination(chat: Chat, config_path: Path) -> Chat:
    """Return `chat` with a valid destination, if the operator names one on a terminal. Nothing is sent."""
    secret_file = config_path.with_suffix(".alerts.secret").name
    while sys.stdin.isatty():
        kind = ask_text("Where should alerts go?", LATER, [*KINDS, LATER])
        if kind == LATER:
            break
        key, question = KINDS[kind]
        on_call = OnCall(kind, key, secret_file, ask_secret(question))
        if kind == "webhook":
            on_call = replace(on_call, signing_key=Secret(f"whsec_{b64encode(token_bytes(32)).decode()}"))
        chosen = replace(chat, on_call=on_call)
        try:
            parse_chat(chosen, configuration_text(chosen), config_path.parent)
        except ConfigError as error:
            say("\n".join(problem.text for problem in error.problems))
        else:
            return chosen
    return chat
