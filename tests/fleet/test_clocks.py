"""The clocks by which the agent measures its own delays."""

import gc
import os
import re
import time
from contextlib import suppress
from email.utils import formatdate

import pytest
import trio

from canary.drivers.net.dates import ServerDates
from canary.drivers.network import Sockets
from canary.fleet import clocks
from canary.fleet.clocks import Clocks, MachineClock, clock_error_s, machine_id
from canary.memory import rare_garbage_collection
from canary.testing.memory import MemoryNetwork

CLOCK_READ_S = 1.0
"""The limits are written as numbers here, so that a changed one fails a test."""


async def test_time_in_garbage_collection_is_measured_only_inside_the_block():
    measured = Clocks(Sockets())
    inside_s = [0.0]
    with suppress(EOFError), measured.timing_garbage():
        for _ in range(3):
            gc.collect()
            inside_s.append(measured.read().gc_s)
        raise EOFError
    gc.collect()
    assert inside_s == sorted(set(inside_s)), "each one adds to the total"
    assert measured.read().gc_s == inside_s[-1]


async def test_the_time_that_the_thread_needs_a_cpu_is_measured():
    measured = Clocks(Sockets())
    before, cpu_s = measured.read(), time.thread_time()
    while time.thread_time() < cpu_s + 0.05:
        pass
    after = measured.read()
    assert after.wanted_s - before.wanted_s > 0.03
    assert after.cpu_s - before.cpu_s > 0.03
    assert after.wall == pytest.approx(time.time(), abs=60)


async def test_clocks_that_are_no_longer_used_leave_no_file_open():
    def files() -> int:
        return len(os.listdir("/proc/self/fd"))

    before, measured = files(), Clocks(Sockets())
    measured.read()
    assert files() == before + 1
    del measured
    assert files() == before


def test_garbage_is_collected_as_before_after_a_run():
    before = gc.get_threshold()
    with rare_garbage_collection():
        assert gc.get_threshold() == (20_000, *before[1:])
    assert gc.get_threshold() == before


async def test_without_the_file_of_linux_the_time_on_a_cpu_counts(tmp_path):
    schedstat = tmp_path / "schedstat"
    measured = Clocks(Sockets(), schedstat)
    wanted_s = measured.read().wanted_s
    assert 0 < wanted_s <= time.thread_time()
    schedstat.write_text("")  # the file cannot be read at the moment, so the last value stays
    assert measured.read().wanted_s == wanted_s
    schedstat.write_text("1500000000 250000000 7\n")
    assert measured.read().wanted_s == 1.75, "the time on a CPU, and the time of waiting for one"


async def test_on_a_simulated_network_no_time_is_spent_waiting_for_a_cpu(nursery, autojump_clock):
    measured = Clocks(MemoryNetwork((), 1, nursery))
    await trio.sleep(1)
    assert measured.read().wanted_s == 0.0


def test_the_kernel_estimates_the_error_of_its_clock_unless_no_program_keeps_it_right():
    error_s = clock_error_s()
    assert error_s is None or 0 <= error_s < 60


@pytest.mark.parametrize(
    ("state", "status", "error_s"),
    [(0, 0, 0.25), (5, 0, 0.25), (0, 0x40, None), (5, 0x41, None), (-1, 0, None)],
)
def test_the_estimate_is_in_seconds_and_unknown_without_synchronisation(monkeypatch, state, status, error_s):
    class Kernel:
        def adjtimex(self, reference) -> int:
            timex = reference._obj
            assert timex.modes == 0, "another value would set the clock"
            timex.maxerror, timex.status = 250_000, status
            return state

    monkeypatch.setattr(clocks, "c_library", Kernel)
    assert clock_error_s() == error_s


def test_a_machine_without_an_id_is_like_no_other(monkeypatch, tmp_path):
    monkeypatch.setattr(clocks, "BOOT_ID", tmp_path / "none")  # imitates a system without this file of Linux
    assert machine_id() == ""


async def test_a_garbage_collection_that_is_under_way_counts_already():
    measured = Clocks(Sockets())
    with measured.timing_garbage():
        gc.callbacks[-1]("start", {})
        assert measured.read().gc_s > 0


def test_the_id_of_a_machine_stays_the_same():
    assert re.fullmatch("[0-9a-f]{12}", machine_id())
    assert machine_id() == machine_id() == MachineClock(Sockets(), 0.0).machine


async def test_the_kernels_estimate_is_read_once_a_second(monkeypatch, autojump_clock):
    estimates = iter([0.25, None, 0.5])
    monkeypatch.setattr(clocks, "clock_error_s", lambda: next(estimates))
    clock, found = MachineClock(Sockets(), 0.0), []
    for _ in range(6):
        found.append(clock.error_s)
        await trio.sleep(CLOCK_READ_S / 2)
    assert found == [0.25, 0.25, None, None, 0.5, 0.5]


async def test_times_are_converted_as_if_the_wall_clock_had_not_been_set(autojump_clock):
    class Network:
        def wall(self) -> float:
            return trio.current_time() + 1000.0 + 7.0

    clock = MachineClock(Network(), 1000.0)
    assert (clock.wall(5.0), clock.monotonic(1005.0), clock.step_s) == (1005.0, 5.0, 7.0)


@pytest.mark.parametrize("was_set", [False, True])
async def test_a_clock_that_differs_from_those_of_the_chat_servers_is_reported_once(was_set, autojump_clock):
    """It was wrong at the start, or was set to a wrong time later."""

    class Network:
        dates = ServerDates()
        ahead_s = 30.0

        def wall(self) -> float:
            return trio.current_time() + 1.6e9 + self.ahead_s * was_set

    network, reported = Network(), []
    clock = MachineClock(network, 1.6e9, alarm_after_s=5.0)
    for second in range(40):
        now = trio.current_time()
        for server in ("one", "two"):
            network.dates.note(
                server,
                {"date": formatdate(clock.wall(now) - network.ahead_s * (not was_set), usegmt=True)},
                now,
            )
        reported += [(second, event.over) for event in clock.check() + clock.check()]
        network.ahead_s = 30.0 if second < 15 else 0.0
        await trio.sleep(1)
    assert reported == [(5, False), (25, True)]


async def test_a_slow_answer_of_the_chat_servers_does_not_make_the_clock_look_wrong(autojump_clock):
    class Network:
        dates = ServerDates()

        def wall(self) -> float:
            return trio.current_time() + 1.6e9

    network = Network()
    clock = MachineClock(network, 1.6e9, alarm_after_s=2.0)
    for _ in range(10):
        asked_at = trio.current_time()
        await trio.sleep(10)
        for server in ("one", "two"):
            date = {"date": formatdate(network.wall(), usegmt=True)}
            network.dates.note(server, date, asked_at)
        assert clock.check() == []
