"""A pager behind the real Alertmanager, with the shipped routes, gets each incident and only proved ends."""

import re
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from random import Random
from typing import Any

import httpx
import pytest
import trio
from msgspec.structs import replace

from canary.config import Alerts, Destination, Secret
from canary.events import Blind, Change, Incident, IncidentChanged, IncidentId, Unobserved
from canary.journal import follow, open_journal
from canary.outputs.alerts.fleet.link import FleetLink
from canary.outputs.alerts.memory import NOTE
from canary.outputs.alerts.notifications import NotificationOrigin, iso_time, notification_of
from canary.outputs.alerts.notifier import alert_notifier
from canary.outputs.alerts.receivers.alertmanager_alerts import alerts_of
from tests.e2e import quick_alerts
from tests.e2e.prometheus_server import changed, running
from tests.monitoring.promql import MONITORING, program
from tests.outputs.receiver import Receiver
from tests.outputs.records import incident
from tests.support.ports import free_ports
from tests.support.proving import HANG_S, canary, canary_running, cluster_running

pytestmark = pytest.mark.e2e

NET = 207
QUICK_GROUPS = ("group_wait: 5s", "group_wait: 1s"), ("group_interval: 2m", "group_interval: 1s")
QUICK_GROUPS += (("group_wait: 30s", "group_wait: 1s"),)
CHATS = {"us-east": "aaaa"}


@dataclass(frozen=True)
class Pager:
    """An Alertmanager at `url`, and the receiver of its pages."""

    url: str
    receiver: Receiver

    def got(self, status: str) -> list[tuple[float, dict[str, str]]]:
        """Return the time and the annotations of each notification with this status."""
        requests = (one for one in self.receiver.requests if one.json["status"] == status)
        return [(one.wall, one.json["commonAnnotations"]) for one in requests]

    async def until(self, status: str, count: int) -> list[str]:
        """Wait for so many notifications, and return the ids of their incidents."""
        await trio.to_thread.run_sync(self.receiver.wait, lambda _: len(self.got(status)) >= count)
        return [annotations.get("incident", "") for _, annotations in self.got(status)]

    def open_alerts(self) -> list[dict[str, Any]]:
        return httpx.get(f"{self.url}/api/v2/alerts").json()

    async def until_listed(self, is_expected: Callable[[list[dict[str, Any]]], bool]) -> None:
        with trio.fail_after(HANG_S):
            while not is_expected(self.open_alerts()):  # noqa: ASYNC110 - the server gives no signal
                await trio.sleep(0.1)


@pytest.fixture
def pager(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Pager]:
    """Its parameter has the changes to the shipped routes. By default, the groups have short times."""
    (port,), routes = free_ports(1), tmp_path / "alertmanager.yml"
    with Receiver() as receiver:
        changes = ("http://127.0.0.1:9094/", receiver.url), *getattr(request, "param", QUICK_GROUPS)
        routes.write_text(changed((MONITORING / "alertmanager.yml").read_text(), *changes))
        url = f"http://127.0.0.1:{port}"
        words = f"--config.file={routes}", f"--storage.path={tmp_path / 'alertmanager'}"
        words += f"--web.listen-address=127.0.0.1:{port}", "--cluster.listen-address="
        with running("prometheus-alertmanager", tmp_path / "alertmanager.log", f"{url}/-/ready", *words):
            yield Pager(url, receiver)


class Reporter:
    """Writes incidents into the journal of an agent."""

    def __init__(self, journal: Any) -> None:
        self.journal = journal

    def open(self, name: str) -> Incident:
        now = time.time()
        seen = replace(incident(), id=IncidentId(name), shards=("us-east",), onset_wall=now, opened_wall=now)
        self.journal.append([IncidentChanged(seen, Change.OPENED, "page", now)])
        return seen

    def end(self, seen: Incident, doubt: Unobserved | None = None) -> None:
        over = replace(seen, resolved_wall=time.time(), unobserved=doubt)
        self.journal.append([IncidentChanged(over, Change.RESOLVED, "clean", over.resolved_wall)])


@asynccontextmanager
async def agent(
    path: Path, pager: Pager, is_alone: bool = True, chats: dict[str, str] = CHATS, **settings: Any
) -> AsyncIterator[Reporter]:
    """Run the alerts of an agent with the journal `path`. Those of several agents expire after seconds."""
    expires_s = None if is_alone else quick_alerts.EXPIRES_S
    alerts = Alerts(
        (Destination("oncall", "alertmanager", (Secret(pager.url),), expires_s=expires_s, **settings),)
    )
    origin, link = NotificationOrigin("demo", "us-east", is_alone=is_alone, chats=chats), FleetLink()
    link.answers.own_id = path.name
    with open_journal(path, "demo", 0.0) as journal:
        async with alert_notifier(
            path, alerts, origin, Random(1), print, link=link, times=quick_alerts.TIMES
        ):
            yield Reporter(journal)


