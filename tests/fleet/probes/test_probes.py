"""Each function passes on a healthy chat and fails alone on a broken one, and the probes leave nothing
behind.
"""

from collections import Counter
from itertools import pairwise

import pytest
import trio

from canary.drivers import LoginExpired, LoginHeld, OwnFault, Part, SenderRefused, SendRefused, Unreachable
from canary.drivers import probes as do
from canary.drivers.codes import http_code
from canary.events import Excuse, Kind, Sent, Skipped
from canary.fleet.probes.steps import needs_of
from canary.fleet.probes.steps.parts import PATIENCE_S
from canary.fleet.probes.upkeep import PREPARING
from canary.functions import FUNCTIONS, SharedStep
from tests.fleet.probes.fake_chat import BUILD, FakeChat, plan_of, run

ON_TARGET = {name for name, function in FUNCTIONS.items() if function.shared_step is SharedStep.TARGET}
PERIOD_S = FUNCTIONS["edit"].period_s
SENDS = (do.Post, do.PostDirect, do.Reply, do.Ask)


def failing(kind: type[do.Action], error: Exception) -> FakeChat:
    return FakeChat(errors=lambda user, action: error if isinstance(action, kind) else None)


def sent_at(result, function: str) -> list[float]:
    return [one.at for one in result.facts if one.function == function and isinstance(one.fact, Sent)]


@pytest.mark.parametrize("deletes", [True, False])
@pytest.mark.parametrize("function", FUNCTIONS)
def test_a_function_works_with_the_actions_and_notices_that_its_steps_name(function, deletes):
    needs = needs_of(FUNCTIONS[function], deletes)

    class OnlyNeededNotices(FakeChat):
        def _emit(self, function, users, notice, key, **more) -> None:
            if notice in needs.notices:
                super()._emit(function, users, notice, key, **more)

    result = run(plan_of(function, nodes=1, rounds=1, deletes=deletes), OnlyNeededNotices())
    assert {type(action) for _, _, action in result.chat.calls if action} == needs.actions
    assert (len(result.probed), result.functions(failed=True, unjudged=True)) == (1, set())


@pytest.mark.parametrize("nodes", [1, 4])
def test_one_round_on_a_healthy_chat_passes_on_every_node_within_seconds_and_leaves_nothing(nodes):
    result = run(plan_of(nodes=nodes, rounds=1), FakeChat())
    assert Counter(one.function for one in result.probed) == dict.fromkeys(FUNCTIONS, nodes)
    assert result.functions(failed=True, unjudged=True) == set()
    for name in FUNCTIONS:
        seen = {at.receiver.node for one in result.probed if one.function == name for at in one.observations}
        assert len(seen) == nodes, name
    assert (result.chat.leftovers(), result.said) == ([], [])
    assert result.ended_at < 3


@pytest.mark.parametrize("function", [name for name, row in FUNCTIONS.items() if row.quick])
def test_a_broken_function_fails_alone_and_holds_up_no_other(function):
    result = run(plan_of(nodes=1, rounds=1), FakeChat({function}))
    assert result.functions(failed=True) == {function}
    assert result.functions(unjudged=True) <= {function}
    assert all(
        any(seen.failed for seen in one.observations) for one in result.probed if one.function == function
    )
    assert max(at for name in FUNCTIONS for at in sent_at(result, name)) < PATIENCE_S + 1.5
    assert result.ended_at < FUNCTIONS[function].deadline_s + 3
    assert result.chat.leftovers() == []


def test_users_without_a_session_are_on_the_node_that_the_chat_names_for_their_address():
    result = run(plan_of("presence", "push", rounds=1), FakeChat())
    assert {seen.receiver.build for one in result.probed for seen in one.observations} == {BUILD}
    assert {one.sender.build for one in result.probed} == {BUILD}


def test_a_search_that_returns_everything_is_wrong():
    result = run(plan_of("search", rounds=1), FakeChat({"search_filter"}))
    failures = [
        (seen.failed, seen.receiver.node) for one in result.probed for seen in one.observations if seen.failed
    ]
    assert sorted(failures, key=str) == [(Kind.CORRUPTED, f"east-{node}") for node in (1, 2, 3)]


@pytest.mark.parametrize(
    ("action", "functions"),
    [(do.Upload, {"attachment"}), (do.Download, {"attachment"}), (do.CreateChannel, {"new_channel"})],
)
def test_a_refused_call_fails_its_function_with_the_chats_words(action, functions):
    result = run(plan_of(rounds=1, nodes=1), failing(action, SendRefused("HTTP 503", code=http_code(503))))
    assert (result.functions(failed=True), result.functions(unjudged=True)) == (functions, set())
    failures = {(seen.reason, seen.code) for one in result.probed for seen in one.observations if seen.failed}
    assert failures == {("HTTP 503", http_code(503))}


