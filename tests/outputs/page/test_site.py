"""The site of an agent, over a real socket."""

import json
import re
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from random import Random

import h11
import httpx
import trio
from msgspec.structs import replace

from canary.http.server import HttpResponse
from canary.outputs.page import site as site_module
from canary.outputs.page.history import History
from canary.outputs.page.process import PageProcess, Question
from canary.outputs.page.site import PageSite
from canary.outputs.page.views import HERE, Views
from canary.outputs.web.http_server import bind, serve_pages
from canary.supervision import RESTART_FIRST_S, supervising
from tests.outputs.page.states import HEALTHY
from tests.outputs.report.outages import outage_journal
from tests.support.proving import HANG_S

HTML = {"accept": "text/html,application/xhtml+xml"}


class InProcess:
    """Takes the place of a `PageProcess`: it renders the real pages at once.

    The first `refusals` requests get status 503.
    """

    def __init__(self, journal, *_, refusals=0):
        self._views, self._refusals = Views(journal, History(journal)), refusals

    async def run(self):
        await trio.sleep_forever()

    async def ask(self, path, query, status):
        if self._refusals:
            self._refusals -= 1
            return HttpResponse(503, "text/plain", b"too many requests are waiting")
        page = self._views.answer(Question(1, path, query, status))
        return HttpResponse(page.status, page.content_type, page.body)


@asynccontextmanager
async def served(place, status=lambda: HEALTHY, process=InProcess):
    site = PageSite(status, outage_journal(place), print, update_s=0.05, open_process=process)
    listener = bind("127.0.0.1:0")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(site.run)
        pages = {"/metrics": lambda _: HttpResponse(200, "text/plain", b"")}
        nursery.start_soon(serve_pages, listener, pages, print, None, site.answer)
        url = "http://{}:{}".format(*listener.getsockname())
        async with httpx.AsyncClient(base_url=url, timeout=HANG_S) as client:
            yield client
        nursery.cancel_scope.cancel()


async def test_any_client_gets_the_page(tmp_path):
    async with served(tmp_path, process=PageProcess) as client:
        page = await client.get("/")
        assert (page.status_code, page.headers["content-type"]) == (200, "text/html; charset=utf-8")
        assert page.headers["content-security-policy"].startswith("default-src 'none'; script-src 'self'")
        assert (await client.get("/parts", headers=HTML)).status_code == 404
        assert "messages arrive late" in (await client.get("/runbook?kind=late")).text
        async with viewer(client) as next_parts:
            assert "All is well" in (await next_parts())["state"]


async def test_the_state_is_json_without_the_process(tmp_path):
    async with served(tmp_path, lambda: replace(HEALTHY, fleet="x\ud800"), PageProcess) as client:
        answer = await client.get("/api/status")
        assert answer.headers["content-type"] == "application/json"
        assert answer.headers["cache-control"] == "no-store"
        assert (answer.json()["fleet"], answer.json()["state"]) == ("x?", "ok")


@asynccontextmanager
async def viewer(client, span="hour"):
    """Open the events of a page, and yield a function that returns the parts of the next one."""
    async with await trio.open_tcp_stream("127.0.0.1", client.base_url.port) as stream:
        http = h11.Connection(h11.CLIENT)
        request = h11.Request(method="GET", target=f"/events?span={span}", headers=[("host", "x")])
        await stream.send_all(http.send(request) + http.send(h11.EndOfMessage()))

        async def next_event(kind):
            with trio.fail_after(HANG_S):
                while not isinstance(event := http.next_event(), kind):
                    if event is h11.NEED_DATA:
                        http.receive_data(bytes(await stream.receive_some()))
            return event

        async def next_parts():
            text = b""
            while not text.endswith(b"\n\n"):
                text = (text + (await next_event(h11.Data)).data).removeprefix(site_module.PULSE)
            name, data = text.decode().split("\n")[:2]
            assert name == "event: parts"
            return json.loads(data.removeprefix("data: "))

        response = await next_event(h11.Response)
        assert dict(response.headers).items() >= {
            (b"content-type", b"text/event-stream"),
            (b"cache-control", b"no-store"),
            (b"x-accel-buffering", b"no"),
        }
        yield next_parts


async def test_a_viewer_gets_all_parts_first_and_then_those_that_changed(tmp_path):
    state = [HEALTHY]
    async with served(tmp_path, lambda: state[0]) as client, viewer(client) as next_parts:
        first = await next_parts()
        assert set(first) == {
            "agent",
            "state",
            "latencies",
            "incidents",
            "shards",
            "maintenance",
            "past",
            "nodes",
            "regions",
            "timeline",
            "facts",
        }
        assert await next_parts() == {}
        state[0] = replace(HEALTHY, text="Something else.")
        while not (parts := await next_parts()):
            pass
        assert list(parts) == ["state"]
        assert "Something else.</h1>" in parts["state"]