def seconds_left(alert: dict[str, Any]) -> float:
    return datetime.fromisoformat(alert["endsAt"]).timestamp() - time.time()


@pytest.mark.parametrize("pager", [()], indirect=True, ids=["shipped times"])
def test_three_incidents_in_a_row_each_reach_the_pager_soon_and_end_with_their_own_text(pager, tmp_path):
    def messages(word: str) -> list[Any]:
        return [one for one in slack.requests if one.json["text"].startswith(f"*{word}*")]

    with (
        Receiver() as slack,
        cluster_running(tmp_path / "cluster", NET, "--regions", "us-east", "--nodes", 3) as cluster,
    ):
        path = cluster.config(
            '[detection]\nresolve_hold = "5s"',
            '[alerts.chat]\nkind = "slack"\nurl_env = "SLACK"',
            f'[alerts.oncall]\nkind = "alertmanager"\nurl = "{pager.url}"',
        )
        words = ["run", "--json", "--config", path, "--journal", tmp_path / "agent.sqlite"]
        with canary_running(
            *words, out=tmp_path / "agent.jsonl", environ={"SLACK": slack.url}
        ) as running_agent:
            running_agent.wait_event("settled")
            for count in (1, 2, 3):
                cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
                slack.wait(lambda _, count=count: len(messages("PAGE")) == count, 120.0)
                pager.receiver.wait(lambda _, count=count: len(pager.got("firing")) == count)
                cluster.order("rollback", "--pause", "0s")
                slack.wait(lambda _, count=count: len(messages("RESOLVED")) == count, 300.0)
            pager.receiver.wait(lambda _: len(pager.got("resolved")) == 3, 150.0)
    all_four = messages("PAGE"), pager.got("firing"), messages("RESOLVED"), pager.got("resolved")
    for page, (paged_wall, firing), end, (_, resolved) in zip(*all_four, strict=True):
        print(f"\nthe pager got {firing['incident']} {paged_wall - page.wall:.1f} s after Slack")
        assert paged_wall - page.wall < 10
        assert firing["incident"] == resolved["incident"]
        assert all(firing["incident"] in one.json["text"] for one in (page, end))
        assert re.search(r"Resolved at [\d:]+", resolved["description"])[0] in end.json["text"]
    assert len({firing["incident"] for _, firing in pager.got("firing")}) == 3


async def test_several_agents_page_once_for_each_of_three_incidents_in_a_row(pager, tmp_path):
    async with agent(tmp_path / "a", pager, False) as first, agent(tmp_path / "b", pager, False) as second:
        for count in (1, 2, 3):
            began = time.time()
            seen = first.open(f"a{count}"), second.open(f"b{count}")
            await pager.until("firing", count)
            assert pager.got("firing")[-1][0] - began < 10
            first.end(seen[0])
            second.end(seen[1])
        assert [name[1] for name in await pager.until("resolved", 3)] == ["1", "2", "3"]
    assert [name[1] for name in await pager.until("firing", 3)] == ["1", "2", "3"]
    assert all("Resolved at" in annotations["description"] for _, annotations in pager.got("resolved"))


async def test_an_agent_that_has_missed_an_incident_joins_the_alert_of_the_next(pager, tmp_path):
    async with agent(tmp_path / "a", pager, False) as first, agent(tmp_path / "b", pager, False) as second:
        seen = first.open("a1")
        await pager.until("firing", 1)
        first.end(seen)
        await pager.until("resolved", 1)
        first.open("a2")
        await pager.until("firing", 2)
        second.open("b2")
        await trio.sleep(3)
        assert len(pager.open_alerts()) == 1


async def test_the_alert_of_a_dead_agent_stays_open_and_holds_back_no_page_of_its_successor(pager, tmp_path):
    async with agent(tmp_path / "lost", pager) as dead:
        dead.open("i1")
        await pager.until("firing", 1)
    async with agent(tmp_path / "new", pager) as successor:
        seen = successor.open("i2")
        await pager.until("firing", 2)
        successor.end(seen)
        assert await pager.until("resolved", 1) == ["i2"]
    (alert,) = pager.open_alerts()
    assert (alert["annotations"]["incident"], seconds_left(alert) > 3 * 86400) == ("i1", True)


@pytest.mark.parametrize("is_alone", [True, False])
async def test_the_repair_of_staging_does_not_resolve_production(pager, tmp_path, is_alone):
    async with (
        agent(tmp_path / "production", pager, is_alone) as production,
        agent(tmp_path / "staging", pager, is_alone, {"us-east": "bbbb"}) as staging,
    ):
        seen = staging.open("staging")
        await pager.until("firing", 1)
        production.open("production")
        await pager.until("firing", 2)
        staging.end(seen)
        assert await pager.until("resolved", 1) == ["staging"]
        assert [alert["annotations"]["incident"] for alert in pager.open_alerts()] == ["production"]


