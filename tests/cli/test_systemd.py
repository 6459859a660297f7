"""What systemd receives from an agent, on real datagram sockets and with a clock that the tests set."""

import os
import socket
import time
from contextlib import suppress
from math import inf

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from canary.cli.systemd import CHECK_S, SEND_MAX_S, SystemdNotifier
from canary.events import Blind, Sent
from canary.outputs.metrics.endpoint import STUCK_AFTER_S
from tests.outputs.records import heartbeat

PERIOD_S = 1.0
WATCHDOG_S = 8.0


class Manager:
    """A service manager: a datagram socket, and the value of NOTIFY_SOCKET for it."""

    def __init__(self, bound, address):
        self.bound, self.address = bound, address
        self.unread = []

    def receive(self):
        with suppress(BlockingIOError):
            while True:
                self.unread += self.bound.recv(4096).decode().split("\n")

    def take(self):
        """Return the assignments that have arrived since the last call, without those of STATUS."""
        self.receive()
        taken, self.unread = self.unread, []
        return [line for line in taken if not line.startswith("STATUS=")]


@pytest.fixture
def manager(request, tmp_path):
    """A manager at a path, unless the test asks for another kind of address."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as bound:
        bound.setblocking(False)
        if getattr(request, "param", "path") == "path":
            bound.bind(str(tmp_path / "notify"))
            yield Manager(bound, bound.getsockname())
        else:
            bound.bind("")  # the kernel chooses an abstract name, which begins with a zero byte
            yield Manager(bound, "@" + bound.getsockname()[1:].decode())


class Rig:
    """A notifier that follows one agent, and a function that sets the clock forward."""

    def __init__(self, manager, watchdog_s, clock):
        self.manager = manager
        self.notifier = SystemdNotifier(manager.address, watchdog_s, pytest.fail)
        self.clock = clock
        self.start_agent()

    def start_agent(self):
        self.observe = self.notifier.follow(PERIOD_S)

    async def pass_time(self, seconds, beating=True):
        """Let time pass second by second. `beating`: the agent sends a heartbeat in each."""
        for _ in range(round(seconds / CHECK_S)):
            if beating:
                self.observe(Sent(heartbeat(), trio.current_time()))
            await wait_all_tasks_blocked()
            self.clock.jump(CHECK_S)
            await wait_all_tasks_blocked()
            self.manager.receive()  # a datagram socket has room for few messages


def play(manager, story, watchdog_s=inf):
    """Run an async function with a rig beside the tasks that report to systemd."""
    clock = MockClock()

    async def main():
        rig = Rig(manager, watchdog_s, clock)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rig.notifier.keep_reporting)
            await wait_all_tasks_blocked()
            await story(rig)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=clock)


@pytest.mark.parametrize("manager", ["path", "abstract"], indirect=True)
def test_ready_is_sent_once_when_the_first_heartbeat_was_sent(manager):
    async def story(rig):
        await rig.pass_time(3, beating=False)
        assert set(manager.take()) == {"EXTEND_TIMEOUT_USEC=30000000"}
        await rig.pass_time(3)
        assert manager.take() == ["READY=1"]

    play(manager, story)


def test_the_watchdog_is_fed_while_heartbeats_are_on_schedule_and_no_longer(manager):
    async def story(rig):
        await rig.pass_time(4 * WATCHDOG_S)
        fed = manager.take().count("WATCHDOG=1")
        assert fed >= 2 * 4
        await rig.pass_time(STUCK_AFTER_S, beating=False)
        manager.take()
        await rig.pass_time(2 * WATCHDOG_S, beating=False)
        assert manager.take() == []

    play(manager, story, WATCHDOG_S)


def test_a_blind_agent_ends_its_start_and_is_not_restarted(manager):
    async def story(rig):
        rig.observe(Blind(0.0, 0.0, "no\nroute", over=False))
        await rig.pass_time(WATCHDOG_S)
        assert {"READY=1", "WATCHDOG=1"} <= set(manager.take())

    play(manager, story, WATCHDOG_S)


def test_a_reload_ends_with_ready_when_the_new_agent_judges(manager):
    async def story(rig):
        await rig.pass_time(2)
        manager.take()
        before = time.monotonic_ns() // 1000
        await rig.notifier.report_reload()
        await rig.pass_time(2)
        reloading, stamp = manager.take()
        assert reloading == "RELOADING=1"
        assert before <= int(stamp.removeprefix("MONOTONIC_USEC=")) <= time.monotonic_ns() // 1000
        rig.start_agent()
        await rig.pass_time(2, beating=False)
        assert "READY=1" not in manager.take()
        await rig.pass_time(2)
        assert manager.take() == ["READY=1"]

    play(manager, story)


def test_a_reload_that_keeps_the_agent_ends_with_ready(manager):
    async def story(rig):
        await rig.pass_time(2)
        await rig.notifier.report_reload()
        rig.notifier.keep_agent()
        manager.take()
        await rig.pass_time(2)
        assert manager.take() == ["READY=1"]
        await rig.notifier.report_stop()
        assert manager.take() == ["STOPPING=1"]

    play(manager, story)


def test_the_status_is_one_line(manager):
    async def story(rig):
        rig.observe(Sent(heartbeat(), 0.0))
        rig.observe(Blind(0.0, 0.0, "no route\nREADY=1", over=False))
        await rig.pass_time(1, beating=False)

    play(manager, story)
    assert "STATUS=blind: no route READY=1" in manager.unread
    assert manager.unread.count("READY=1") == 1


@pytest.mark.parametrize(
    ("environ", "pause_s"),
    [
        ({}, inf),
        ({"WATCHDOG_USEC": "60000000"}, 15),
        ({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": str(os.getpid())}, 15),
        ({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "1"}, inf),
        ({"WATCHDOG_USEC": "soon"}, inf),
    ],
)
def test_the_watchdog_counts_only_for_the_process_that_systemd_names(environ, pause_s):
    assert SystemdNotifier.from_environ(environ, pytest.fail)._watchdog_pause_s == pause_s


async def test_a_socket_that_does_not_exist_is_reported_once_and_ends_nothing(tmp_path):
    lines, gone = [], tmp_path / "gone"
    notifier = SystemdNotifier.from_environ({"NOTIFY_SOCKET": str(gone)}, lines.append)
    await notifier.report_reload()
    await notifier.report_stop()
    assert lines == [f"canary: cannot report to systemd at {gone} (NOTIFY_SOCKET): No such file or directory"]


async def test_the_agent_does_not_wait_for_a_systemd_that_reads_nothing(manager, autojump_clock):
    notifier = SystemdNotifier(manager.address, inf, pytest.fail)
    began_at = trio.current_time()
    for _ in range(1000):
        await notifier.report_stop()
        if trio.current_time() > began_at:
            break
    assert trio.current_time() - began_at == pytest.approx(SEND_MAX_S)


async def test_without_a_socket_nothing_is_sent():
    notifier = SystemdNotifier.from_environ({}, pytest.fail)
    notifier.follow(PERIOD_S)
    await notifier.keep_reporting()  # returns at once
    await notifier.report_stop()
