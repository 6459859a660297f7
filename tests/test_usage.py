"""The estimate of calls against those that a fleet makes, and the limits of a budget and of a whole
application.
"""

import re
from collections import Counter
from dataclasses import replace
from random import Random

import pytest
import trio

from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.events import Attached
from canary.plan import MONTH_S, make_plan
from canary.testing import chat
from canary.usage import usage_of
from tests.support.one_address import one_address
from tests.support.proving import ROOT, invoke
from tests.support.simulated import one_shard, simulate

pytestmark = pytest.mark.usefixtures("rough_promises")

NODES = [f"n{number}=http://127.0.0.{number}:1" for number in (1, 2, 3)]
OFFLINE = ("--offline", "--driver", "stream", "--api-key", "key", "--secret-env", "SECRET")
INIT = ("init", *NODES, *OFFLINE)
HOSTED_INIT = ("init", "https://chat.stream-io-api.com", *OFFLINE)


@pytest.mark.slow
@pytest.mark.parametrize("channels", [2, 24])
def test_the_estimate_is_within_a_twentieth_of_the_calls_that_a_fleet_makes(monkeypatch, channels):
    config, calls, lasted_s = one_shard(renew_s=20), Counter(), 60
    # The estimate leaves out the clean-up, which is rare, but begins in the counted minute.
    shard = replace(config.shards[0], channel_count=channels, keep_heartbeats_s=None)
    config = replace(config, shards=(shard,))
    handle = chat.MemoryTransport.handle_async_request

    async def count(transport, request):
        calls["now"] += 1
        return await handle(transport, request)

    async def timeline(simulation):
        await trio.sleep(20)
        before = calls["now"] + len(simulation.of(Attached))
        await trio.sleep(lasted_s)
        calls["made"] = calls["now"] + len(simulation.of(Attached)) - before

    monkeypatch.setattr(chat.MemoryTransport, "handle_async_request", count)
    (usage,) = usage_of([simulate(timeline, config=config).plan])
    assert calls["made"] == pytest.approx(usage.calls * lasted_s / MONTH_S, rel=0.05)


def test_the_estimate_has_the_users_of_further_nodes():
    one, ten, limited = (
        usage_of([make_plan(one_address(lines), Random(0))])[0]
        for lines in ("min_nodes = 1", "min_nodes = 10", "min_nodes = 10\ncanaries = 3")
    )
    assert (ten.users, limited.users) == (one.users + 7, one.users)
    assert ten.connections_max == one.connections_max + 2 * 17
    assert ten.messages == one.messages
    assert ten.calls == one.calls


@pytest.mark.parametrize(
    ("lines", "every_s", "renew_s"),
    [
        ("", 4, 180),
        ('period = "2s"', 7, 180),
        ('period = "2s"\nmin_nodes = 3', 4, 180),
        ('period = "60s"\nmin_nodes = 3', 7, 600),
    ],
)
def test_the_estimate_has_the_tests_of_connecting(lines, every_s, renew_s):
    usual, rare = (
        usage_of([make_plan(one_address(keys), Random(0))])[0]
        for keys in (lines, f'{lines}\nconnect_every = "30d"')
    )
    tests = MONTH_S / every_s - 3 * MONTH_S / renew_s
    assert usual.calls - rare.calls == pytest.approx(3 * tests, abs=1)  # a session has two channels


def written(place, *options, init=INIT):
    """Return what `canary init` prints together with the warnings of `canary config`, and the usage of the
    file.
    """
    done = invoke(*init, *options, cwd=place, SECRET="s" * 32)
    assert done.code == 0, done.stderr
    shown = invoke("config", "--json", cwd=place, SECRET="s" * 32).json
    (usage,) = shown["usage"]
    return " ".join([*done.stderr.split(), *done.stdout.split(), *shown["warnings"]]), usage


