"""The spans of a heartbeat: their times, parents and status."""

import pytest
from msgspec.structs import replace

from canary.events import Closed, Flag, Oracle, Route, Verdict
from canary.journal import Author
from canary.outputs.traces.builder import SPREAD_US, spans_of, spans_since
from tests.outputs.records import (
    FAR,
    NEAR,
    OUTSIDER,
    SENDER,
    closed,
    complete_record,
    failed,
    heartbeat,
    labels,
    looked,
    settled,
)
from tests.outputs.traces.all_spans import DEMO, all_sorts

COMMON = {
    "canary.heartbeat": heartbeat().id,
    "canary.sequence": 1,
    "canary.channel": "messaging:demo",
    "canary.size": "large",
    "canary.text": "unicode",
    "canary.route.sender": SENDER,
    "user_agent.synthetic.type": "test",
}
"""The attributes of all spans of `complete_record`."""


def test_a_refused_send_is_an_error_and_has_no_reach():
    refused = replace(
        closed(heartbeat(), settled(heartbeat(), verdict=Verdict.REJECTED, latency_s=None)),
        answer="403: no access",
        node=None,
        build=None,
    )
    root, send, _ = spans_of(refused, DEMO)
    assert "canary.reach" not in root.attributes
    assert (send.status.is_ok, send.status.description) == (False, "403: no access")
    assert not {"canary.node", "canary.build"} & send.attributes.keys()


def test_an_agent_exports_only_its_own_spans_of_a_heartbeat_that_another_has_sent():
    whole = spans_of(closed(heartbeat()), DEMO)
    away = (replace(one, labels=labels("sg-1", "singapore")) for one in closed(heartbeat()).settled)
    remote = spans_of(replace(closed(heartbeat(), *away), remote=True, latency_error_s=0.02), DEMO)
    assert [span.name for span in remote] == ["receive", "receive"]
    assert [span.parent.span_id for span in remote] == [whole[0].context.span_id] * 2
    assert [span.attributes["canary.latency_error_s"] for span in remote] == [0.02, 0.02]
    assert not any("canary.latency_error_s" in span.attributes for span in whole)
    late = replace(closed(heartbeat(), settled(heartbeat(), latency_s=4.0)), remote=True, sent_at=102.0)
    (receive,) = spans_of(late, DEMO)  # the root may have ended before the heartbeat was sent
    assert 0.9e-6 * SPREAD_US < receive.start_time / 1e9 - heartbeat().due_at < 3e-6 * SPREAD_US


def test_the_root_has_the_worst_verdict():
    routes = [
        replace(settled(heartbeat(), verdict=verdict), route=Route(SENDER, verdict.value))
        for verdict in (Verdict.DELIVERED, Verdict.LATE, Verdict.LOST, Verdict.DETACHED, Verdict.UNDELIVERED)
    ]
    root = spans_of(closed(heartbeat(), *routes), DEMO)[0]
    assert root.attributes["canary.verdict"] == "lost"
    assert root.attributes["canary.reach"] == 0.25


def test_each_span_has_its_own_times_and_the_region_of_its_canary():
    far = replace(
        settled(heartbeat(), FAR, Verdict.UNDELIVERED, None), labels=labels("us-east-2", "singapore")
    )
    of = closed(heartbeat(), settled(heartbeat()), far, looks=(looked(heartbeat(), Oracle.STORED),))
    of = replace(of, leaks=(OUTSIDER,))
    found = [
        (span.name, span.start_time / 1e9, span.end_time / 1e9, span.resource.attributes["service.name"])
        for span in spans_of(of, DEMO)
    ]
    assert found == [
        ("heartbeat", 100.0, 105.4, "canary-us-east"),
        ("send", 100.001, 100.003, "canary-us-east"),
        ("receive", 100.001001, 100.004, "canary-us-east"),
        ("receive", 100.003, 105.4, "canary-singapore"),
        ("audit stored", 105.0, 105.2, "canary-us-east"),
        ("leak", 100.001002, 105.4, "canary-us-east"),
    ]
    assert span_named("send", replace(of, answered_at=None)).end_time == 105_400_000_000
    regions = [span.attributes["canary.route.same_region"] for span in spans_of(of, DEMO)[2:4]]
    assert regions == [True, False]


