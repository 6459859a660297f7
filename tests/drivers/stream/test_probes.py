"""Stream's probes against answers that the test cluster does not give, and its webhooks."""

import gzip
import hmac
import json
from dataclasses import replace

import httpx
import pytest
import trio

from canary.drivers import SenderRefused, SendRefused, probes
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.probes import FunctionOff, HookRequest, Notice, Signal
from canary.drivers.stream import open_driver
from canary.drivers.stream.signals import MATCHERS, WEBHOOK_BYTES_MAX, event_in, signals_in

HEAD = ("p.1", "messaging:team", "")


@pytest.fixture
def canary(canaries):
    return canaries[0]


def error(status: int, code: int, message: str = "no") -> httpx.Response:
    return httpx.Response(status, json={"code": code, "message": message})


async def test_a_switch_that_is_off_is_named_until_it_is_switched_on(odd, odd_driver, canary):
    switches = {"read_events": False}
    odd.rest = lambda _: httpx.Response(201, json={"channel": {"config": switches}})
    with pytest.raises(FunctionOff) as off:
        await odd_driver.perform(canary, probes.MarkRead(*HEAD, "m"))
    assert off.value.remedy == "switch `read_events` on for the channel type `messaging`"
    switches["read_events"] = True
    for _ in range(2):
        await odd_driver.perform(canary, probes.MarkRead(*HEAD, "m"))
    assert [request.url.path.rpartition("/")[2] for request in odd.requests] == [
        "query",
        "query",
        "read",
        "read",
    ]


@pytest.mark.parametrize(
    ("answer", "kind", "remedy"),
    [
        ((403, 17), FunctionOff, "the permission `create-reaction`"),
        ((400, 19), FunctionOff, "switch `reactions` on"),
        ((400, 4, "reactions are disabled"), FunctionOff, "switch `reactions` on"),
        ((400, 4), SendRefused, ""),
        ((429, 9), SenderRefused, ""),
    ],
)
async def test_a_refusal_says_whether_the_operator_can_mend_it(odd, odd_driver, canary, answer, kind, remedy):
    odd.rest = lambda request: (
        error(*answer) if "reaction" in request.url.path else httpx.Response(201, json={})
    )
    with pytest.raises(SendRefused) as refused:
        await odd_driver.perform(canary, probes.React(*HEAD, "m"))
    assert type(refused.value) is kind
    assert remedy in getattr(refused.value, "remedy", "")


@pytest.mark.parametrize(
    ("action", "answer", "remedy"),
    [
        (probes.Upload(*HEAD, b"data"), (400, 4, "File type is not supported"), "`file_upload_config`"),
        (probes.Upload(*HEAD, b"data"), (400, 4, "uploads are disabled"), "switch `uploads` on"),
        (probes.Post(*HEAD, "text", "https://a/file"), (403, 17), "`create-attachment`"),
    ],
)
async def test_a_refused_attachment_has_the_remedy_of_its_cause(
    odd, odd_driver, canary, action, answer, remedy
):
    odd.rest = lambda request: httpx.Response(201, json={}) if "query" in request.url.path else error(*answer)
    with pytest.raises(FunctionOff) as refused:
        await odd_driver.perform(canary, action)
    assert remedy in refused.value.remedy


async def test_a_call_waits_as_long_as_retry_after_asks(odd, odd_driver, canary):
    odd.rest = lambda _: httpx.Response(429, headers={"Retry-After": "42"})
    with pytest.raises(SenderRefused) as refused:
        await odd_driver.perform(canary, probes.ListChannels(*HEAD))
    assert refused.value.again_s == 42


async def test_calls_keep_the_limit_per_second_and_wait_only_briefly(odd, odd_driver, canary, autojump_clock):
    times, refused = [], []
    odd.rest = lambda _: times.append(trio.current_time()) or httpx.Response(200, json={})

    async def delete(number: int) -> None:
        action = probes.DeleteFile(f"p.{number}", "messaging:team", "", "file")
        try:
            if number % 2:
                await odd_driver.wait_turn(canary, action)
            await odd_driver.perform(canary, action)
        except SenderRefused:
            refused.append(number)

    async with trio.open_nursery() as nursery:
        for number in range(12):
            nursery.start_soon(delete, number)
    assert (len(times), len(refused)) == (10, 2)
    assert all(third - first > 1 for first, third in zip(times, times[2:], strict=False))


