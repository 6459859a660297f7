"""What several tests of views share."""

import re
from html import unescape

from msgspec.structs import replace

from canary.events import Live
from canary.outputs.page.process import Question
from canary.outputs.status.fleet_status import FleetAgent
from tests.outputs.page.states import HEALTHY, attached, heard, status_of
from tests.outputs.records import (
    heartbeat,
    incident_changed,
)

OPENED = incident_changed()
OPENED = replace(OPENED, incident=replace(OPENED.incident, examples=(heartbeat().id, heartbeat(2).id)))
FAILING = status_of(*attached(), *heard(1, Live.MISSED), OPENED)


def peer(region, status=HEALTHY, problem="", **changes):
    pairs = tuple(replace(pair, receiver_region=region) for pair in status.pairs)
    moved = replace(status, regions=(region,), pairs=pairs, **changes)
    moved = replace(moved, id=changes.get("id", moved.place))
    return FleetAgent(f"http://{region}:9464", moved, problem)


def ask(views, address, status=HEALTHY):
    path, _, query = address.partition("?")
    return views.answer(Question(1, path, query, status))


def page(views, address, status=HEALTHY):
    return ask(views, address, status).body.decode()


def links(text):
    return [unescape(href) for href in re.findall(r'href="([^"]*)"', text)]
