"""A chat in memory with all functions, as a `ProbeDriver`, and a run of the probes against it in virtual
time.
"""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from random import Random

import trio
from trio.testing import MockClock

from canary.capabilities import Support
from canary.drivers import DriverError, SessionEnded, Unreachable
from canary.drivers import probes as do
from canary.drivers.probes import Notice, Performed, Signal
from canary.events import (
    Canary,
    Change,
    Event,
    Finding,
    IncidentChanged,
    IncidentId,
    Probed,
    ProbeFact,
    Visited,
)
from canary.events.fleet_memory import AskedQuestions
from canary.fleet.bugs import BugReporter
from canary.fleet.probes import Probing
from canary.fleet.probes.chat import ProbedChat
from canary.fleet.probes.probe import Reporter
from canary.fleet.probes.shard import ProbeRun
from canary.functions import FUNCTIONS
from canary.judge.own_health.pace import CALM_TICK_S
from canary.judge.watch import watch_of
from canary.plan import Plan
from canary.supervision import supervising
from tests.support.plan_configs import config, plan, shard

HOP_S = 0.01
BUILD = "1"
IDLE_LIMIT_S = 60.0
"""While `idle_session` is broken, a session that had no event for this long gets none again."""


@dataclass(eq=False)
class FakeSession:
    user: Canary
    node: str
    position: int
    last_event_at: float
    build: str = BUILD
    connection: str = ""
    is_deaf: bool = False
    alive_at: float = 0.0

    def __post_init__(self) -> None:
        self.queue, self._signals = trio.open_memory_channel[Signal](float("inf"))

    def ping(self) -> None:
        self.alive_at = trio.current_time()

    async def pass_signals(self, take: Callable[[Signal], None]) -> None:
        async for signal in self._signals:
            take(signal)
        raise SessionEnded("the node restarts")


Script = Sequence[tuple[float, do.Chunk | do.ReplyEnd]]
"""The events of a reply, each after a pause. Their own times are ignored."""

RIGHT_REPLY: Script = ((0.1, do.Chunk(0, "It is ")), (0.05, do.Chunk(0, "Paris")), (0.02, do.ReplyEnd(0)))


class FakeReply:
    expected = "paris"

    def __init__(self, script: Script) -> None:
        self.asked_at = trio.current_time()
        self._script = iter(script)

    async def receive(self) -> do.Chunk | do.ReplyEnd:
        pause_s, event = next(self._script, (inf, do.ReplyEnd(0)))
        await trio.sleep(pause_s)
        return replace(event, at=trio.current_time())

    async def aclose(self) -> None:
        pass


