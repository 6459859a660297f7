"""The machine of a simulated agent: its clock, disk, threads and HTTP, all in virtual time.

The agent's own code runs unchanged. `simulated_system` replaces what it takes from the operating system, and
each replacement acts for the machine of the calling task.
"""

import sqlite3
import ssl
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from functools import cache, partial
from math import inf
from pathlib import Path
from queue import Empty
from random import Random
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
import trio
from greenlet import getcurrent, greenlet

from canary.drivers.net.dates import ServerDate
from canary.events import Sent
from canary.journal import Journal
from canary.journal.thread import WriterLimits, write_journal
from canary.outputs.alerts.notifications import Notification, Stage
from canary.outputs.alerts.notifier import alert_notifier
from canary.outputs.alerts.receivers.webhook import webhook_body
from canary.outputs.alerts.times import AlertTimes
from canary.outputs.web.http_server import Page, Site
from tests.simulation.agents import NodeDates
from tests.simulation.chat import World

Internet = Callable[[httpx.Request], Awaitable[httpx.Response]]
"""Answers the HTTP requests to alert destinations and to peers."""


class _DatesByHost(NodeDates):
    """An agent keeps a `Date` for each host name, and the nodes of `World.start_node` have none of
    their own.
    """

    def take(self) -> dict[str, ServerDate]:
        nameless = {node.name for node in self._world.by_address.values()}
        return {name: date for name, date in super().take().items() if name not in nameless}


@dataclass(eq=False)
class Machine:
    """One host, and the `canary.drivers.network.Network` of its agent."""

    name: str
    world: World
    random: Random
    folder: Path
    internet: Internet
    drivers: Any = None
    """Stands for `canary.drivers.plugins.Drivers`."""
    clock_error_s: float = 0.0
    is_disk_full: bool = False
    is_isolated: bool = False
    """Its peers cannot reach it, and it cannot reach them."""
    pages: dict[str, Page] = field(default_factory=dict)
    site: Site | None = None
    """With `pages`, what its agent serves. None while nothing listens."""

    def __post_init__(self) -> None:
        self.dates = _DatesByHost(self.world)
        self.machine = self.name.encode().hex()
        """Its id in the report of each heartbeat.

        Other agents ignore a report whose id is not hexadecimal.
        """

    def wall(self) -> float:
        return self.world.wall_at(self.world.clock.current_time()) + self.clock_error_s

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        return await self.world.dial(host, port)

    async def resolve(self, host: str) -> set[str]:
        return await self.world.resolve(host)


@dataclass(eq=False)
class Process:
    """One process of `canary run`."""

    machine: Machine
    is_killed: bool = False
    """Its tasks still have to be cancelled, but nothing that they do may have an effect."""
    notices: dict[bytes, Notification] = field(default_factory=dict)
    """By the body of a webhook that is under way. The body has place and share only in words."""


PROCESS: ContextVar[Process | None] = ContextVar("process", default=None)
"""The process to which the calling task belongs. None for the tasks of the simulation."""


def this_machine() -> Machine:
    process = PROCESS.get()
    assert process is not None
    return process.machine


@contextmanager
def simulated_system(now: Callable[[], float], poll_s: float) -> Iterator[None]:
    """Replace the operating system for the agents. `now` returns the virtual time.

    The notifier reads the journal every `poll_s`, and the writer wakes twice as often.
    """
    real_time, real_monotonic = time.time, time.monotonic

    def wall() -> float:
        return real_time() if PROCESS.get() is None else this_machine().wall()

    def monotonic() -> float:
        return real_monotonic() if PROCESS.get() is None else now()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", wall)
        patch.setattr(time, "monotonic", monotonic)
        patch.setattr("canary.fleet.clocks.time", SimpleNamespace(perf_counter=float, process_time=float))
        patch.setattr(trio.to_thread, "run_sync", _run_in_thread)
        patch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=_Database))
        patch.setattr(httpx, "AsyncClient", _HttpClient)
        patch.setattr(ssl, "create_default_context", _tls_settings)
        patch.setattr("canary.agent.Drivers", lambda: this_machine().drivers)
        patch.setattr("canary.agent.gethostname", lambda: this_machine().name)
        patch.setattr("canary.agent.alert_notifier", partial(alert_notifier, times=AlertTimes(poll_s=poll_s)))
        patch.setattr("canary.agent.write_journal", partial(write_journal, limits=WriterLimits(poll_s / 2)))
        patch.setattr("canary.agent.writing_ahead", _writing_ahead)
        patch.setattr("canary.outputs.alerts.receivers.webhook.webhook_body", _noted_body)
        patch.setattr("canary.agent.frozen_heap", nullcontext)
        patch.setattr("canary.journal.database.monotonic", monotonic)
        patch.setattr("canary.journal.thread.monotonic", monotonic)
        patch.setattr("canary.journal.thread.sleep", lambda seconds: getcurrent().wait(seconds))
        patch.setattr("canary.journal.thread.SimpleQueue", _Queue)
        patch.setattr("canary.journal.thread.threading", SimpleNamespace(Event=_Event))
        patch.setattr("canary.outputs.web.ports.bind", _Listener)
        patch.setattr("canary.outputs.monitor.serve_pages", _serve_pages)
        patch.setattr("canary.outputs.alerts.fleet.link.token_hex", _token_hex)
        yield


