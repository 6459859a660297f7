"""Tests alerts with the real Alertmanager, and the time from the page of a real agent to the accepted
webhook.
"""

import json
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from random import Random

import httpx
import pytest
import trio
from msgspec.structs import replace

from canary.config import Alerts, Destination, Secret
from canary.events import Change, IncidentChanged, IncidentId
from canary.journal import follow, open_journal
from canary.outputs.alerts.notifications import NotificationOrigin, iso_time, notification_of
from canary.outputs.alerts.notifier import alert_notifier
from canary.outputs.alerts.receivers.alertmanager_alerts import alerts_of
from tests.e2e import quick_alerts
from tests.outputs.alerts.alertmanager_model import AlertmanagerModel
from tests.outputs.receiver import Receiver
from tests.outputs.records import incident
from tests.support.ports import free_ports
from tests.support.proving import (
    HANG_S,
    ROOT,
    Cluster,
    Running,
    canary,
    canary_running,
    cluster_running,
    wait_until,
)

pytestmark = pytest.mark.e2e

NET = 150
TOOL = ROOT / "tools" / "prometheus.py"
ROUTE = ROOT / "monitoring" / "alertmanager.yml"
QUICK = [sys.executable, Path(quick_alerts.__file__)]
SIGNING_KEY = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
GROUP_WAIT_S, GROUP_INTERVAL_S = 2, 6
"""Shorter than in the shipped configuration, to keep the test short."""


@pytest.fixture(scope="module")
def tools() -> Path:
    """Install Alertmanager, and return the folder of its programs."""
    done = subprocess.run([sys.executable, TOOL, "path", "amtool"], capture_output=True, text=True)
    if done.returncode != 0:
        pytest.skip(f"ALERTMANAGER IS NOT TESTED: {done.stderr.strip()}")
    return Path(done.stdout.strip()).parent


@contextmanager
def alertmanagers(
    tools: Path,
    folder: Path,
    receiver: Receiver,
    count: int,
    interval_s: int = GROUP_INTERVAL_S,
    port: int = 0,
) -> Iterator[list[str]]:
    """Run an Alertmanager cluster with the shipped configuration during the block, and yield the URLs of its
    members.

    `port` is that of the first member, or 0 for any.
    """
    config = folder / "alertmanager.yml"
    config.write_text(shortened(ROUTE.read_text(), receiver.url, interval_s))
    ports = free_ports(2 * count)
    ports[0] = port or ports[0]
    with ExitStack() as stack:
        for number in range(count):
            command = [
                tools / "prometheus-alertmanager",
                f"--config.file={config}",
                f"--storage.path={folder / str(number)}",
                f"--web.listen-address=127.0.0.1:{ports[number]}",
                f"--cluster.listen-address=127.0.0.1:{ports[count + number]}",
                "--cluster.peer-timeout=2s",
                *([f"--cluster.peer=127.0.0.1:{ports[count]}"] if number else []),
            ]
            log = stack.enter_context((folder / f"log-{number}").open("w"))
            process = subprocess.Popen(command, stdout=log, stderr=log)
            stack.callback(process.wait, 30)
            stack.callback(process.terminate)
        urls = [f"http://127.0.0.1:{port}" for port in ports[:count]]
        for url in urls:
            wait_until(lambda url=url: is_ready(url), 30)
        yield urls


def shortened(text: str, url: str, interval_s: int) -> str:
    changes = {
        "http://127.0.0.1:9094/": url,
        "group_wait: 5s": f"group_wait: {GROUP_WAIT_S}s",
        "group_interval: 2m": f"group_interval: {interval_s}s",
    }
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new)
    return text


def is_ready(url: str) -> bool:
    try:
        return httpx.get(f"{url}/-/ready").is_success and cluster_is_settled(url)
    except httpx.TransportError:
        return False


def cluster_is_settled(url: str) -> bool:
    return httpx.get(f"{url}/api/v2/status").json()["cluster"]["status"] == "ready"


