"""What follows from a failed probe, with the real fleet and the real judge: the pace, late results, and rate
limits.
"""

from collections import Counter
from dataclasses import replace
from functools import partial
from math import inf

import pytest
import trio

from canary.drivers import SenderRefused, SendRefused, Unreachable
from canary.drivers import probes as do
from canary.events import Change, Kind
from canary.probe_plan import probe_users
from tests.fleet.probes.fake_chat import FakeChat, Run, plan_of, run

BEGIN_S = 70.0


def play(chat: FakeChat, *names: str, nodes: int = 3, broken_s: float = inf, until: float = 300) -> Run:
    """Run the probes of these functions.

    `broken` of the chat applies only from `BEGIN_S` on, for `broken_s`.
    """
    broken, chat.broken = chat.broken, set()

    async def timeline() -> None:
        await trio.sleep_until(BEGIN_S)
        chat.broken = broken
        await trio.sleep_until(min(BEGIN_S + broken_s, until))
        chat.broken = set()
        await trio.sleep_until(until)

    return run(plan_of(*names, nodes=nodes), chat, timeline)


def times_of(result: Run, kind: type[do.Action], since: float = 0.0) -> list[float]:
    return [at for at, _, action in result.chat.calls if isinstance(action, kind) and at >= since]


class Backlog(FakeChat):
    """Delivers the events of the functions in `broken` after `delay_s`.

    Those of typing all have the same key, as on Stream.
    """

    delay_s = 60.0

    async def perform(self, user, action):
        if isinstance(action, do.StartTyping):
            action = replace(action, id=user.name)
        return await super().perform(user, action)

    def _fails(self, function, user) -> bool:
        return self.delay_s == inf and super()._fails(function, user)

    def _emit(self, function, users, notice, key, **more) -> None:
        async def emit_later() -> None:
            await trio.sleep(self.delay_s)
            FakeChat._emit(self, function, users, notice, key, **more)

        if function in self.broken and self.delay_s < inf:
            trio.lowlevel.spawn_system_task(emit_later)
        else:
            super()._emit(function, users, notice, key, **more)


# --- the pace


@pytest.mark.parametrize("function", ["edit", "search", "typing", "unread_count"])
def test_a_function_pages_within_a_minute_and_resolves_within_three_and_then_has_its_regular_pace(function):
    result = play(FakeChat({function}), function, broken_s=100, until=450)
    assert result.pages[function].at < BEGIN_S + 65
    (resolved,) = (change for change in result.changes if change.change is Change.RESOLVED)
    assert resolved.at < BEGIN_S + 100 + 180
    period_s = result.plan.probes[0].function.period_s
    assert len([one for one in result.probed if one.due_at > 450 - 2 * period_s]) <= 6


class OneRoute(FakeChat):
    """Direct messages fail only from one node to one other."""

    def _on_message(self, user, action):
        self.broken_at = "east-1" if user.node == "east-2" else "nowhere"
        return super()._on_message(user, action)


def test_after_the_fix_the_extra_probes_take_the_routes_that_have_failed():
    result = play(OneRoute({"direct_message"}), "direct_message", broken_s=600, until=BEGIN_S + 600 + 200)
    assert len(result.pages["direct_message"].incident.routes) == 1
    assert result.changes[-1].change is Change.RESOLVED


class ShortLog(FakeChat):
    """While `catch_up` is in `broken`, only a user that was offline for more than ten seconds misses its
    messages.
    """

    def _fails(self, function, user) -> bool:
        if function != "catch_up":
            return False
        *_, left_at, back_at = [at for at, name, action in self.calls if name == user.name and action is None]
        return bool(self.broken) and back_at > left_at + 10


def recovering_at(result: Run) -> float:
    return next(change.at for change in result.changes if change.incident.recovering)


@pytest.mark.parametrize("node", ["", "east-2"])
def test_short_probes_prove_a_broken_catch_up_and_its_end(node):
    result = play(FakeChat({"catch_up"}, node), "catch_up", broken_s=250, until=750)
    fixed_at = BEGIN_S + 250
    assert result.pages["catch_up"].at < BEGIN_S + 180
    assert fixed_at < recovering_at(result) < fixed_at + 60
    assert result.changes[-1].change is Change.RESOLVED
    assert result.changes[-1].at < fixed_at + 180
    # Afterwards the users are offline for a minute again.
    returned_at = max(one.due_at for one in result.probed if one.observations[0].is_judged)
    posted_at = max(at for at in times_of(result, do.Post) if at < returned_at)
    assert returned_at - posted_at == pytest.approx(60, abs=2)