def test_the_ids_of_the_spans_are_64_bits_differ_and_stay_the_same():
    """A span that is exported twice would otherwise be there twice."""
    of = complete_record()
    opposite = tuple(replace(look, found=not look.found) for look in of.looks)
    of = replace(of, looks=of.looks + opposite, leaks=(OUTSIDER, NEAR))
    ids = [span.context.span_id for span in spans_of(of, DEMO)]
    assert len(ids) == 10
    assert ids == [span.context.span_id for span in spans_of(of, DEMO)]
    others = [span.context.span_id for span in spans_of(failed(heartbeat(2)), DEMO)]
    assert len({*ids, *others}) == len(ids) + len(others)
    assert 0 < min(ids) < max(ids) < 2**64


def test_two_agents_that_look_up_one_heartbeat_add_spans_with_ids_of_their_own():
    ids, instances = [], set()
    for asker, is_remote in ((NEAR, False), (FAR, True), ("third", True)):
        look = replace(looked(heartbeat(), Oracle.STORED), asker=asker)
        missed = settled(heartbeat(), asker, Verdict.UNDELIVERED, None)
        of = replace(closed(heartbeat(), missed, looks=(replace(look, found=False), look)), remote=is_remote)
        spans = spans_of(of, Author("demo", "laptop", "1.0", f"laptop/{asker}"))
        ids += [span.context.span_id for span in spans]
        instances |= {span.resource.attributes["service.instance.id"] for span in spans}
    assert len(set(ids)) == len(ids) == 13
    assert instances == {f"laptop/{NEAR}", f"laptop/{FAR}", "laptop/third"}


def test_all_spans_are_in_the_trace_of_the_heartbeat_below_its_root():
    root, send, *others = spans_of(complete_record(), DEMO)
    assert root.parent is None
    assert all(span.parent == root.context for span in (send, *others))
    assert root.context.trace_id == int(heartbeat().trace_id, 16)
    assert root.context.trace_flags.sampled
    assert send.context.span_id == int(heartbeat().send_span_id, 16)
    assert all(dict(span.attributes).items() >= COMMON.items() for span in (root, send, *others))
    assert [span.attributes["canary.session"] for span in others if span.name == "receive"] == ["new", "old"]


def test_the_resource_names_the_agent_and_leaves_out_what_is_unknown():
    root, _ = spans_of(replace(closed(heartbeat()), settled=()), Author("demo", "laptop"))
    found = {name: value for name, value in root.resource.attributes.items() if "sdk" not in name}
    assert found == {
        "service.name": "canary",
        "service.namespace": "demo",
        "service.instance.id": "laptop",
        "host.name": "laptop",
        "canary.fleet": "demo",
        "canary.shard": "us-east",
        "messaging.system": "chat",
    }
    assert "canary.verdict" not in root.attributes
    assert root.instrumentation_scope.name == "canary"


def test_a_route_without_a_receipt_has_a_span_that_is_not_live_and_names_the_expected_receiver():
    root, send, _, missed = spans_of(replace(failed(heartbeat()), looks=()), DEMO)
    assert root.attributes["canary.send_lag_s"] == pytest.approx(0.001)
    assert (send.attributes["messaging.client.id"], missed.attributes["messaging.client.id"]) == (SENDER, FAR)
    assert (send.attributes["messaging.operation.type"], missed.attributes["messaging.operation.type"]) == (
        "send",
        "receive",
    )
    found = {name: missed.attributes[f"canary.{name}"] for name in ("live", "stored", "route.same_node")}
    assert found == {"live": False, "stored": True, "route.same_node": False}


def span_named(name: str, of: Closed):
    (found,) = (span for span in spans_of(of, DEMO) if span.name == name)
    return found


def test_a_leak_is_a_span_with_an_error_and_fails_the_heartbeat():
    root, *_, leak = spans_of(replace(closed(heartbeat()), leaks=(OUTSIDER,)), DEMO)
    assert (leak.status.is_ok, leak.status.description) == (False, f"misdelivered: leaked to {OUTSIDER}")
    assert (root.attributes["canary.failed"], root.attributes["canary.kind"]) == (True, "misdelivered")
    assert (root.status.is_ok, root.attributes["canary.verdict"]) == (False, "delivered")
    assert root.attributes["canary.reason"] == f"leaked to {OUTSIDER}"