async def test_no_message_causes_a_push_and_a_new_channel_has_the_team(odd, shard, canary):
    odd.rest = lambda _: httpx.Response(
        201, json={"message": {"id": "p.1"}, "channel": {"cid": "messaging:!members-x"}}
    )
    async with open_driver(
        replace(shard, options={**shard.options, "team": "birds"}), "drill", 1.0, odd
    ) as driver:
        await driver.perform(canary, probes.CreateChannel(*HEAD, ()))
        await driver.perform(canary, probes.PostDirect(*HEAD, canary, "text"))
    created, opened, sent = (json.loads(request.content) for request in odd.requests)
    assert (created["data"]["team"], opened["data"]["team"], sent["skip_push"]) == ("birds", "birds", True)


async def test_a_file_at_another_host_is_fetched_with_its_signature_and_no_secret(odd, odd_driver, canary):
    odd.rest = lambda _: httpx.Response(200, content=b"data")
    url = "https://cdn.example/a%20b.bin?Signature=x~y%3D"
    assert (await odd_driver.perform(canary, probes.Download(*HEAD, url))).data == b"data"
    (request,) = odd.requests
    assert (str(request.url), request.extensions[FOREIGN]) == (url, True)
    assert "authorization" not in request.headers
    with pytest.raises(SendRefused, match="no URL"):
        await odd_driver.perform(canary, probes.Download(*HEAD, "file:///a"))


@pytest.mark.parametrize("other", [{"event_types": ["user.banned"]}, {"product": "video"}])
async def test_an_application_without_a_webhook_is_only_read(odd, odd_driver, canary, other):
    hook = {"enabled": True, "webhook_url": "https://a.example", **other}
    odd.rest = lambda _: httpx.Response(200, json={"app": {"event_hooks": [hook]}})
    with pytest.raises(FunctionOff, match="no webhook"):
        await odd_driver.perform(canary, probes.Post(*HEAD, "text", hooked=True))
    assert [request.method for request in odd.requests] == ["GET"]


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
async def test_a_webhook_is_intact_only_with_the_signature_of_its_unpacked_body(odd_driver, shard, pack):
    body = json.dumps({"type": "message.new", "message": {"id": "p.1", "canary_probe": "p.1"}}).encode()
    signature = hmac.new(shard.secret.reveal().encode(), body, "sha256").hexdigest()

    def read(content: bytes, **headers: str):
        named = {f"x-{name.replace('_', '-')}": value for name, value in headers.items()}
        return odd_driver.read_hook(HookRequest("POST", "/", named, content, 7.0))

    assert read(pack(body), signature=signature).signals == (Signal(Notice.WEBHOOK, "p.1", 7.0),)
    assert [one.intact for one in read(pack(body + b" "), signature=signature).signals] == [False]
    assert [one.intact for one in read(pack(body), signature="é").signals] == [False]
    assert read(pack(body)[:12], signature=signature).signals == ()
    assert read(pack(body)) is read(pack(b"{}"), signature=signature, api_key="newer") is None
    (rotated,) = read(pack(body), signature="other", api_key="newer").signals
    assert "the API key `newer`" in str(rotated.unverifiable)


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
async def test_a_webhook_is_read_only_up_to_a_size_after_unpacking(odd_driver, pack):
    body = json.dumps({"type": "message.new", "message": {"id": "p.1", "canary_probe": "p.1"}}).encode()

    def signals(size: int) -> int:
        request = HookRequest("POST", "/", {"x-signature": "wrong"}, pack(body.ljust(size)), 7.0)
        return len(odd_driver.read_hook(request).signals)

    assert (signals(WEBHOOK_BYTES_MAX), signals(WEBHOOK_BYTES_MAX + 1)) == (1, 0)


@pytest.mark.parametrize("odd_value", [None, 7, "", [], {}, {"id": 7}, {"custom": 7}])
def test_an_event_of_an_odd_form_has_no_signal(odd_value):
    for kind in {kind for matcher in MATCHERS.values() for kind in matcher.event_types}:
        event = {"type": kind} | dict.fromkeys(("message", "reaction", "channel", "created_at"), odd_value)
        assert not list(signals_in(event_in(json.dumps(event).encode()), 1.0))