def test_short_probes_do_not_hide_a_failure_that_needs_a_long_absence_even_if_a_restart_fails_one():
    class Restarting(ShortLog):
        """Ends all sessions, and loses the message, while the first short probe waits for it."""

        has_restarted = False

        def _fails(self, function, user) -> bool:
            if function != "catch_up" or super()._fails(function, user):
                return function == "catch_up"
            if self.has_restarted or not self.broken:
                return False
            self.has_restarted = True
            trio.lowlevel.spawn_system_task(self._restart_soon)
            return True

        async def _restart_soon(self) -> None:
            await trio.sleep(2)
            self.restart()

    chat = Restarting({"catch_up"})
    result = play(chat, "catch_up", until=600)
    assert chat.has_restarted
    assert result.pages["catch_up"].at < BEGIN_S + 330
    assert all(change.incident.is_failing for change in result.changes)


def test_a_long_idle_time_that_has_failed_is_repeated_until_the_failure_is_over(monkeypatch):
    monkeypatch.setattr("tests.fleet.probes.fake_chat.IDLE_LIMIT_S", 350.0)
    result = play(FakeChat({"idle_session"}), "idle_session", broken_s=1500, until=3200)
    assert result.pages["idle_session"].at < 25 * 60
    assert all(change.incident.is_failing for change in result.changes if change.at < BEGIN_S + 1500)
    assert result.changes[-1].change is Change.RESOLVED


@pytest.mark.slow
def test_all_broken_functions_together_keep_to_the_limit_of_a_user():
    names = ("history", "search", "edit", "delete", "reaction", "thread", "attachment", "direct_message")
    result = play(FakeChat(set(names)), *names, until=220)
    calls = [(at, user, type(action)) for at, user, action in result.chat.calls]
    for first_at in range(int(BEGIN_S), 160, 10):
        in_minute = Counter((user, kind) for at, user, kind in calls if first_at <= at < first_at + 60)
        assert max(in_minute.values()) <= result.plan.config.shards[0].driver.limits.calls_per_user_per_min


def test_refused_calls_are_repeated_only_until_the_page():
    chat = FakeChat({"refusing"})
    chat.errors = lambda user, action: (
        SendRefused("HTTP 503") if chat.broken and isinstance(action, do.Upload) else None
    )
    result = play(chat, "attachment")
    assert result.pages["attachment"].at < BEGIN_S + 50
    assert len(times_of(result, do.Upload, since=150)) == 9


# --- rate limits


@pytest.mark.parametrize("again_s", [0.0, 120.0])
def test_a_rate_limit_that_keeps_refusing_a_call_that_has_worked_pages_and_gets_no_extra_call(again_s):
    chat, refusal = FakeChat({"refusing"}), SenderRefused("HTTP 429", again_s)
    chat.errors = lambda user, action: refusal if chat.broken and isinstance(action, do.Upload) else None
    result = play(chat, "attachment", until=370)
    incident = result.pages["attachment"].incident
    assert (incident.kind, incident.is_rate_limited, incident.reason[:8]) == (Kind.REJECTED, True, "HTTP 429")
    assert len(times_of(result, do.Upload, since=BEGIN_S)) <= 18


def test_a_rate_limit_that_never_allowed_the_call_is_no_failure():
    chat = FakeChat(errors=lambda _, action: SenderRefused("429") if isinstance(action, do.Upload) else None)
    assert not play(chat, "attachment", nodes=1).functions(failed=True)


# --- late results


@pytest.mark.parametrize(
    ("function", "delay_s"), [("edit", 60), ("typing", 60), ("typing", 50), ("typing", 20)]
)
def test_events_that_are_behind_are_late_with_their_time_and_answer_no_later_probe(function, delay_s):
    chat = Backlog({function})
    chat.delay_s = delay_s
    result = play(chat, function, "history", nodes=2, until=230)
    during = [
        seen
        for one in result.probed
        if one.function == function and one.due_at > BEGIN_S
        for seen in one.observations
    ]
    assert not any(seen.is_judged and seen.failed is None for seen in during)
    incident = result.changes[-1].incident
    assert (incident.kind, incident.late_s) == (Kind.LATE, pytest.approx(delay_s, abs=1))