def test_a_flag_fails_the_route():
    odd = settled(heartbeat(), flags=frozenset({Flag.DUPLICATED, Flag.CORRUPTED}))
    root, _, receive = spans_of(closed(heartbeat(), odd), DEMO)
    assert receive.status.description == "corrupted: messages arrive altered"
    assert receive.attributes["canary.flags"] == ("corrupted", "duplicated")
    assert root.attributes["canary.kind"] == receive.attributes["canary.kind"] == "corrupted"
    assert (root.attributes["canary.failed"], root.attributes["canary.reach"]) == (True, 1.0)


def test_a_look_up_has_the_name_and_region_of_the_canary_that_asked():
    away = replace(
        settled(heartbeat(), FAR), labels=labels("us-east-2", receiver_region="singapore"), stored=False
    )
    look = replace(looked(heartbeat(), Oracle.STORED, found=False), asker=FAR)
    of = closed(heartbeat(), settled(heartbeat()), away, looks=(look,))
    audit = span_named("audit stored", of)
    root = span_named("heartbeat", replace(of, settled=of.settled[::-1]))
    assert root.resource.attributes["service.name"] == "canary-us-east"
    alone = spans_of(replace(of, settled=(), remote=True), DEMO)
    assert [span.name for span in alone] == ["heartbeat", "audit stored"]
    assert audit.attributes["canary.asker"] == FAR
    assert audit.resource.attributes["service.name"] == "canary-singapore"
    assert (audit.attributes["canary.failed"], audit.attributes["canary.kind"]) == (True, "lost")


def test_an_empty_look_up_is_no_error_if_the_shard_had_not_accepted_the_message():
    of = closed(heartbeat(), looks=(looked(heartbeat(), Oracle.STORED, found=False),))
    audit = span_named("audit stored", replace(of, answer="HTTP 500"))
    assert (audit.status.is_ok, audit.attributes["canary.found"]) == (True, False)


def red(found) -> list[tuple[str, str]]:
    return [(span.name, span.attributes["peer.service"]) for span in found[1:] if not span.status.is_ok]


def test_a_message_that_no_node_has_stored_is_red_only_at_the_node_that_accepted_it():
    gone = [replace(settled(heartbeat(), to, Verdict.LOST, None), stored=False) for to in (NEAR, FAR)]
    of = closed(heartbeat(), *gone, looks=(looked(heartbeat(), Oracle.STORED, found=False),))
    found = spans_of(of, DEMO)
    assert red(found) == [("send", "us-east-1")]
    assert {span.attributes["canary.kind"] for span in found} == {"lost"}
    elsewhere = replace(looked(heartbeat(), Oracle.STORED), node="us-east-1")
    assert ("audit stored", "us-east-2") in red(spans_of(replace(of, looks=(elsewhere, *of.looks)), DEMO))


def test_repeated_look_ups_are_one_span_unless_the_server_has_spans_below_two_of_them():
    empty = looked(heartbeat(), Oracle.STORED, found=False)
    first, second = replace(empty, span_id="a" * 16), replace(empty, span_id="b" * 16)
    of = closed(heartbeat(), looks=(empty, first, empty, second, replace(empty, found=True)))
    audits = [span for span in spans_of(of, DEMO) if span.name == "audit stored"]
    assert [span.attributes.get("canary.lookups") for span in audits] == [3, None, None]
    assert [f"{span.context.span_id:x}" for span in audits[:2]] == [first.span_id, second.span_id]


def test_many_empty_look_ups_are_one_span_from_the_first_to_the_last():
    looks = [replace(looked(heartbeat(), Oracle.STORED, found=False), at=105.2 + one) for one in range(30)]
    gone = [replace(settled(heartbeat(), receiver), stored=False, replayed=False) for receiver in (NEAR, FAR)]
    root, *others = spans_of(closed(heartbeat(), *gone, looks=tuple(looks)), DEMO)
    audits = [(span.start_time, span.end_time) for span in others if span.name == "audit stored"]
    assert audits == [(105_000_000_000, 134_200_000_000)]
    assert root.attributes["canary.verdict"] == root.attributes["canary.kind"] == "lost"
    assert root.status.description == "lost: not stored at us-east-2 when asked"


def test_a_send_that_was_not_accepted_is_a_failure_even_if_all_received_it():
    of = replace(closed(heartbeat()), answer="HTTP 500")
    for name in ("heartbeat", "send"):
        assert span_named(name, of).attributes["canary.kind"] == "unacked"


