"""Reads a draft as `canary init` does."""

from pathlib import Path
from random import Random

from canary.cli.chat import Chat, configuration_text, parse_chat
from canary.config import Secret
from canary.plan import make_plan, spot_check

URL = "http://127.0.0.1:1"


def read(draft):
    chat = Chat((URL,), "custom", secret_file="typed", secret=Secret("sesame"), draft=draft)
    plan = make_plan(spot_check(parse_chat(chat, configuration_text(chat), Path())), Random(1))
    return plan.config.shards[0], plan.canaries


def used(draft):
    return {key.name: key.value for key in draft.keys if key.is_used}
