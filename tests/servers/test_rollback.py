"""Ten pods of Socket.IO behind HAProxy: a bad build, its rollback by a new pod, and a later fault.

`-s` prints the messages.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

from tests.servers.balancers import NODE_FROM, HaProxy
from tests.servers.nights import Night
from tests.servers.on_call import OnCall, watched
from tests.servers.sites import BalancedSocketIo, Site, write_example
from tests.support.jaeger import Jaeger, new_jaeger
from tests.support.proving import Json, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long, pytest.mark.timeout(1800)]

NETWORK = "127.94.40"
BAD_POD, NEW_POD, OTHER_POD = "n11", "n12", "n4"
CALM_S, REACTION_S, LATER_S = 45.0, 60.0, 300.0
PAGED_WITHIN_S, RECOVERING_WITHIN_S = 120.0, 60.0
BUSY_MACHINE = '[detection]\ntolerated_latency = "4s"\n'


class Pods(BalancedSocketIo):
    """Each reports its build. That of `BAD_POD` lacks the adapter, so it serves only its own clients."""

    def command(self, name: str) -> list[str]:
        command = super().command(name)
        with Path(command[1]).open("a") as app:
            app.write('io.engine.on("headers", (headers) => { headers["X-Build"] = process.env.BUILD; });\n')
        return [*command, "--without-adapter"] if name == BAD_POD else command

    def environ(self, name: str) -> Mapping[str, str]:
        return {**super().environ(name), "BUILD": "v2" if name == BAD_POD else "v1"}

    def replace(self, old: str, new: str) -> None:
        """Start a pod and then delete another one, as Kubernetes does."""
        assert isinstance(self.balancer, HaProxy)
        self.start(new)
        self.balancer.set_state(new, "ready")
        self.balancer.set_state(old, "maint")
        self.kill(old)


@contextmanager
def ten_pods(place: Path) -> Iterator[Site]:
    # A reload would close all connections, so HAProxy knows the later pods from the start.
    with (
        Pods(place / "servers", NETWORK, nodes=12) as pods,
        HaProxy(place / "balancer", f"{NETWORK}.20", pods.urls) as balancer,
    ):
        pods.balancer = balancer
        for later in (BAD_POD, NEW_POD):
            balancer.set_state(later, "maint")
            pods.kill(later)
        write_example(place, f'url = "{balancer.url}"\n{NODE_FROM}\nmin_nodes = 10')
        config = place / "regions.toml"
        table = "[shards.chat.connect]\n"
        config.write_text(config.read_text().replace(table, f'{table}take.build = "header:X-Build"\n'))
        yield Site(pods, {"CHAT_PASSWORD": pods.secret})


def play(on_call: OnCall, name: str, cause: Callable[[], None], repair: Callable[[], None]) -> list[Json]:
    """Cause a fault, repair it a while after its page, check the order of its messages, and return them."""
    earlier, pages = len(on_call.messages()), len(on_call.messages("PAGE"))
    cause()
    on_call.note(name)
    wait_until(lambda: len(on_call.messages("PAGE")) > pages, PAGED_WITHIN_S)
    time.sleep(REACTION_S)
    repair()
    repaired_wall = on_call.note("it is repaired")
    on_call.wait_resolved()
    page, *updates, recovering, end = messages = on_call.messages()[earlier:]
    assert [page["stage"], recovering["stage"], end["stage"]] == ["PAGE", "RECOVERING", "RESOLVED"]
    assert [update["stage"] for update in updates] in ([], ["UPDATE"])
    assert 0 < recovering["wall"] - repaired_wall < RECOVERING_WITHIN_S
    assert not any("unobserved" in message for message in messages)
    assert "up to" not in end["summary"]
    return messages


def root_tags(jaeger: Jaeger, search_url: str) -> list[Json]:
    """Return the tags of the root of each trace that a link to Jaeger's search finds."""
    query = dict(parse_qsl(urlsplit(search_url).query))
    traces = jaeger.wait_traces(query.pop("service"), **query)
    roots = (span for trace in traces for span in trace["spans"] if not span["references"])
    return [{tag["key"]: tag["value"] for tag in root["tags"]} for root in roots]


def test_a_bad_build_and_a_later_fault_each_get_a_page_a_recovery_and_an_end(tmp_path):
    with new_jaeger(tmp_path).running() as jaeger:
        view = f"{jaeger.query_url}/trace/{{trace_id}}#jaeger"
        traces = f'[traces]\nendpoint = "{jaeger.otlp_url}"\nview = "{view}"\n'
        with watched(Night(ten_pods, []), tmp_path, BUSY_MACHINE + traces) as on_call:
            pods = on_call.site.servers
            time.sleep(CALM_S)
            first = play(
                on_call,
                f"{BAD_POD} with the build v2 has replaced n10",
                lambda: pods.replace("n10", BAD_POD),
                lambda: pods.replace(BAD_POD, NEW_POD),
            )
            time.sleep(max(first[-2]["wall"] + LATER_S - time.time(), 0.0))
            second = play(
                on_call,
                f"{OTHER_POD} is cut off from the other pods",
                lambda: pods.share_events(OTHER_POD, False),
                lambda: pods.share_events(OTHER_POD, True),
            )
        roots = root_tags(jaeger, first[0]["failed_traces"])
    assert first[0]["briefing"]["advice"]["action"] == "roll-back"
    assert (first[0]["briefing"]["nodes"], second[0]["briefing"]["nodes"]) == ([BAD_POD], [OTHER_POD])
    assert f"{BAD_POD} was not tested again." in first[-1]["description"]
    assert not any(message["briefing"]["changed"] for message in second)
    changes = {(root["canary.node"], root["canary.build"]) for root in roots if "canary.build_since" in root}
    assert changes == {(BAD_POD, "v2")}