def test_no_span_ends_before_it_begins():
    """Trace viewers draw such a span as if it took centuries.

    The kernel can date a receipt before the send was recorded.
    """
    early = replace(settled(heartbeat()), received_at=heartbeat().due_at - 1.0)
    for span in spans_of(replace(complete_record(), settled=(early,)), DEMO):
        assert span.start_time <= span.end_time, span.name


def test_a_successful_heartbeat_has_no_kind_of_failure():
    for span in spans_of(closed(heartbeat()), DEMO):
        assert span.status.is_ok
        assert not span.attributes.get("canary.failed", False)
        assert not {"canary.kind", "canary.flags"} & span.attributes.keys()


# --- below which span ---------------------------------------------------------------------------------------


def test_a_receive_span_is_below_the_root_and_has_a_link_to_the_servers_span():
    """Below that span, Jaeger's critical path would cut it off at the end of the request."""
    near = replace(settled(heartbeat()), fan_out_span_id="00f067aa0ba902b7")
    root, _, handed, other = spans_of(closed(heartbeat(), near, settled(heartbeat(), FAR)), DEMO)
    assert handed.parent == other.parent == root.context
    (link,) = handed.links
    assert (link.context.trace_id, link.context.span_id) == (root.context.trace_id, 0x00F067AA0BA902B7)
    assert not other.links
    first = failed(heartbeat())
    late = replace(
        settled(heartbeat(), FAR, Verdict.LATE, 8.0, upgrades=Verdict.UNDELIVERED),
        fan_out_span_id=near.fan_out_span_id,
    )
    summary, added = spans_since(replace(first, settled=(first.settled[0], late)), first, DEMO)
    assert (added.parent, added.links[0].context) == (summary.context, link.context)


@pytest.mark.parametrize(("began", "after_s"), [(102.001, 2.0), (7.0, None)])
def test_a_receive_span_lasts_from_the_send_however_late_the_server_hands_the_event_out(began, after_s):
    """A time of the server that cannot be right is ignored."""
    of = replace(settled(heartbeat(), latency_s=3.0), fan_out_span_id="00f067aa0ba902b7", fan_out_wall=began)
    receive = span_named("receive", closed(heartbeat(), of))
    assert (receive.start_time, receive.end_time) == (100_001_001_000, 103_000_000_000)
    assert receive.attributes.get("canary.fan_out_s") == pytest.approx(after_s)


@pytest.mark.parametrize(
    ("answered_at", "slower_at", "ends_us"),
    [
        (102.0, (NEAR, FAR), 102_000_001),
        (102.09, (NEAR, FAR), 102_090_001),
        (102.11, (NEAR, FAR), 102_000_000),
        (101.9, (NEAR, FAR), 102_000_000),
        (102.09, (), 102_000_000),
    ],
    ids=["at once", "together", "the answer is much later", "the answer is first", "not slow"],
)
def test_the_last_slow_delivery_ends_after_an_answer_that_came_with_it(answered_at, slower_at, ends_us):
    """Jaeger's critical path begins at the span that ends last."""
    routes = settled(heartbeat(), NEAR, latency_s=1.999), settled(heartbeat(), FAR, latency_s=2.0)
    of = replace(closed(heartbeat(), *routes), answered_at=answered_at, slower_at=slower_at)
    _, send, near, far = spans_of(of, DEMO)
    assert (far.end_time, far.attributes["canary.latency_s"]) == (ends_us * 1000, 2.0)
    assert (near.end_time, send.end_time) == (101_999_000_000, round(answered_at * 1e6) * 1000)


def test_a_slow_delivery_makes_its_span_and_the_only_root_red():
    root, send, near, far = spans_of(replace(closed(heartbeat()), slower_at=(FAR,)), DEMO)
    wanted = {
        "canary.failed": True,
        "canary.slow": True,
        "canary.kind": "late",
        "canary.verdict": "delivered",
    }
    for span in (root, far):
        assert not span.status.is_ok
        assert dict(span.attributes).items() >= wanted.items()
    assert root.name == "heartbeat"
    assert all(span.status.is_ok and "canary.slow" not in span.attributes for span in (send, near))