@pytest.mark.parametrize("is_alone", [True, False])
async def test_after_closed_an_alert_stays_open_until_a_person_resolves_it(pager, tmp_path, is_alone):
    async with agent(tmp_path / "a", pager, is_alone) as reporter:
        seen = reporter.open("i1")
        await pager.until("firing", 1)
        reporter.end(seen, Unobserved.MOVED)
        await pager.until_listed(lambda alerts: alerts[0]["annotations"].get("ended") == "closed")
    async with agent(tmp_path / "a", pager, is_alone) as restarted:
        seen = restarted.open("i2")
        await pager.until("firing", 2)
        restarted.end(seen)
        assert await pager.until("resolved", 1) == ["i2"]  # of several agents, only after `expires`
        (alert,) = pager.open_alerts()
        command = [program("amtool"), f"--alertmanager.url={pager.url}", "alert", "add"]
        command += [f"--end={iso_time(time.time())}", *map("=".join, alert["labels"].items())]
        await trio.run_process(command, stderr=subprocess.DEVNULL)
        await pager.until("resolved", 2)
        await trio.sleep(3 * quick_alerts.TIMES.refresh_s)
    assert (pager.open_alerts(), await pager.until("firing", 2)) == ([], ["i1", "i2"])


async def test_the_proof_of_one_agent_ends_an_alert_that_another_has_closed_before(pager, tmp_path):
    async with agent(tmp_path / "a", pager, False) as first, agent(tmp_path / "b", pager, False) as second:
        seen = first.open("a"), second.open("b")
        await pager.until("firing", 1)
        first.end(seen[0], Unobserved.MOVED)
        await trio.sleep(3 * quick_alerts.TIMES.refresh_s)
        second.end(seen[1])
        assert await pager.until("resolved", 1) == ["b"]
    assert len(pager.got("firing")) == 1


async def test_an_alert_ends_although_its_labels_were_changed_meanwhile(pager, tmp_path):
    async with agent(tmp_path / "a", pager, labels={"team": "old"}) as reporter:
        seen = reporter.open("i1")
        await pager.until("firing", 1)
    async with agent(tmp_path / "a", pager, labels={"team": "new"}) as reloaded:
        reloaded.end(seen)
        await pager.until("resolved", 1)
        assert pager.open_alerts() == []


async def test_an_alert_that_was_opened_without_an_occurrence_pages_no_second_time_and_ends(pager, tmp_path):
    path = tmp_path / "a"
    with open_journal(path, "demo", 0.0) as journal:
        seen = Reporter(journal).open("i1")
    with follow(path) as follower:
        follower.start_cursor("alerts.oncall", "transitions", follower.newest_transition())
        follower.write_notes({NOTE: {"subjects": {"i1": {"fleet": "demo", "agent": "us-east"}}}})
    event = IncidentChanged(seen, Change.OPENED, "page", seen.opened_wall)
    alerts = alerts_of(
        notification_of(event, NotificationOrigin("demo", "us-east")), None, time.time(), 240.0
    )
    await trio.to_thread.run_sync(lambda: httpx.post(f"{pager.url}/api/v2/alerts", json=alerts))
    await pager.until("firing", 1)
    async with agent(path, pager) as upgraded:
        await trio.sleep(3 * quick_alerts.TIMES.refresh_s)
        upgraded.end(seen)
        await pager.until("resolved", 1)
    assert (pager.open_alerts(), len(pager.got("firing"))) == ([], 1)


async def test_an_agent_that_is_blind_again_pages_again(pager, tmp_path):
    async with agent(tmp_path / "a", pager) as reporter:
        for count in (1, 2):
            since = time.time()
            reporter.journal.append([Blind(since, since, "no network", over=False)])
            await pager.until("firing", count)
            reporter.journal.append([Blind(time.time(), since, "no network", over=True)])
            await pager.until_listed(lambda alerts: not alerts)


def test_a_test_alert_names_the_receiver_to_which_it_was_routed(pager, tmp_path):
    path = tmp_path / "regions.toml"
    path.write_text(
        '[shards.chat]\nurl = "http://127.0.0.1:1"\napi_key = "key"\nsecret_env = "SECRET"\n'
        f'[alerts.pages]\nkind = "alertmanager"\nurl = "{pager.url}"\n'
        f'[alerts.quiet]\nkind = "alertmanager"\nurl = "{pager.url}"\nseverity = "warning"\n'
    )
    done = canary("alerts", "--test", "--config", path, SECRET="a secret")
    assert done.stdout.splitlines() == [
        'pages: accepted, routed to the receiver "oncall"',
        'quiet: accepted, routed to the receiver "tickets"',
    ], done.stderr
    assert max(map(seconds_left, pager.open_alerts())) <= 240