@pytest.mark.parametrize("page", ["README.md", "docs/howto/stream.md"])
@pytest.mark.parametrize("has_period", [True, False])
def test_the_first_example_fits_the_smallest_plan_of_hosted_stream(page, has_period):
    text = re.findall(r"^```toml\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)[0]
    text = text.replace("chat.example.com", "chat.stream-io-api.com")
    environ = dict.fromkeys(("CHAT_SECRET", "STREAM_SECRET"), "s" * 32)
    config = parse(text if has_period else text.replace("\nperiod", "\n# period"), environ, str, Drivers())
    (usage,) = usage_of([make_plan(config, Random(0))])
    assert usage.calls < 1_900_000
    assert usage.stored_messages == pytest.approx(usage.messages / 30)


def test_init_fits_the_smallest_plan_of_hosted_stream_and_states_the_later_alert(tmp_path):
    said, usage = written(tmp_path, "--functions", "edit,search,attachment", init=HOSTED_INIT)
    assert 1_500_000 < usage["calls"] <= 1_900_000
    assert "That fits the smallest plan" in said
    fitted_s, usual_s = re.search(r"no message arrives (\d+) s, not (\d+) s", said).groups()
    assert int(fitted_s) > int(usual_s)


@pytest.mark.slow
def test_init_exceeds_the_smallest_plan_if_asked_and_config_warns_of_it(tmp_path):
    said, usage = written(tmp_path, "--functions", "text", "--calls", "9000000", init=HOSTED_INIT)
    assert usage["calls"] > 5_000_000
    assert "delay the alert" not in said
    assert re.search(r'plan includes 2 million. With `period = "\d+s"` in \[heartbeat\] they fit', said)


def test_init_and_config_mention_no_plan_for_other_addresses(tmp_path):
    said, usage = written(tmp_path, "--functions", "text")
    assert 7_200_000 < usage["calls"] < 7_400_000
    assert usage["stored_messages"] == usage["messages"] / 30
    assert "plan" not in said


def test_init_writes_periods_of_heartbeats_and_probes_that_fit_a_budget(tmp_path):
    _, usage = written(tmp_path, "--calls", "2000000", "--functions", "edit,search,attachment,typing,history")
    assert 1_500_000 < usage["calls"] <= 2_000_000
    assert 0 < usage["probe_calls"] <= 1_000_000
    assert usage["users"] == 24 + 3 + 6  # with outsiders and probers


def test_init_refuses_a_budget_that_no_period_fits(tmp_path):
    done = invoke(*INIT, "--calls", "1000", cwd=tmp_path, SECRET="s" * 32)
    assert (done.code, [*tmp_path.iterdir()]) == (2, [])
    assert "--calls 1000 is too few" in done.stderr


def fleet_text(keys):
    shards = "".join(
        (
            f'[regions.r{at}]\nwatches = ["r{at}"]\n[shards.r{at}]\napi_key = "{key}"\n'
            'secret_env = "SECRET"\n'
            'url = "http://a"\ncanaries = 4\n'
        )
        for at, key in enumerate(keys)
    )
    return f'[heartbeat]\nperiod = "2s"\n{shards}'


def test_extra_heartbeats_stay_within_the_limit_of_the_application_for_all_regions_together():
    config = parse(fleet_text("aaaaab"), {"SECRET": "s"}, lambda _: "", Drivers())
    plans = [make_plan(config, Random(0), (region,)) for region in ("r0", "r5")]
    assert [plan.loads[0].application_sends_per_min for plan in plans] == [600, 120]
    assert [plan.speedups for plan in plans] == [{"r0": 1}, {"r5": 2}]


def test_config_warns_of_a_fleet_that_exceeds_the_limit_of_the_application(tmp_path):
    (tmp_path / "regions.toml").write_text(fleet_text("a" * 9))
    done = invoke("config", "--region", "r0", cwd=tmp_path, SECRET="s" * 32)
    said = " ".join(done.stdout.split())
    assert done.code == 0
    assert "send 1080 messages a minute to the application `a`" in said
    assert "make the periods 3 times as long" in said