@dataclass
class FakeChat:
    """`broken` has the functions that fail without an error: for all, or only for users of the node
    `broken_at`.
    """

    broken: set[str] = field(default_factory=set)
    broken_at: str = ""
    errors: Callable[[Canary, do.Action], Exception | None] = lambda user, action: None
    """Returns the exception with which a call fails."""
    reply: Callable[[Canary], Script] = lambda user: RIGHT_REPLY
    session_class: type[FakeSession] = FakeSession
    prepare_error: DriverError | None = None
    members: dict[str, set[str]] = field(default_factory=dict)
    messages: dict[str, tuple[str, str]] = field(default_factory=dict)
    """Id -> channel and text."""
    files: dict[str, bytes] = field(default_factory=dict)
    states: set[tuple[str, str]] = field(default_factory=set)
    """Who types, is present, has enabled push, or has a conversation."""
    sessions: list[FakeSession] = field(default_factory=list)
    calls: list[tuple[float, str, do.Action | None]] = field(default_factory=list)
    """Time, user and action. None stands for a new session."""
    sweeps: int = 0
    _log: list[str] = field(default_factory=list)
    _prepared: dict[str, set[str]] = field(default_factory=dict)
    _unread: Counter[tuple[str, str]] = field(default_factory=Counter)

    def leftovers(self) -> list[object]:
        changed = [name for name, members in self.members.items() if members != self._prepared.get(name)]
        return [*self.messages, *self.files, *self.states, *changed]

    def restart(self) -> None:
        for session in self.sessions:
            session.queue.close()
        self.sessions.clear()

    async def prepare_probes(self, users, channels) -> None:
        if self.prepare_error:
            raise self.prepare_error
        for name, members in channels.items():
            self._prepared[name] = {user.name for user in members}
            self.members[name] = self.members.get(name, set()) | self._prepared[name]

    @asynccontextmanager
    async def attach_probe(self, user, channels, position=None) -> AsyncIterator[FakeSession]:
        self.calls.append((trio.current_time(), user.name, None))
        await trio.sleep(HOP_S)
        if self._fails("connect", user) and "-start-" in user.name:
            raise Unreachable("connection refused")
        session = self.session_class(user, user.node, len(self._log), trio.current_time())
        for missed in () if position is None or self._fails("catch_up", user) else self._log[position:]:
            if missed in self.messages and self.messages[missed][0] in channels:
                session.queue.send_nowait(Signal(Notice.MESSAGE, missed, trio.current_time()))
        self.sessions.append(session)
        try:
            yield session
        finally:
            self.sessions = [other for other in self.sessions if other is not session]

    def read_hook(self, request):
        return None

    async def sweep(self, users, channels, before_wall) -> None:
        self.sweeps += 1
        if self.sweeps == 1:
            self.messages.clear()
            self.files.clear()
            self.members = {name: members for name, members in self.members.items() if name in self._prepared}

    async def perform(self, user: Canary, action: do.Action) -> Performed:
        self.calls.append((trio.current_time(), user.name, action))
        await trio.sleep(HOP_S)
        if error := self.errors(user, action):
            raise error
        done = Performed(trio.current_time(), user.node, BUILD, key=action.id, ref=action.id)
        for change in (self._on_message, self._on_user, self._on_channel):
            change(user, action)
        return replace(done, **self._read(user, action))

    def _fails(self, function: str, user: Canary) -> bool:
        return function in self.broken and self.broken_at in ("", user.node)

    def _emit(self, function: str, users, notice: Notice, key: str, **more) -> None:
        now = trio.current_time()
        for session in self.sessions:
            if session.user.name in users and not self._fails(function, session.user):
                is_idle = now > session.last_event_at + IDLE_LIMIT_S
                session.is_deaf |= is_idle and self._fails("idle_session", session.user)
                session.last_event_at = now
                if not session.is_deaf:
                    session.queue.send_nowait(Signal(notice, key, now, **more))

    def _post(self, user: Canary, post: do.Post) -> None:
        members = self.members[post.channel]
        self.messages[post.id] = (post.channel, post.text)
        self._log.append(post.id)
        self._emit("", members, Notice.MESSAGE, post.id, text=post.text, file=post.file)
        if "member_removed" in self.broken and len(self._prepared.get(post.channel, ())) == 1:
            outsiders = {one.user.name for one in self.sessions if self._fails("member_removed", one.user)}
            self._emit("", outsiders - members, Notice.MESSAGE, post.id)
        if post.to:
            self._unread[post.to.name, post.channel] += 1
            count = self._unread[post.to.name, post.channel]
            self._emit("", {post.to.name}, Notice.UNREAD, post.channel, count=count)
        for _ in range(2):  # as if the chat had retried
            if post.notifies and post.to and ("push", post.to.name) in self.states:
                self._emit("push", {user.name}, Notice.PUSH, post.id)
            if post.hooked:
                self._emit("webhook", {user.name}, Notice.WEBHOOK, post.id)

    def _on_message(self, user: Canary, action: do.Action) -> None:
        members = self.members.get(action.channel, set())
        match action:
            case do.Post():
                self._post(user, action)
            case do.PostDirect():
                self.messages[action.id] = ("direct", action.text)
                self._emit("direct_message", {action.to.name}, Notice.MESSAGE, action.id, text=action.text)
            case do.Edit():
                self.messages[action.target] = (self.messages[action.target][0], action.text)
                self._emit("edit", members, Notice.EDITED, action.id, text=action.text)
            case do.Delete():
                self.messages.pop(action.target, None)
                self._emit("delete", members, Notice.DELETED, action.id)
            case do.React() if action.target in self.messages:
                self._emit("reaction", members, Notice.REACTED, action.id)
            case do.Reply() if action.target in self.messages:
                self._emit("thread", members, Notice.MESSAGE, action.id, text=action.text)
            case do.MarkRead() if action.target in self.messages:
                self._emit("read_marker", members, Notice.READ, action.id)
                if not self._fails("unread_count", user):
                    del self._unread[user.name, action.channel]
                count = self._unread[user.name, action.channel]
                self._emit("", {user.name}, Notice.UNREAD, action.channel, count=count)

    def _on_user(self, user: Canary, action: do.Action) -> None:
        for state, begin, end, notice in (
            ("typing", do.StartTyping, do.StopTyping, Notice.TYPING),
            ("presence", do.Appear, do.Disappear, Notice.PRESENT),
            ("push", do.EnablePush, do.DisablePush, None),
            ("conversation", do.Ask, do.EndConversation, None),
        ):
            if isinstance(action, end):
                self.states.discard((state, user.name))
            elif isinstance(action, begin) and (state, user.name) not in self.states:  # a repeat is silent
                self.states.add((state, user.name))
                if notice:
                    self._emit(state, self.members[action.channel], notice, action.id)

    def _on_channel(self, user: Canary, action: do.Action) -> None:
        match action:
            case do.CreateChannel():
                self.members[action.channel] = {one.name for one in (user, *action.members)}
                self._emit("new_channel", {one.name for one in action.members}, Notice.ADDED, action.id)
            case do.DeleteChannel():
                self.members.pop(action.channel, None)
                self.messages = {key: one for key, one in self.messages.items() if one[0] != action.channel}
            case do.AddMember() if action.member.name not in self.members[action.channel]:
                self.members[action.channel].add(action.member.name)
                self._emit("member_added", {action.member.name}, Notice.ADDED, action.id)
            case do.RemoveMember():
                self.members[action.channel].discard(action.member.name)
            case do.Upload():
                self.files[action.id] = action.data
            case do.DeleteFile():
                self.files.pop(action.file, None)

    def _read(self, user: Canary, action: do.Action) -> dict:
        here = {key: text for key, (channel, text) in self.messages.items() if channel == action.channel}
        match action:
            case do.LogIn() if self._fails("login", user):
                raise Unreachable("connection refused")
            case do.ListChannels() if not self._fails("channel_list", user):
                return {"found": frozenset(name for name, all_ in self.members.items() if user.name in all_)}
            case do.ReadHistory() if not self._fails("history", user):
                return {"found": frozenset(here)}
            case do.Search() if not self._fails("search", user):
                is_ignored = "search_filter" in self.broken
                return {"found": frozenset(key for key in here if is_ignored or action.word in here[key])}
            case do.Ask():
                return {"reply": FakeReply(() if self._fails("reply", user) else self.reply(user))}
            case do.Download():
                return {"data": self.files[action.file][: -1 if self._fails("attachment", user) else None]}
        return {}