def test_amtool_accepts_the_shipped_alertmanager_configuration(tools: Path):
    done = subprocess.run([tools / "amtool", "check-config", ROUTE], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def test_an_alert_that_ends_before_it_starts_is_refused_and_the_others_are_accepted(
    tools: Path, tmp_path: Path
):
    now = time.time()
    ends = {"impossible": now - 60, "possible": now + 60}
    posted = [
        {"labels": {"alertname": name}, "startsAt": at(now), "endsAt": at(end)} for name, end in ends.items()
    ]
    with Receiver() as receiver, alertmanagers(tools, tmp_path, receiver, count=1) as (url,):
        assert httpx.post(f"{url}/api/v2/alerts", json=posted).status_code == 400
        (accepted,) = wait_until(lambda: httpx.get(f"{url}/api/v2/alerts").json())
    assert accepted["labels"]["alertname"] == "possible"


def at(unix_s: float) -> str:
    return datetime.fromtimestamp(unix_s, UTC).isoformat()


@dataclass
class Sighting:
    """What one agent sees: when the fault begins and ends, in seconds after the start of the test."""

    region: str
    began_s: float
    ended_s: float
    dies: bool = False
    """The agent ends without having seen the end of the fault."""


async def see(folder: Path, alerts: Alerts, sighting: Sighting, done: trio.Event) -> None:
    """Act like an agent that reports the fault, with an incident of its own, and then runs until `done` is
    set.
    """
    region = sighting.region
    journal_path, origin = folder / f"{region}.journal", NotificationOrigin("demo", region, is_alone=False)
    with open_journal(journal_path, "demo", 0.0) as journal:
        await trio.sleep(sighting.began_s)
        now = time.time()
        shards = ("us-east", "singapore")
        seen = replace(incident(), id=IncidentId(region), shards=shards, onset_wall=now - 6, opened_wall=now)
        async with alert_notifier(
            journal_path, alerts, origin, Random(region), print, times=quick_alerts.TIMES
        ):
            journal.append([IncidentChanged(seen, Change.OPENED, "page", now)])
            await trio.sleep(sighting.ended_s - sighting.began_s)
            if not sighting.dies:
                over = replace(seen, resolved_wall=time.time())
                journal.append([IncidentChanged(over, Change.RESOLVED, "clean", over.resolved_wall)])
                await done.wait()


SEEN = {
    "one sees the end seconds later": (2, [Sighting("us-east", 0, 8), Sighting("singapore", 0.5, 11)]),
    "one sees it long after the other": (1, [Sighting("us-east", 0, 5), Sighting("singapore", 0.5, 30)]),
    "one dies": (1, [Sighting("us-east", 0, 6, dies=True), Sighting("singapore", 0.5, 30)]),
}
"""The members of the Alertmanager cluster, and what each agent sees."""


@pytest.mark.parametrize(("members", "sightings"), SEEN.values(), ids=SEEN)
async def test_a_fault_that_several_agents_report_is_one_notification_and_one_resolution(
    tools: Path, tmp_path: Path, members: int, sightings: list[Sighting]
):
    """A single Alertmanager could notify of a change every second.

    Members of a cluster need more time to agree.
    """
    interval_s = 1 if members == 1 else GROUP_INTERVAL_S
    with Receiver() as receiver, alertmanagers(tools, tmp_path, receiver, members, interval_s) as urls:
        addresses = tuple(Secret(url) for url in urls)
        oncall = Destination("oncall", "alertmanager", addresses, expires_s=quick_alerts.EXPIRES_S)
        began, done = time.time(), trio.Event()
        async with trio.open_nursery() as nursery:
            for sighting in sightings:
                nursery.start_soon(see, tmp_path, Alerts((oncall,)), sighting, done)
            await trio.to_thread.run_sync(receiver.wait, lambda one: one.requests, 60.0)
            answer = await trio.to_thread.run_sync(httpx.get, f"{urls[0]}/api/v2/alerts/groups")
            await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.requests) >= 2, 60.0)
            await trio.sleep(2 * interval_s)
            done.set()
        assert [request.json["status"] for request in receiver.requests] == ["firing", "resolved"]
        firing, ended = receiver.requests
        assert firing.wall - began > GROUP_WAIT_S  # the notification waited for the other agent
        groups = [(group["labels"], len(group["alerts"])) for group in answer.json()]
        assert groups == [
            (
                {
                    "alertname": "CanaryIncident",
                    "fleet": "demo",
                    "kind": "undelivered",
                    "occurrence": "chat-1",
                },
                2,
            )
        ]
        assert {alert["labels"]["shard"] for alert in firing.json["alerts"]} == {"us-east", "singapore"}
        assert "build local-fanout" in firing.json["commonAnnotations"]["description"]
        last_s = max(sighting.ended_s for sighting in sightings)
        took_s = ended.wall - began - last_s
        print(f"\n{len(sightings)} agents: 1 notification, and 1 end {took_s:.1f} s after the last of them")
        assert took_s > 0