@pytest.mark.parametrize("action", [do.Edit, do.Search])
@pytest.mark.parametrize(
    "error",
    [
        SenderRefused("429", 1.0),
        LoginHeld("held", 1.0),
        LoginExpired("expired"),
        OwnFault("no file descriptor", Part.MACHINE),
        KeyError("s3cret"),
    ],
)
def test_a_rate_limit_a_login_a_fault_of_the_machine_and_a_bug_do_not_count_against_the_chat(action, error):
    result = run(plan_of("edit", "search", nodes=1, rounds=1), failing(action, error))
    assert result.functions(failed=True) == set()
    assert result.functions(unjudged=True) == {action.__name__.lower()}
    assert all("bug" in line and "s3cret" not in line for line in result.said)
    assert bool(result.said) is isinstance(error, KeyError)


@pytest.mark.parametrize("action", [do.Post, do.Edit, do.Search])
def test_a_rationed_probe_has_that_cause_at_any_step(action):
    result = run(plan_of("edit", "search", nodes=1, rounds=1), failing(action, do.Rationed("not yet", 300.0)))
    causes = {seen.cause for probe in result.probed for seen in probe.observations if not seen.is_judged}
    assert causes == {Excuse.RATIONED}


def test_a_user_makes_no_such_call_for_as_long_as_the_chat_has_asked():
    result = run(
        plan_of("edit", nodes=1), failing(do.Edit, SenderRefused("429", 2.5 * PERIOD_S)), 8 * PERIOD_S
    )
    edits = [at for at, _, action in result.chat.calls if isinstance(action, do.Edit)]
    assert [round(later - at) for at, later in pairwise(edits)] == [3 * PERIOD_S] * 2


@pytest.mark.parametrize("action", [do.React, do.Search])
def test_a_function_that_is_switched_off_has_a_remedy_and_no_failure(action):
    result = run(
        plan_of("reaction", "search", rounds=1), failing(action, do.FunctionOff("off", "switch it on"))
    )
    assert result.functions(failed=True) == set()
    assert [one.remedy for one in result.probed if one.remedy] == ["switch it on"] * 3


@pytest.mark.parametrize(
    "chat",
    [failing(do.Post, SendRefused("HTTP 500")), FakeChat(prepare_error=Unreachable("HTTP 500"))],
    ids=["target", "preparation"],
)
def test_a_step_of_no_function_skips_the_probes_and_is_reported_by_one_of_them_if_it_keeps_failing(chat):
    result = run(plan_of(*ON_TARGET, nodes=2), chat, 420)
    assert not any(
        seen.is_judged for one in result.probed if one.due_at < 2 * PERIOD_S for seen in one.observations
    )
    assert list(result.pages) == ["history"]
    assert result.pages["history"].incident.reason.startswith("cannot ")
    assert result.pages["history"].incident.reason.endswith(": HTTP 500")


def test_probes_that_are_due_during_a_slow_preparation_say_so():
    class Slow(FakeChat):
        async def prepare_probes(self, users, channels) -> None:
            await trio.sleep(2 * PERIOD_S)
            await super().prepare_probes(users, channels)

    result = run(plan_of("edit", nodes=1), Slow(), 5 * PERIOD_S, is_up=lambda shard: trio.current_time() > 1)
    reasons = [one.fact.reason for one in result.facts if isinstance(one.fact, Skipped)]
    assert set(reasons) == {PREPARING}
    assert sent_at(result, "edit")


@pytest.mark.slow
@pytest.mark.parametrize("function", ["edit", "direct_message"])
def test_the_scope_names_a_node_at_which_nothing_arrives(function):
    result = run(plan_of(function), FakeChat({function}, broken_at="east-2"), 420)
    (rule,) = result.pages[function].incident.scope.rules
    assert (("receiver.node", "east-2"),) in rule.conjunctions


@pytest.mark.parametrize(
    ("names", "deletes"),
    [((), True), (("edit", "thread", "member_removed"), True), (("edit", "push"), False)],
)
def test_the_plan_counts_the_calls_and_messages_that_are_really_made(names, deletes):
    made = plan_of(*names, rounds=1, deletes=deletes)
    result = run(made, FakeChat())
    calls = [
        (user, action) for at, user, action in result.chat.calls if ".start." not in getattr(action, "id", "")
    ]
    kept = [
        user
        for user, action in calls
        if action is None and user.split("-")[1] in ("probe", "peer", "idle", "rest")
    ]
    long_idle = 0.3 if not names else 0.0  # a share of the probes, and none of the first round
    assert len(calls) - len(kept) == pytest.approx(sum(group.calls for group in made.probes) - 2 * long_idle)
    sends = sum(isinstance(action, SENDS) for _, action in calls)
    assert sends == pytest.approx(sum(group.messages for group in made.probes) - long_idle)


def test_the_probers_are_spread_over_the_period():
    times = sent_at(run(plan_of("typing"), FakeChat(), 300), "typing")
    assert {round(later - at) for at, later in pairwise(times)} == {round(PERIOD_S / 3)}