def test_a_delivery_that_is_slow_only_at_another_agent_has_a_red_root_there():
    summary, *_ = spans_of(replace(closed(heartbeat()), slower_at=(FAR,), remote=True), DEMO)
    assert (summary.name, summary.parent, summary.status.is_ok) == ("heartbeat (slow)", None, False)


def test_a_refusal_is_found_by_the_node_that_refused_and_not_by_the_others():
    routes = (settled(heartbeat(), to, Verdict.REJECTED, None) for to in (NEAR, FAR))
    refused = replace(closed(heartbeat(), *routes), answer="HTTP 500", node=None, build=None)
    found = [span.attributes.get("canary.node") for span in spans_of(refused, DEMO)]
    assert found == ["us-east-1", None, None, None]


def test_only_changes_are_added_to_a_trace():
    stored, replayed = (looked(heartbeat(), oracle) for oracle in Oracle)
    first = replace(failed(heartbeat()), looks=(stored,), leaks=(OUTSIDER,))
    twice = replace(first.settled[0], flags=frozenset({Flag.DUPLICATED}))
    first = replace(first, settled=(twice, first.settled[1]))
    late = settled(heartbeat(), FAR, Verdict.LATE, 8.0, upgrades=Verdict.UNDELIVERED)
    second = replace(
        first, settled=(first.settled[0], late), looks=(stored, replayed, stored), leaks=(OUTSIDER, NEAR, FAR)
    )
    added = spans_since(second, first, DEMO)
    names = ["heartbeat (late)", "receive (late)", "audit replayed", "audit stored", "leak", "leak"]
    assert [span.name for span in added] == names
    assert [span.attributes["canary.route.receiver"] for span in added[-2:]] == [NEAR, FAR]
    assert spans_since(second, second, DEMO) == []
    assert spans_since(closed(heartbeat()), failed(heartbeat()), DEMO)[0].name == "heartbeat (delivered)"


# --- in which order -----------------------------------------------------------------------------------------


