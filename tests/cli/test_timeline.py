"""The lines of a rehearsal without a terminal."""

import httpx

from canary.cli.timeline import Timeline
from canary.rehearsal.on_call import on_call
from tests.support.simulated import one_shard


async def test_steps_and_alerts_are_one_line_each_and_a_proxy_does_not_get_them(tmp_path, capfd, monkeypatch):
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:9")
    monkeypatch.setenv("no_proxy", "")
    timeline = Timeline(tmp_path / "j.sqlite", is_verbose=False, has_one_agent=True)
    timeline.show_step("deploy b2")
    timeline.note_export("no collector answers")
    async with on_call(one_shard(), timeline.show_alert, print) as config, httpx.AsyncClient() as client:
        url = config.alerts.destinations[0].urls[0].reveal()
        message = {"blocks": [{"text": {"text": "PAGE us is down\nExample: canary trace x"}}]}
        assert [(await client.post(url, json=body)).status_code for body in (message, {})] == [200, 400]
    printed = capfd.readouterr()
    step, page = printed.out.splitlines()
    assert (step.endswith("deploy b2"), printed.err) == (True, "")
    assert all(words in page for words in ("PAGE", "us is down", "j.sqlite"))