@dataclass
class Run:
    """The probes of a plan against a `FakeChat`, and what the judge makes of them."""

    plan: Plan
    chat: FakeChat
    facts: list[ProbeFact] = field(default_factory=list)
    said: list[str] = field(default_factory=list)
    probed: list[Probed] = field(default_factory=list)
    pages: dict[str, IncidentChanged] = field(default_factory=dict)
    """The opening of each function's first incident."""
    changes: list[IncidentChanged] = field(default_factory=list)
    ended_at: float = 0.0

    def functions(self, *, failed: bool = False, unjudged: bool = False) -> set[str]:
        return {
            one.function
            for one in self.probed
            for seen in one.observations
            if (failed and seen.failed) or (unjudged and not seen.is_judged)
        }


class _Judge:
    """Gives the facts of a run to the judge as they happen, and its findings to `on_finding`."""

    def __init__(self, result: Run) -> None:
        self.on_finding: Callable[[Event], None] = lambda finding: None
        self._result = result
        self._watch = watch_of(result.plan, 0.0, lambda wall: IncidentId(f"{wall:.0f}"))
        self._now = 0.0
        self._sleep = trio.CancelScope()
        self._advance(0.0)

    def tell(self, fact: ProbeFact | Visited) -> None:
        if isinstance(fact, ProbeFact):
            self._result.facts.append(fact)
        self._keep(self._watch.observe(fact))
        self._sleep.deadline = min(self._sleep.deadline, fact.at + CALM_TICK_S)

    async def run(self) -> None:
        while True:
            with trio.CancelScope(deadline=self._due_at()) as self._sleep:
                await trio.sleep_forever()
            self._advance(trio.current_time())

    def finish(self, now: float) -> None:
        self.on_finding, self._now = lambda finding: None, now
        while self._watch.unsettled:
            assert self._now < now + 100
            self._advance(self._due_at())

    def _due_at(self) -> float:
        return max(self._now + CALM_TICK_S, self._watch.next_deadline() or 0.0)

    def _advance(self, now: float) -> None:
        self._now = now
        self._keep(self._watch.advance(now))

    def _keep(self, findings: list[Finding]) -> None:
        for finding in findings:
            self.on_finding(finding)
            if isinstance(finding, Probed):
                self._result.probed.append(finding)
            elif isinstance(finding, IncidentChanged):
                self._result.changes.append(finding)
                if finding.change is Change.OPENED:
                    self._result.pages.setdefault(finding.incident.function, finding)