async def test_a_restarted_alertmanager_gets_the_end_that_several_agents_saw(tools: Path, tmp_path: Path):
    (port,) = free_ports(1)
    # The alert would not expire during the test, so only a posted end can end it.
    oncall = Destination("oncall", "alertmanager", (Secret(f"http://127.0.0.1:{port}"),), expires_s=600)
    done = trio.Event()
    with Receiver() as receiver:
        async with trio.open_nursery() as nursery:
            with alertmanagers(tools, tmp_path, receiver, count=1, port=port):
                for region in ("us-east", "singapore"):
                    nursery.start_soon(see, tmp_path, Alerts((oncall,)), Sighting(region, 0, 5), done)
                await trio.to_thread.run_sync(receiver.wait, lambda one: one.requests, 60.0)
                await trio.sleep(6)
                assert len(receiver.requests) == 1
            with alertmanagers(tools, tmp_path, receiver, count=1, port=port):
                await trio.to_thread.run_sync(receiver.wait, lambda one: len(one.requests) == 2, 60.0)
            done.set()
        assert [request.json["status"] for request in receiver.requests] == ["firing", "resolved"]


def test_the_model_merges_alerts_as_alertmanager_does(tools: Path, tmp_path: Path):
    """Other tests check in this model, for many agents and in virtual time, that one fault is one
    notification.
    """
    random = Random(1)
    model = AlertmanagerModel(0, 60)
    with (
        Receiver() as receiver,
        alertmanagers(tools, tmp_path, receiver, count=1) as (url,),
        httpx.Client() as client,
    ):
        for number in range(60):
            labels = {"alertname": "Merged", "number": str(number)}
            for _ in range(4):
                starts, ends = sorted(random.sample([-900, -600, -300, -100, -50, 100, 300, 600], 2))
                now = time.time()
                times = {"startsAt": iso_time(now + starts), "endsAt": iso_time(now + ends)}
                body = json.dumps([{"labels": labels, **times}]).encode()
                client.post(
                    f"{url}/api/v2/alerts", content=body, headers={"Content-Type": "application/json"}
                ).raise_for_status()
                model.post(body, now)
                answer = client.get(f"{url}/api/v2/alerts", params={"filter": f'number="{number}"'}).json()
                found = [(alert["labels"], alert["startsAt"], alert["endsAt"]) for alert in answer]
                stored = model.stored(labels)
                is_open = stored.ends > now
                assert found == (
                    [(labels, iso_time(stored.starts), iso_time(stored.ends))] if is_open else []
                )


def post(
    url: str, incident_wall: float, resolved_wall: float | None = None, agent: str = "a", holds_s: float = 240
) -> int:
    """Post an alert as an agent does, and return how many open alerts Alertmanager then has."""
    seen = replace(incident(), shards=("us-east",), onset_wall=incident_wall, opened_wall=incident_wall)
    event = IncidentChanged(replace(seen, resolved_wall=resolved_wall), Change.OPENED, "page", incident_wall)
    notice = notification_of(event, NotificationOrigin("demo", agent))
    httpx.post(f"{url}/api/v2/alerts", json=alerts_of(notice, None, time.time(), holds_s)).raise_for_status()
    return open_alerts(url)


def open_alerts(url: str) -> int:
    return len(httpx.get(f"{url}/api/v2/alerts").json())


def test_an_end_from_one_agent_ends_the_alert_until_another_agent_repeats_it(tools: Path, tmp_path: Path):
    began = time.time() - 60
    with Receiver() as receiver, alertmanagers(tools, tmp_path, receiver, count=1) as (url,):
        assert [post(url, began, agent=agent) for agent in "ab"] == [1, 1]
        for _ in range(2):
            assert post(url, began, began + 50, agent="a") == 0
            assert post(url, began, agent="b") == 1


