"""`canary ack` as a user types it, and what an agent and its peer make of it and of each other's
maintenance.
"""

import sqlite3
import time
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from canary.events import Change, IncidentChanged, MaintenanceWindow, Rate
from canary.events.acknowledgements import Acknowledgement
from canary.journal import follow
from canary.journal.acknowledgements import NOTE as ACKNOWLEDGEMENT_NOTE
from canary.journal.acknowledgements import acknowledgements_of, store_acknowledgement
from canary.journal.maintenance import read_windows
from canary.journal.resuming.reserve import allocate_reserve
from canary.journal.resuming.unwritten import UnwrittenEvents
from canary.outputs.alerts.fleet.acknowledgements import KEPT_S
from canary.outputs.alerts.fleet.answers import PeerAnswers
from canary.outputs.alerts.fleet.link import FleetLink
from canary.outputs.status.agent_status import AgentStatus
from canary.outputs.status.client import AgentAnswer
from tests.journal.journals import written
from tests.outputs.records import incident, incident_changed
from tests.support.proving import HANG_S, invoke

SPEED = 25


@pytest.fixture
def journal(tmp_path: Path) -> Path:
    """Return the journal of an agent with the open incident `i1`."""
    written(tmp_path / "canary.sqlite", incident_changed())
    return tmp_path / "canary.sqlite"


@pytest.fixture
def clock():
    return trio.testing.MockClock(rate=SPEED)


def typed(journal: Path, *words: str):
    return invoke(*words, "--journal", journal)


@asynccontextmanager
async def running(journal: Path, peer: list[AgentStatus] | None = None):
    """Run the link of the journal's agent.

    Its peer answers with the first item of `peer`, if there is one.
    """

    async def ask(urls, _):
        return [AgentAnswer(urls[0], replace(peer[0], wall=time.time()) if peer else None, "refused")]

    with follow(journal) as follower:
        carried = follower.incidents(open_only=True)
    link = FleetLink(PeerAnswers("demo", [] if peer is None else ["http://eu"], ask), carried)
    await link.load(journal, "us")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run, journal)
        yield link
        nursery.cancel_scope.cancel()


async def until(holds) -> None:
    with trio.fail_after(HANG_S * SPEED):
        while not holds():  # noqa: ASYNC110 - a file gives no signal
            await trio.sleep(1)


def status_of_peer(**fields) -> AgentStatus:
    return replace(AgentStatus("demo", "host", "", ("eu",), 0.0, 0.0, "", "", 0, 0, None), **fields)


async def test_an_acknowledgement_outlasts_a_restart_and_ends_for_good_when_the_incident_gets_worse(journal):
    done = typed(journal, "ack", "--for", "1h", "--note", "rolling\nback")
    assert (done.code, done.stdout[:13]) == (0, "i1  us-east: ")
    async with running(journal) as link:
        await until(lambda: link.published().acknowledgements)
        (shown,) = link.published().acknowledgements
        assert (shown.note, shown.until_wall - shown.at_wall) == ("rolling back", pytest.approx(3600))
        for state in (replace(incident(), shards=("us-east", "eu"), worst=Rate(9, 9)), incident()):
            link.handlers()(IncidentChanged(state, Change.UPDATED, "", 0.0))
            await until(lambda: not link.published().acknowledgements)
        assert not link.acknowledgement(incident(), [incident()]).holds_at(time.time())


async def test_an_acknowledgement_that_the_agent_needs_no_more_is_kept_for_the_report(journal):
    old = Acknowledgement("a1", ("i0",), incident(name="i0"), time.time() - 2 * KEPT_S, by="kim")
    with follow(journal) as follower:
        store_acknowledgement(follower, old)
        async with running(journal):
            await until(lambda: not follower.note_texts(ACKNOWLEDGEMENT_NOTE))
        assert [one.by for one in acknowledgements_of(follower, incident(name="i0"))] == ["kim"]


async def test_an_incident_that_only_a_peer_sees_is_acknowledged_by_its_id(journal):
    elsewhere = replace(incident(name="i7"), shards=("eu",), function="edit")
    async with running(journal, [status_of_peer(incidents=(elsewhere,))]) as link:
        await until(lambda: typed(journal, "ack", "i7").code == 0)
        await until(lambda: link.published().acknowledgements)
        assert link.acknowledgement(incident(), [incident()]) is None
    done = typed(journal, "ack")
    assert (done.code, "several incidents are open" in done.stderr, "\n  i7  eu: " in done.stderr) == (
        2,
        True,
        True,
    )


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["i9"], "no open incident has the id i9; give one of these ids:\n  i1  "),
        (["--for", "8d"], "at most 7d"),
        (["--note", "x" * 201], "write at most 200"),
    ],
)
def test_a_mistake_is_one_error(journal, words, problem):
    done = typed(journal, "ack", *words)
    assert (done.code, problem in done.stderr) == (2, True)


def test_a_resolved_incident_cannot_be_acknowledged(journal):
    written(journal, incident_changed(Change.RESOLVED))
    assert typed(journal, "ack", "i1").stderr.endswith("no incident is open\n")


@pytest.mark.slow
async def test_the_maintenance_of_a_peer_outlasts_its_silence_and_a_restart_and_ends_with_the_original(
    journal,
):
    def stored():
        with follow(journal) as follower:
            return read_windows(follower, time.time())

    window = MaintenanceWindow("w", time.time(), time.time() + 3600, ("us-east",), "new disks")
    peer = [status_of_peer(maintenance=(window,))]
    async with running(journal, peer) as link:
        await until(stored)
        await until(lambda: "eu" in str(_notes(journal)))
    assert stored() == [replace(window, peer="eu")]
    peer.clear()
    async with running(journal, peer) as link:
        await until(partial(_is_silent, link))
        assert link.has_maintenance(["us-east"])
        peer.append(status_of_peer())
        await until(lambda: not stored())


def _notes(journal: Path) -> dict[str, str]:
    with follow(journal) as follower:
        return follower.note_texts("fleet.agent")


def _is_silent(link: FleetLink) -> bool:
    return link.published().peers[0].silent_since_wall is not None


@pytest.mark.slow
async def test_an_incident_that_the_journal_has_refused_is_listed_and_acknowledged(tmp_path, clock):
    journal = tmp_path / "canary.sqlite"
    written(journal)
    allocate_reserve(journal)
    UnwrittenEvents(journal, 0.0).replace([incident_changed()])
    assert [one["id"] for one in typed(journal, "incidents", "--open", "--json").json] == ["i1"]
    with closing(sqlite3.connect(journal)) as blocker:
        blocker.execute("BEGIN IMMEDIATE")
        assert typed(journal, "ack").code == 0
    async with running(journal) as link:
        link.handlers()(incident_changed())
        await until(lambda: link.published().acknowledgements)