def plan_of(
    *names: str, nodes: int = 3, rounds: int | None = None, deletes: bool = True, is_balanced: bool = False
) -> Plan:
    """Return a plan that probes these functions; by default all."""
    east = shard("east", nodes)
    if is_balanced:
        east = replace(east, entries=tuple(replace(entry, node="") for entry in east.entries))
    driver = replace(east.driver, functions=dict.fromkeys(FUNCTIONS, Support()), deletes_probes=deletes)
    functions = tuple(row for row in FUNCTIONS.values() if row.name in (names or FUNCTIONS))
    made = plan(config(replace(east, driver=driver, functions=functions), period_s=30.0, east=("east",)))
    return replace(made, probe_rounds=rounds)


def run(
    of: Plan,
    chat: FakeChat,
    timeline: Callable[[], Awaitable[None]] | float = 0.0,
    is_up: Callable[[str], bool] = lambda shard: True,
    expects_bugs: bool = False,
    gap_s: float = 0.0,
    questions: dict[str, AskedQuestions] | None = None,
) -> Run:
    """Run the probes until `timeline` returns, or for so many seconds; with `probe_rounds` until these are
    done.

    A bug that ends a task fails the test, unless `expects_bugs` is set.
    """
    result = Run(of, chat)
    judge = _Judge(result)

    async def admit(fault) -> bool:
        return True

    async def main() -> None:
        bugs = BugReporter(result.said.append)
        reporter = Reporter(ProbedChat(chat, admit, bugs), judge.tell, 0.0)
        probes = ProbeRun("e1", of.probe_rounds, Random(1), result.said.append, is_up, gap_s=gap_s)
        if questions is not None:
            probes = replace(probes, questions=questions)
        async with trio.open_nursery() as nursery:
            probing = Probing(of, {"east": reporter}, probes, None, bugs)
            judge.on_finding = probing.handlers
            trio.lowlevel.spawn_system_task(judge.run)
            async with probing.running(nursery, trio.Event()):
                await (timeline if callable(timeline) else partial(trio.sleep, timeline))()
            result.ended_at = trio.current_time()
            nursery.cancel_scope.cancel()

    with supervising(result.said.append, Random(1)):
        trio.run(main, clock=MockClock(autojump_threshold=0))
    assert expects_bugs or not any("interrupted one part" in line for line in result.said), result.said
    judge.finish(result.ended_at)
    return result