async def test_a_viewer_gets_the_timeline_of_its_own_period(tmp_path):
    async with served(tmp_path) as client:
        for asked, span, other in (("day", "day", "hour"), ("hour", "hour", "day"), ("year", "hour", "day")):
            async with viewer(client, asked) as next_parts:
                timeline = (await next_parts())["timeline"]
            assert f'aria-current="true">last {span}<' in timeline
            assert f'aria-current="true">last {other}<' not in timeline


async def test_a_viewer_that_missed_an_update_gets_all_parts(autojump_clock):
    """Otherwise its page would keep the parts that only the missed update changed."""
    pages = iter([{"state": "ok", "time": "1"}, *({"state": "page", "time": time} for time in "123")])

    async def render():
        return next(pages, {})

    updates = site_module._Updates(render)
    slow, quick = site_module._Viewer(updates), site_module._Viewer(updates)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(updates.run)
        nursery.start_soon(slow.next_event)
        assert await quick.next_event() == b'event: parts\ndata: {"state":"ok","time":"1"}\n\n'
        assert await quick.next_event() == b'event: parts\ndata: {"state":"page"}\n\n'
        assert await quick.next_event() == b'event: parts\ndata: {"time":"2"}\n\n'
        assert await slow.next_event() == b'event: parts\ndata: {"state":"page","time":"2"}\n\n'
        await trio.sleep(60)
        late = site_module._Viewer(updates)
        assert await late.next_event() == b'event: parts\ndata: {"state":"page","time":"3"}\n\n'
        nursery.cancel_scope.cancel()


async def test_a_viewer_gets_pulses_while_the_rendering_is_slow(autojump_clock):
    async def render():
        await trio.sleep(2.2 * site_module.PULSE_S)
        return {"state": "ok"}

    updates = site_module._Updates(render)
    one = site_module._Viewer(updates, end_text="The end.")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(updates.run)
        assert [await one.next_data() for _ in range(4)] == [
            b'event: end-text\ndata: "The end."\n\n',
            site_module.PULSE,
            site_module.PULSE,
            b'event: parts\ndata: {"state":"ok"}\n\n',
        ]
        nursery.cancel_scope.cancel()


async def test_a_viewer_gets_no_more_updates_from_an_agent_that_is_stopping(autojump_clock):
    async def render():
        return {"state": "ok"}

    updates, stop = site_module._Updates(render), trio.Event()
    one = site_module._Viewer(updates, stop)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(updates.run)
        assert (await one.next_data()).startswith(b"event: parts")
        stop.set()
        assert {await one.next_data() for _ in range(5)} == {b"event: stopping\ndata: null\n\n"}
        nursery.cancel_scope.cancel()


def test_a_browser_outwaits_a_late_pulse_and_notices_a_silent_agent_within_two_seconds():
    (silent_ms,) = re.findall(r"const SILENT_MS = (\d+)", (HERE / "stream.js").read_text())
    assert 3 * site_module.PULSE_S <= int(silent_ms) / 1000 < 2


async def test_all_viewers_share_one_rendering_that_stops_when_the_last_one_leaves(tmp_path):
    calls = []

    def status():
        calls.append(trio.current_time())
        return HEALTHY

    async with served(tmp_path, status) as client:
        async with AsyncExitStack() as stack:
            viewers = [await stack.enter_async_context(viewer(client)) for _ in range(10)]
            for next_parts in viewers:
                await next_parts()
            before = len(calls)
            for _ in range(5):
                for next_parts in viewers:
                    await next_parts()
            assert len(calls) - before <= 8
        with trio.fail_after(HANG_S):
            while len(calls) > before:
                before = len(calls)
                await trio.sleep(0.3)


async def test_a_viewer_waits_while_the_page_cannot_be_rendered(tmp_path, capsys):
    async with (
        served(tmp_path, process=partial(InProcess, refusals=2)) as client,
        viewer(client) as next_parts,
    ):
        assert "state" in await next_parts()
    assert capsys.readouterr().out == ""


async def test_a_bug_in_the_state_is_reported_and_does_not_end_the_agent(tmp_path, clock):
    has_failed = trio.Event()

    def status():
        if not has_failed.is_set():
            has_failed.set()
            raise KeyError("x")
        return HEALTHY

    with supervising(print, Random(1)) as supervisor:
        async with served(tmp_path, status) as client, viewer(client) as next_parts:
            await has_failed.wait()
            clock.jump(RESTART_FIRST_S)
            assert "state" in await next_parts()
    assert supervisor.bugs == {"live page": 1}


async def test_a_bug_in_the_process_that_renders_is_counted_by_the_agent(tmp_path):
    class Broken(InProcess):
        async def ask(self, path, query, status):
            return HttpResponse(500, "text/plain", b"a bug")

    with supervising(print, Random(1)) as supervisor:
        async with served(tmp_path, process=Broken) as client:
            assert (await client.get("/", headers=HTML)).status_code == 500
    assert supervisor.bugs == {"live page": 1}