def test_events_that_were_lost_are_missing_and_do_not_take_those_of_later_probes():
    chat = Backlog({"typing"})
    chat.delay_s = inf
    result = play(chat, "typing", "history", nodes=2, broken_s=100, until=350)
    assert {change.incident.kind for change in result.changes} == {Kind.UNDELIVERED}
    assert result.changes[-1].change is Change.RESOLVED


@pytest.mark.parametrize(("function", "action"), [("search", do.Search), ("attachment", do.Upload)])
def test_a_call_that_takes_eight_seconds_is_slow_from_the_first_alert(function, action):
    class Slow(FakeChat):
        async def perform(self, user, made):
            await trio.sleep(8 if self.broken and isinstance(made, action) else 0)
            return await super().perform(user, made)

    incident = play(Slow({"slow"}), function, until=150).pages[function].incident
    assert (incident.kind, incident.late_s) == (Kind.LATE, pytest.approx(8, abs=0.1))


def test_a_search_that_finds_a_message_after_the_deadline_is_late():
    class Lagging(FakeChat):
        def _read(self, user, action):
            posted_at = {post.id: at for at, _, post in self.calls[-400:] if isinstance(post, do.Post)}
            lag_s = 30 if self.broken else 0
            found = super()._read(user, action).get("found", ())
            return {"found": frozenset(key for key in found if trio.current_time() >= posted_at[key] + lag_s)}

    incident = play(Lagging({"lagging"}), "search", nodes=1, until=200).changes[-1].incident
    assert (incident.kind, incident.late_s) == (Kind.LATE, pytest.approx(35, abs=1))


# --- excuses


def test_sessions_that_are_closed_again_and_again_do_not_hide_a_broken_function():
    def closing(chat: FakeChat) -> Run:
        async def timeline() -> None:
            for _ in range(13):
                await trio.sleep(12)
                chat.restart()

        return run(plan_of("edit", nodes=2), chat, timeline)

    assert list(closing(FakeChat({"edit"})).pages) == ["edit"]
    assert not closing(FakeChat()).functions(failed=True)


# --- users that fail as accounts


class SomeUsersFail(FakeChat):
    """While `broken` names users, they get no events.

    If `is_down`, they cannot connect or make a call either.
    """

    is_down = False

    def _emit(self, function, users, notice, key, **more) -> None:
        super()._emit(function, set(users) - self.broken, notice, key, **more)

    def attach_probe(self, user, channels, position=None):
        if self.is_down and user.name in self.broken:
            raise Unreachable("HTTP 503")
        return super().attach_probe(user, channels, position)

    async def perform(self, user, action):
        if self.is_down and user.name in self.broken:
            raise SendRefused("HTTP 503")
        return await super().perform(user, action)


def test_a_user_that_cannot_connect_only_through_its_own_node_does_not_fail_as_an_account():
    result = play(FakeChat({"connect"}, broken_at="east-2"), "connect", broken_s=200, until=260)
    (opened,) = (change.incident for change in result.changes if change.change is Change.OPENED)
    assert (opened.function, opened.users) == ("connect", None)


@pytest.mark.parametrize("is_down", [True, False])
@pytest.mark.slow
def test_users_that_fail_as_accounts_are_one_incident_that_names_them_and_no_node(is_down):
    names = ("east-peer-east-1", "east-probe-east-2", "east-read-east-3")
    chat = SomeUsersFail(set(names))
    chat.is_down = is_down
    result = play(chat, "edit", "reaction", "unread_count", broken_s=200, until=420)
    (opened,) = (change for change in result.changes if change.change is Change.OPENED)
    assert opened.incident.users is not None
    assert set(result.changes[-1].incident.users.names) <= set(names)
    assert result.changes[-1].change is Change.RESOLVED


class OneNodeIsDeaf(FakeChat):
    """A balancer leads the first sessions of one user to a node that passes on no events, and all others to
    healthy nodes.
    """

    def _emit(self, function, users, notice, key, **more) -> None:
        sessions = Counter(name for _, name, action in self.calls if action is None)
        deaf = {name for name in self.broken if sessions[name] <= 5}
        super()._emit(function, set(users) - deaf, notice, key, **more)


@pytest.mark.slow
def test_behind_one_address_a_user_that_works_in_a_later_session_does_not_fail_as_an_account():
    plan = plan_of("reaction", is_balanced=True)
    chat = OneNodeIsDeaf({next(user.name for user in probe_users(plan.probes) if "probe" in user.name)})
    result = run(plan, chat, partial(trio.sleep, 400))
    assert result.functions(failed=True) == {"reaction"}
    assert not [change for change in result.changes if change.incident.users]