def _token_hex(size: int) -> str:
    return this_machine().random.randbytes(size).hex()


@cache
def _tls_settings() -> ssl.SSLContext:
    # No connection uses them, and reading the authorities would take longer than a simulated minute.
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


# --- the disk -----------------------------------------------------------------------------------------------


class _Database(sqlite3.Connection):
    """A real SQLite connection whose writes fail while the disk of its machine is full."""

    def __init__(self, name: str, **options: Any) -> None:
        super().__init__(name, **options)
        self._is_on_disk = name != ":memory:"

    def execute(self, sql: str, *values: Any) -> sqlite3.Cursor:
        self._check_space(sql)
        return super().execute(sql, *values)

    def executemany(self, sql: str, rows: Any) -> sqlite3.Cursor:
        self._check_space(sql)
        return super().executemany(sql, rows)

    def _check_space(self, sql: str) -> None:
        is_write = self._is_on_disk and sql.startswith(("INSERT", "UPDATE", "DELETE", "CREATE"))
        if is_write and PROCESS.get() and this_machine().is_disk_full:
            error = sqlite3.OperationalError("database or disk is full")
            error.sqlite_errorcode = sqlite3.SQLITE_FULL
            raise error


# --- HTTP ---------------------------------------------------------------------------------------------------


def _noted_body(notice: Notification, stage: Stage) -> bytes:
    body = webhook_body(notice, stage)
    PROCESS.get().notices[body] = notice
    return body


class _Transport(httpx.AsyncBaseTransport):
    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        await request.aread()
        return await this_machine().internet(request)


class _HttpClient(httpx.AsyncClient):
    def __init__(self, **options: Any) -> None:
        super().__init__(**options | {"proxy": None, "transport": options.get("transport") or _Transport()})


class _Listener(nullcontext):
    def getsockname(self) -> tuple[str, int]:
        return "127.0.0.1", 9464


async def _serve_pages(
    listener: object, pages: dict[str, Page], say: object, access: object, site: Site, names: object
) -> None:
    machine = this_machine()
    machine.pages, machine.site = pages, site
    try:
        await trio.sleep_forever()
    finally:
        machine.pages, machine.site = {}, None


# --- threads ------------------------------------------------------------------------------------------------


async def _run_in_thread(function: Callable[..., Any], *arguments: object, **_: object) -> Any:
    """Stand for `trio.to_thread.run_sync`.

    Only the journal's writer waits for something, so only it needs a thread.
    """
    await trio.lowlevel.checkpoint()
    if getattr(function, "__module__", "") == "canary.journal.thread":
        return await _Thread(partial(function, *arguments)).run_to_end()
    return function(*arguments)


def _writing_ahead(journal: Journal) -> nullcontext[Callable[[Sent], object]]:
    """Stand for `writing_ahead`, whose caller waits for its thread."""
    return nullcontext(lambda sent: journal.log_sent([sent]))


class _Thread(greenlet):
    """Stands for a thread.

    It runs only while the event loop waits for it, so that the seed decides the order, and waits in virtual
    time.
    """

    def __init__(self, function: Callable[[], Any]) -> None:
        super().__init__(function)
        self.gr_context = copy_context()
        self._waiting = trio.CancelScope()

    async def run_to_end(self) -> Any:
        returned = self.switch()
        while not self.dead:
            with trio.move_on_after(returned, shield=True) as self._waiting:
                await trio.sleep_forever()
            returned = self.switch()
        return returned

    def wait(self, seconds: float | None) -> None:
        """Let the event loop run for this time, or until it calls `wake`. Call this in the thread."""
        self.parent.switch(inf if seconds is None else max(seconds, 1e-6))

    def wake(self) -> None:
        self._waiting.cancel()


class _Waitable:
    def __init__(self) -> None:
        self._waiter: _Thread | None = None

    def _wait(self, seconds: float | None) -> None:
        self._waiter = getcurrent()
        self._waiter.wait(seconds)
        self._waiter = None

    def _wake(self) -> None:
        if self._waiter is not None:
            self._waiter.wake()


class _Event(_Waitable):
    """Stands for `threading.Event`."""

    _is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self._wake()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        if not self._is_set:
            self._wait(timeout)
        return self._is_set


class _Queue(_Waitable):
    """Stands for `queue.SimpleQueue`."""

    def __init__(self) -> None:
        super().__init__()
        self._items: deque[object] = deque()

    def empty(self) -> bool:
        return not self._items

    def put(self, item: object) -> None:
        self._items.append(item)
        self._wake()

    def get(self, timeout: float | None = None) -> object:
        if not self._items:
            self._wait(timeout)
        return self.get_nowait()

    def get_nowait(self) -> object:
        if not self._items:
            raise Empty
        return self._items.popleft()