def test_no_two_spans_begin_in_the_same_microsecond():
    """Jaeger's pages would show them in another order after each reload."""
    routes = [replace(settled(heartbeat()), route=Route(SENDER, f"at-{number}")) for number in range(50)]
    missed = [replace(one, received_at=None, verdict=Verdict.UNDELIVERED) for one in routes]
    for of in (*all_sorts(), closed(heartbeat(), *routes), closed(heartbeat(), *missed)):
        _, *below = spans_of(of, DEMO)
        starts = [span.start_time for span in below]
        assert len({start // 1000 for start in starts}) == len(starts)
        assert of.remote or below[starts.index(min(starts))].name == "send"


def test_every_span_fits_into_the_span_above_it():
    """Jaeger adds a clock-skew warning to a span that does not, unless it is the longer one and begins
    later.
    """
    refused = replace(settled(heartbeat(), verdict=Verdict.REJECTED, latency_s=None), at=100.003)
    early = replace(closed(heartbeat()), sent_at=99.9)  # two clocks can differ
    for of in (*all_sorts(), early, replace(closed(heartbeat(), refused), answer="HTTP 403", at=100.003)):
        top, *below = spans_of(replace(of, remote=False), DEMO)
        for span in below:
            assert top.start_time <= span.start_time < span.end_time <= top.end_time, span.name


def test_a_result_that_is_found_later_is_summed_up_in_the_first_row():
    """The root span was exported as a success, and cannot be changed."""
    first = closed(heartbeat())
    looks = (looked(heartbeat(), Oracle.STORED, found=False),)
    gone = tuple(replace(one, stored=False, replayed=False) for one in first.settled)
    root, *_ = spans_of(first, DEMO)
    summary, send, audit = spans_since(replace(first, looks=looks, settled=gone, at=115.0), first, DEMO)
    assert red([summary, send, audit]) == [("send (lost)", "us-east-1")]
    assert (summary.name, summary.parent, audit.parent) == ("heartbeat (lost)", None, summary.context)
    assert summary.status.description == "lost: not stored at us-east-2 when asked"
    assert dict(summary.attributes) == {
        "error.type": "lost",
        "canary.heartbeat": heartbeat().id,
        "canary.sequence": 1,
        "canary.channel": "",
        "canary.size": "small",
        "canary.text": "ascii",
        "canary.route.sender": SENDER,
        "user_agent.synthetic.type": "test",
        "canary.node": "us-east-1",
        "canary.build": "good-1",
        "canary.send_lag_s": pytest.approx(0.001),
        "canary.answer": "accepted",
        "canary.verdict": "lost",
        "canary.reason": "not stored at us-east-2 when asked",
        "canary.failed": True,
        "canary.kind": "lost",
        "canary.reach": 1.0,
    }
    again = replace(first, looks=looks * 2, settled=gone, at=125.0)
    (newer, _) = spans_since(again, replace(first, looks=looks, settled=gone), DEMO)
    assert newer.start_time < summary.start_time
    assert summary.start_time // 1000 < root.start_time // 1000
    assert summary.end_time == 115_000_000_000


def test_later_results_of_a_missing_heartbeat_follow_each_other_below_its_one_root():
    before = closed(heartbeat(), *(settled(heartbeat(), to, Verdict.LOST, None) for to in (NEAR, FAR)))
    starts, ids = [], set()
    for number, to in enumerate((NEAR, FAR)):
        results = list(before.settled)
        results[number] = settled(heartbeat(), to, Verdict.LATE, 8.0, upgrades=Verdict.LOST)
        after = replace(before, settled=tuple(results), at=110.0 + number)
        starts.append(spans_since(after, before, DEMO)[0].start_time)
        ids.add(spans_since(after, before, DEMO)[0].context.span_id)
        assert spans_since(after, before, DEMO)[0].parent == spans_of(before, DEMO)[0].context
        before = after
    assert len(ids) == 2
    assert starts[1] > starts[0] > spans_of(before, DEMO)[0].start_time


def test_a_failure_that_only_another_agent_sees_is_summed_up_too():
    """The root span is exported by the agent that sent the heartbeat."""
    of = replace(failed(heartbeat()), remote=True)
    summary, *below = spans_of(of, DEMO)
    assert (summary.name, summary.parent) == ("heartbeat (undelivered)", None)
    assert not summary.status.is_ok
    assert {span.parent.span_id for span in below} == {summary.context.span_id}
    assert heartbeat().due_at - summary.start_time / 1e9 < 2e-6 * SPREAD_US
    assert ["canary.latency_error_s" in span.attributes for span in below[:2]] == [True, False]
    unknown = spans_of(replace(of, latency_error_s=None), DEMO)
    assert not any("canary.latency_error_s" in span.attributes for span in unknown)


def test_a_failure_of_which_the_sender_has_learned_is_below_its_only_root():
    (root, *_) = spans_of(replace(closed(heartbeat()), reported_wall=106.0), DEMO)
    summary, *below = spans_of(replace(failed(heartbeat()), remote=True, reported_wall=107.0), DEMO)
    assert (root.name, root.parent, root.status.is_ok) == ("heartbeat", None, False)
    assert (root.attributes["canary.failed"], root.attributes["error.type"]) == (True, "elsewhere")
    assert (summary.name, summary.parent) == ("heartbeat (undelivered)", root.context)
    assert root.start_time < summary.start_time < summary.end_time < root.end_time == 106 * 10**9
    for span in below:
        assert span.parent == summary.context
        assert summary.start_time <= span.start_time < span.end_time <= summary.end_time


def test_each_agent_has_a_summary_of_the_failure_that_it_sees():
    summaries = []
    for region in ("singapore", "eu"):
        lost = replace(settled(heartbeat(), FAR, Verdict.LOST, None), labels=labels("n", region))
        summaries.append(spans_of(replace(closed(heartbeat(), lost), remote=True), DEMO)[0])
    assert [one.resource.attributes["service.name"] for one in summaries] == ["canary-singapore", "canary-eu"]
    assert len({one.context.span_id for one in summaries}) == 2


def test_a_receiver_without_a_session_does_not_look_like_a_slow_success():
    away = settled(heartbeat(), FAR, Verdict.DETACHED, None)
    root, *_, receive = spans_of(closed(heartbeat(), settled(heartbeat()), away), DEMO)
    assert receive.end_time - receive.start_time == 1000
    assert receive.status.description == "detached: nothing live within 5 s"
    assert (receive.attributes["error.type"], receive.attributes["canary.failed"]) == ("_OTHER", False)
    assert root.status.is_ok
    assert root.attributes["canary.verdict"] == "detached"


def test_a_receive_span_describes_the_heartbeat_its_route_and_its_result():
    of = complete_record()
    ends = replace(of.settled[1].labels.receiver, region="singapore", build="good-2")
    late = replace(
        of.settled[1],
        verdict=Verdict.LATE,
        upgrades=Verdict.UNDELIVERED,
        stored=True,
        replayed=False,
        labels=replace(of.settled[1].labels, receiver=ends),
    )
    assert dict(span_named("receive", replace(of, settled=(late,))).attributes) == {
        "error.type": "late",
        **COMMON,
        "canary.route.receiver": FAR,
        "canary.route.sender.region": "us-east",
        "canary.route.sender.node": "us-east-1",
        "canary.route.sender.build": "good-1",
        "canary.route.receiver.region": "singapore",
        "canary.route.receiver.node": "us-east-2",
        "canary.route.receiver.build": "good-2",
        "canary.route.same_node": False,
        "canary.route.same_region": False,
        "canary.verdict": "late",
        "canary.reason": "arrived in time",
        "canary.session": "old",
        "canary.live": True,
        "canary.stored": True,
        "canary.replayed": False,
        "canary.latency_s": 0.004,
        "canary.stamp": "kernel",
        "canary.flags": ("duplicated",),
        "canary.upgrades": "undelivered",
        "canary.failed": True,
        "canary.kind": "late",
        "messaging.system": "chat",
        "messaging.operation.name": "receive",
        "messaging.operation.type": "receive",
        "messaging.message.id": heartbeat().id,
        "messaging.destination.name": "messaging:demo",
        "messaging.client.id": FAR,
        "peer.service": "us-east-2",
        "service.peer.name": "us-east-2",
        "canary.node": "us-east-2",
        "canary.build": "good-2",
    }


def test_the_spans_of_a_send_a_look_up_and_a_leak_describe_them():
    of = replace(complete_record(), node="us-east-3", build="good-3")
    _, send, *_, asked, found, leak = spans_of(of, DEMO)
    message = {"messaging.message.id": heartbeat().id, "messaging.destination.name": "messaging:demo"}
    assert dict(send.attributes) == {
        **COMMON,
        **message,
        "messaging.system": "chat",
        "messaging.operation.name": "send",
        "messaging.operation.type": "send",
        "messaging.client.id": SENDER,
        "canary.answer": "accepted",
        "canary.node": "us-east-3",
        "canary.build": "good-3",
        "peer.service": "us-east-3",
        "service.peer.name": "us-east-3",
    }
    lookup = {
        **COMMON,
        "canary.node": "us-east-2",
        "peer.service": "us-east-2",
        "service.peer.name": "us-east-2",
    }
    assert dict(asked.attributes) == {
        **lookup,
        "error.type": "stale",
        "canary.oracle": "stored",
        "canary.asker": FAR,
        "canary.found": False,
        "canary.failed": True,
        "canary.kind": "stale",
    }
    assert dict(found.attributes) == {
        **lookup,
        "canary.oracle": "replayed",
        "canary.found": True,
        "canary.failed": False,
    }
    assert dict(leak.attributes) == {
        **COMMON,
        **message,
        "error.type": "misdelivered",
        "messaging.system": "chat",
        "messaging.operation.name": "receive",
        "messaging.operation.type": "receive",
        "messaging.client.id": OUTSIDER,
        "canary.route.receiver": OUTSIDER,
        "canary.failed": True,
        "canary.kind": "misdelivered",
    }


def test_a_node_that_is_unknown_is_not_the_peer_of_a_span():
    """Jaeger's pages show the peer in the row of a client span without children."""
    nowhere = replace(settled(heartbeat()), labels=labels("unknown"))
    assert "peer.service" not in span_named("receive", closed(heartbeat(), nowhere)).attributes


@pytest.mark.parametrize(("is_remote", "share"), [(False, 0.8), (True, 0.4)])
def test_a_receipt_has_the_share_of_its_latency_that_this_agents_network_explains(is_remote, share):
    result = replace(closed(heartbeat(), settled(heartbeat(), latency_s=0.25)), remote=is_remote)
    assert "canary.network.share" not in spans_of(result, DEMO)[-1].attributes
    receive = spans_of(replace(result, round_trip_s=0.2), DEMO)[-1]
    assert receive.attributes["canary.network.share"] == pytest.approx(share)
