"""The oracle accepts the right alerts of a plain incident, and finds each falsehood planted in them."""

import json
import re
from dataclasses import replace

import pytest

from tests.simulation.incidents.oracle import findings
from tests.simulation.incidents.play import Played, play
from tests.simulation.incidents.script import Script

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def played() -> Played:
    return play(Script("receive", "lost", "one", "alone", 3, "fixed", "in place"), seed=1)


def test_a_plain_incident_is_right(played):
    assert list(findings(played)) == []


@pytest.mark.parametrize(
    ("aspect", "pattern", "false"),
    [
        ("missed", "incident.opened", "incident.updated"),
        ("headline", "messages do not arrive", "sends fail"),
        ("share", r"chat: \d+%", "chat: 45%"),
        ("place", r'"nodes": \["n\d"\]', '"nodes": []'),
        ("place", r'"nodes": \[', '"nodes": ["n9"], "others": ['),
        ("change", '"changed": ""', '"changed": "Changed: n1 got build v1."'),
        ("duration", r'("last_failure": "[^T]+T08):01', r"\1:02"),
        ("harm", r'"try-other-account", "names": \["n\d"', '"take-out", "names": ["n9"'),
        ("surfaces", r"\d+% of messages did", "30% of messages did"),
    ],
)
def test_a_falsehood_is_found(played, aspect, pattern, false):
    messages = [
        replace(message, body=json.loads(re.sub(pattern, false, json.dumps(message.body))))
        for message in played.messages
    ]
    assert aspect in {finding.aspect for finding in findings(replace(played, messages=messages))}