def test_a_client_catches_up_after_a_minute_offline():
    result = run(plan_of("catch_up", nodes=1), FakeChat(), 170)
    left_at, back_at, *_ = (at for at, user, action in result.chat.calls if "-away-" in user)
    assert back_at - left_at >= 60
    assert result.probed[0].observations[0].latency_s is not None


def test_idle_sessions_get_no_event_for_90_s_6_minutes_and_35_minutes():
    result = run(plan_of("idle_session", nodes=1), FakeChat(), 52 * 60)
    posts = [(at, action.to.name) for at, _, action in result.chat.calls if isinstance(action, do.Post)]
    short, long = ([0.0, *(at for at, to in posts if role in to)] for role in ("-idle-", "-rest-"))
    pauses = [later - at for at, later in pairwise(short)]
    assert 90 <= min(pauses) <= max(pauses) <= 121
    gaps = [(later - at) / 60 for at, later in pairwise(long)]
    assert all(wanted <= gap <= wanted + 2.1 for gap, wanted in zip(gaps, (6, 35, 6), strict=True))
    assert result.functions(failed=True) == set()


def test_sessions_that_die_after_a_minute_of_idleness_page_within_ten_minutes_and_as_nothing_else():
    chat = FakeChat()

    async def timeline() -> None:
        await trio.sleep(130)
        chat.broken.add("idle_session")
        await trio.sleep(540)

    result = run(plan_of("edit", "idle_session", nodes=2), chat, timeline)
    assert list(result.pages) == ["idle_session"]
    assert result.functions(failed=True) == {"idle_session"}


def test_sessions_that_a_deploy_closes_are_no_failure_and_are_opened_again():
    chat = FakeChat()

    async def timeline() -> None:
        for pause_s in (50, 61.3, 19.7):
            await trio.sleep(pause_s)
            chat.restart()
        await trio.sleep(200)

    result = run(plan_of(nodes=1), chat, timeline)
    assert result.functions(failed=True) == set()
    worked = {one.function for one in result.probed if one.due_at > 135 and one.observations[0].is_judged}
    assert worked == set(FUNCTIONS)


def test_the_end_of_a_run_waits_for_no_probe_judges_none_that_is_under_way_and_cleans_up():
    chat, stopped_at = FakeChat({"edit"}), []

    async def timeline() -> None:
        while not any("-away-" in user for _, user, _ in chat.calls):  # noqa: ASYNC110 - virtual time
            await trio.sleep(30)
        stopped_at.append(trio.current_time())

    result = run(plan_of(nodes=2), chat, timeline)
    assert result.ended_at < stopped_at[0] + 1
    assert "catch_up" in result.functions(unjudged=True) - result.functions(failed=True)
    assert len({one.id for one in result.probed}) == len({one.probe for one in result.facts})
    assert result.chat.leftovers() == []


def test_what_a_killed_run_has_left_is_removed_and_fails_no_probe():
    chat = FakeChat()
    chat.errors = lambda user, action: (
        SendRefused("lost")
        if isinstance(action, do.Delete | do.DeleteChannel | do.DeleteFile | do.RemoveMember)
        else None
    )
    run(plan_of(rounds=1, nodes=1), chat)
    assert chat.leftovers()
    chat.errors, chat.sweeps = FakeChat().errors, 0
    assert run(plan_of(rounds=1, nodes=1), chat).functions(failed=True, unjudged=True) == set()
    assert chat.leftovers() == []


def test_leftovers_are_swept_every_ten_minutes():
    assert run(plan_of("login", nodes=1), FakeChat(), 1300).chat.sweeps == 3


@pytest.mark.parametrize(("refusals", "left"), [(2, 0), (3, 2)])
def test_a_file_is_deleted_after_a_rate_limit_or_else_keeps_the_message_that_names_it(refusals, left):
    errors = [SenderRefused("429", 1.0)] * refusals
    chat = FakeChat(
        errors=lambda _, action: errors.pop() if errors and isinstance(action, do.DeleteFile) else None
    )
    result = run(plan_of("attachment", nodes=1, rounds=1), chat)
    assert (len(chat.leftovers()), result.functions(failed=True, unjudged=True)) == (left, set())


def test_a_setting_that_goes_stale_is_a_configuration_error_although_the_function_has_worked():
    period_s = FUNCTIONS["webhook"].period_s

    class Rotating(FakeChat):
        def _emit(self, function, users, notice, key, **more) -> None:
            if notice is do.Notice.WEBHOOK and trio.current_time() > 3 * period_s:
                more["unverifiable"] = do.StaleSetting("another key", "use it")
            super()._emit(function, users, notice, key, **more)

    result = run(plan_of("webhook"), Rotating(), 12 * period_s)
    assert (result.functions(failed=True), result.pages) == (set(), {})
    assert {probe.remedy for probe in result.probed} == {"", "use it"}