@pytest.mark.long
def test_an_alert_that_is_not_repeated_ends(tools: Path, tmp_path: Path):
    with Receiver() as receiver, alertmanagers(tools, tmp_path, receiver, count=1) as (url,):
        assert post(url, time.time() - 60, holds_s=2) == 1
        wait_until(lambda: open_alerts(url) == 0, 10.0)


def test_a_restarted_alertmanager_notifies_of_an_end_that_is_repeated(tools: Path, tmp_path: Path):
    began = time.time() - 60
    with Receiver() as receiver:
        with alertmanagers(tools, tmp_path, receiver, count=1) as (url,):
            post(url, began)
            receiver.wait(lambda one: one.requests, 30.0)
        with alertmanagers(tools, tmp_path, receiver, count=1) as (url,):
            assert open_alerts(url) == 0
            post(url, began, began + 50)
            receiver.wait(lambda one: len(one.requests) == 2, 30.0)
        assert [request.json["status"] for request in receiver.requests] == ["firing", "resolved"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    place = tmp_path_factory.mktemp("alerts") / "cluster"
    with cluster_running(place, NET, "--regions", "us-east", "--nodes", 3) as cluster:
        yield cluster


def test_an_alert_arrives_soon_after_the_page_and_later_ones_survive_a_dead_receiver_and_a_kill(
    cluster, tmp_path
):
    """One of two webhooks refuses connections until the agent was killed and started again."""
    with Receiver() as late:
        pass  # this reserves a port on which no one listens until later
    key = tmp_path / "key"
    key.write_text(SIGNING_KEY)
    journal = tmp_path / "journal.sqlite"
    with Receiver() as healthy:
        path = cluster.config(
            "[detection]",
            'resolve_hold = "5s"',
            *destination("well", healthy, key),
            *destination("late", late, key),
        )
        words = ["run", "--json", "--config", path, "--journal", journal]
        with canary_running(*words, out=tmp_path / "first.jsonl") as first:
            first.wait_event("settled", lambda event: event["verdict"] == "delivered")
            cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
            page = first.wait_event("alarm", lambda event: event["tier"] == "page", within_s=60.0)
            healthy.wait(lambda one: one.requests)
            with follow(journal) as follower:
                rows = wait_until(
                    lambda: [
                        row
                        for row in follower.transitions_after(0, 10_000)
                        if isinstance(row.event, IncidentChanged)
                    ]
                )
                wait_until(lambda: follower.cursor("alerts.well") >= rows[0].position)
            first.kill()
            assert "alerts: late did not accept a notification (cannot connect" in first.err.read_text()
        cluster.order("rollback", "--pause", "0s")
        with late, canary_running(*words, out=tmp_path / "second.jsonl") as second:
            late.wait(lambda one: one.requests, 30.0)
            for receiver in (healthy, late):
                receiver.wait(has_resolution, 120.0)
            assert second.end(signal.SIGTERM) == 0
        took_s = healthy.requests[0].wall - page["wall"]
        print(f"\nfrom PAGE to the accepted webhook: {took_s:.2f} s")
        assert 0 < took_s < 1.5
        for receiver in (healthy, late):
            types = [request.json["type"] for request in receiver.requests]
            assert (types[0], types[-1]) == ("incident.opened", "incident.resolved")
            assert set(types[1:-1]) <= {"incident.updated"}
            assert len({request.json["data"]["subject"] for request in receiver.requests}) == 1
            assert len({request.headers["webhook-id"] for request in receiver.requests}) == len(types)


def test_maintenance_holds_the_page_of_an_incident_back_also_over_a_kill_until_it_is_ended(cluster, tmp_path):
    key, journal = tmp_path / "key", tmp_path / "journal.sqlite"
    key.write_text(SIGNING_KEY)
    with Receiver() as receiver:
        path = cluster.config("[detection]", 'resolve_hold = "5s"', *destination("hook", receiver, key))
        words = ["run", "--json", "--config", path, "--journal", journal]
        with canary_running(*words, out=tmp_path / "first.jsonl") as first:
            first.wait_event("settled", lambda event: event["verdict"] == "delivered")
            started = canary("maintenance", "start", "1h", "--why", "new disks", "--journal", journal)
            assert started.code == 0
            first.wait_event("maintenance")
            cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
            assert first.wait_event("incident")["incident"]["maintenance"] == "new disks"
            first.kill()
        with canary_running(*words, out=tmp_path / "second.jsonl") as second:
            second.wait_event("settled", lambda event: event["verdict"] == "undelivered")
            assert (
                "No alert was sent, because it began during maintenance"
                in canary("incidents", "--journal", journal).stdout
            )
            assert receiver.requests == []
            ended = time.time()
            assert canary("maintenance", "end", "--journal", journal).code == 0
            receiver.wait(lambda one: one.requests)
            print(
                "\nfrom `canary maintenance end` to the accepted webhook: "
                f"{receiver.requests[0].wall - ended:.2f} s"
            )
            cluster.order("rollback", "--pause", "0s")
            receiver.wait(has_resolution, 120.0)
            assert second.end(signal.SIGTERM) == 0
        types = [request.json["type"] for request in receiver.requests]
        assert (types[0], types[-1]) == ("incident.opened", "incident.resolved")


def test_two_agents_of_one_region_send_one_notification_also_when_one_is_updated_and_then_dies(
    cluster, tools, tmp_path
):
    """Both agents monitor the whole region, each with its own users and channels."""
    with (
        Receiver() as receiver,
        alertmanagers(tools, tmp_path, receiver, count=1) as (url,),
        ExitStack() as stack,
    ):
        path = cluster.config(
            "[detection]", 'resolve_hold = "5s"', "[alerts.oncall]", 'kind = "alertmanager"', f'url = "{url}"'
        )
        path.write_text(path.read_text().replace("watches = ", 'instances = ["b"]\nwatches = '))

        def started(instance: str, run: int = 1) -> Running:
            words = ["run", "--json", "--config", path, "--journal", tmp_path / f"agent{instance}.sqlite"]
            out = tmp_path / f"agent{instance}-{run}.jsonl"
            environ = {"CANARY_INSTANCE": instance}
            agent = stack.enter_context(canary_running(*words, out=out, environ=environ, program=QUICK))
            agent.wait_event("settled")
            return agent

        first, second = started(""), started("b")
        cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
        for agent in (first, second):
            agent.wait_event("alarm", lambda event: event["tier"] == "page")
        receiver.wait(lambda one: one.requests)
        assert second.end(signal.SIGTERM) == 0
        second = started("b", run=2)
        second.wait_event("incident", lambda event: event["change"] == "updated")
        time.sleep(2 * GROUP_INTERVAL_S)  # a second notification would come within this time
        assert (open_alerts(url), len(receiver.requests)) == (1, 1)
        second.kill()
        cluster.order("rollback", "--pause", "0s")
        resolved = first.wait_event("incident", lambda event: event["change"] == "resolved")
        receiver.wait(lambda one: len(one.requests) == 2)
        assert receiver.requests[1].wall > resolved["wall"]
        assert [request.json["status"] for request in receiver.requests] == ["firing", "resolved"]
        users = [{event["canary"] for event in agent.events("attached")} for agent in (first, second)]
        assert users[0].isdisjoint(users[1])


def test_three_agents_keep_one_alert_in_pagerduty_and_one_page_although_one_is_killed(cluster, tmp_path):
    ports = dict(zip(("", "b", "c"), free_ports(3), strict=True))
    with Receiver() as receiver, ExitStack() as stack:
        path = cluster.config(
            '[detection]\nresolve_hold = "5s"',
            f"[agent]\npeers = {[f'http://127.0.0.1:{port}' for port in ports.values()]}",
            f'[alerts.pager]\nkind = "pagerduty"\nurl = "{receiver.url}"\nrouting_key_env = "KEY"',
        )
        path.write_text(path.read_text().replace("watches = ", 'instances = ["b", "c"]\nwatches = '))
        agents = []
        for instance, port in ports.items():
            journal = tmp_path / f"agent{instance}.sqlite"
            words = ["run", "--json", "--config", path, "--journal", journal, "--listen", f"127.0.0.1:{port}"]
            environ = {"CANARY_INSTANCE": instance, "KEY": "0" * 32}
            out = journal.with_suffix(".jsonl")
            agents.append(stack.enter_context(canary_running(*words, out=out, environ=environ)))
        for agent in agents:
            agent.wait_event("settled")
        cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
        for agent in agents:
            agent.wait_event("incident")
        receiver.wait(lambda one: one.requests)
        for port in ports.values():
            wait_for_page(port, "PAGE", ["ok"] * 3, incidents=1)
        agents.pop(0).kill()
        for port in (ports["b"], ports["c"]):
            wait_for_page(port, "1 of 3 agents does not answer", ["ok", "ok", "silent"], incidents=1)
        cluster.order("rollback", "--pause", "0s")
        ends = [agent.wait_event("incident", lambda event: event["change"] == "resolved") for agent in agents]
        receiver.wait(lambda one: one.requests[-1].json["event_action"] == "resolve", 120.0)
        for agent in agents:  # the cursor passes the end when the agent has nothing more to send
            with follow(agent.out.with_suffix(".sqlite")) as follower:
                end = follower.last_transition(IncidentChanged, follower.newest_transition()).position
                wait_until(lambda follower=follower, end=end: follower.cursor("alerts.pager") >= end)
        for port in (ports["b"], ports["c"]):
            wait_for_page(port, "<title>UNKNOWN", ["ok", "ok", "silent"], incidents=0)
    (resolve,) = [request for request in receiver.requests if request.json["event_action"] == "resolve"]
    assert resolve.wall > max(end["wall"] for end in ends)
    assert len({request.json["dedup_key"] for request in receiver.requests}) == 1


def wait_for_page(port: int, words: str, states: list[str], incidents: int) -> None:
    """Wait until the live page has these words, lists agents with these states, and shows this many
    incidents.
    """

    def is_shown() -> bool:
        html = httpx.get(f"http://127.0.0.1:{port}/", headers={"accept": "text/html"}, timeout=HANG_S).text
        listed = re.findall(r'#facts">.*?<span class="tile s-(\w+)"', html)
        return words in html and sorted(listed) == states and html.count("<summary>Details of") == incidents

    wait_until(is_shown, HANG_S)


def test_after_a_correction_of_the_clock_an_open_incident_and_the_log_have_the_right_times(cluster, tmp_path):
    orders, began = tmp_path / "orders", time.time()
    orders.write_text("clock 20\n")
    with Receiver() as receiver:
        (key := tmp_path / "key").write_text(SIGNING_KEY)
        path = cluster.config('[detection]\nresolve_hold = "5s"', *destination("hook", receiver, key))
        words = ["run", "--json", "--config", path, "--journal", tmp_path / "agent.sqlite"]
        program = [sys.executable, Path(__file__).with_name("faulty_agent.py"), orders]
        with canary_running(*words, out=tmp_path / "agent.jsonl", program=program) as agent:
            agent.wait_event("settled")
            cluster.order("deploy", "--build", "local-fanout", "--region", "us-east", "--pause", "0s")
            receiver.wait(lambda one: one.requests)
            orders.write_text("clock 20\nclock 0\n")
            cluster.order("rollback", "--pause", "0s")
            receiver.wait(has_resolution, 120.0)
            logged = agent.wait_event("incident", lambda event: event["change"] == "resolved")
    first, last = receiver.requests[0], receiver.requests[-1]
    onset, end = (
        datetime.fromisoformat(last.json["data"][name]).timestamp() for name in ("onset", "resolved")
    )
    assert last.json["data"]["subject"] == first.json["data"]["subject"]
    assert began < onset < first.wall < end < last.wall
    assert logged["wall"] < last.wall


def destination(name: str, receiver: Receiver, key: Path) -> list[str]:
    return [f"[alerts.{name}]", 'kind = "webhook"', f'url = "{receiver.url}"', f'secret_file = "{key}"']


def has_resolution(receiver: Receiver) -> bool:
    return receiver.requests[-1:] != [] and receiver.requests[-1].json["type"] == "incident.resolved"
