"""A plugin of pytest that runs whole test files in forked workers: `pytest -p tests.workers`.

Each worker of pytest-xdist imports and collects all files. Here only the worker that runs a file does, which saves a tenth of `make test`.
"""

import gc
import multiprocessing
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection, wait
from multiprocessing.sharedctypes import Synchronized

import pytest

from tests.support.shares import rank_of, share_of

WORKERS = 6
"""Three times the cores of a small machine, because many tests wait for processes and timers."""

Share = list[pytest.Module]
SHARES = pytest.StashKey[list[Share]]()


def pytest_collection(session: pytest.Session) -> bool:
    """Find the files without importing them."""
    shares = defaultdict(list)
    for file in session.perform_collect(genitems=False):
        shares[share_of(file.nodeid)].append(file)
    session.stash[SHARES] = [shares[name] for name in sorted(shares, key=rank_of)]
    return True


def _files(nodes: Sequence[pytest.Collector | pytest.Item]) -> Iterator[pytest.Module]:
    for node in nodes:
        if isinstance(node, pytest.Directory):
            report = node.ihook.pytest_make_collect_report(collector=node)
            node.ihook.pytest_collectreport(report=report)
            yield from _files(report.result)
        else:
            yield node


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Iterator[None]:
    """Replace folders by their files, and keep `-m` from selecting among these. It is applied to their tests later.

    After this hook, pytest discards the fixtures in the `conftest.py` of each given folder that has not been collected.
    """
    folders = [one for one in items if isinstance(one, pytest.Collector)]
    items[:] = [one for one in items if isinstance(one, pytest.Item)]
    yield
    items += _files(folders)


def pytest_runtestloop(session: pytest.Session) -> bool:
    """Start the workers and show their reports. The run fails if a worker ends before its work is done."""
    context = multiprocessing.get_context("fork")
    taken = context.Value("i", 0)
    workers = {}
    session.config._tmp_path_factory.getbasetemp()  # this process owns the folder, and pytest removes it later
    for _ in range(WORKERS):
        reader, writer = context.Pipe(duplex=False)
        workers[reader] = context.Process(target=_work, args=(session, taken, writer, [*workers, reader]))
        workers[reader].start()
        writer.close()
    try:
        _show_reports(session, list(workers))
    finally:
        for reader in workers:
            reader.close()  # which ends its worker at the next report
        for worker in workers.values():
            worker.join()
    return True


def _show_reports(session: pytest.Session, readers: list[Connection]) -> None:
    hook, last_test = session.config.hook, dict.fromkeys(readers, "its start")
    while last_test and not session.shouldfail:
        for reader in wait(list(last_test)):
            try:
                data = reader.recv()
            except EOFError:
                pytest.exit(f"a worker has crashed after {last_test[reader]}", pytest.ExitCode.TESTS_FAILED)
            if data is None:
                del last_test[reader]
                continue
            report = hook.pytest_report_from_serializable(config=session.config, data=data)
            last_test[reader] = report.nodeid
            if report.when == "collect":
                hook.pytest_collectreport(report=report)
            else:
                session.testscollected += 1
                hook.pytest_runtest_logreport(report=report)


class _Sender:
    """Sends the reports of a worker, except those of successful steps before and after a test."""

    def __init__(self, config: pytest.Config, writer: Connection) -> None:
        self._config, self._writer = config, writer

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.when == "call" or not report.passed:
            self._writer.send(
                self._config.hook.pytest_report_to_serializable(config=self._config, report=report)
            )

    pytest_collectreport = pytest_runtest_logreport


def _work(
    session: pytest.Session, taken: Synchronized, writer: Connection, readers: list[Connection]
) -> None:
    for reader in readers:
        reader.close()
    plugins, shares = session.config.pluginmanager, session.stash[SHARES]
    # It stays registered without its hooks for results, because pytest explains a failed assertion through it.
    terminal = plugins.unregister(name="terminalreporter")
    terminal.pytest_runtest_logreport = terminal.pytest_runtest_logstart = None
    plugins.register(terminal, "terminalreporter")
    plugins.register(_Sender(session.config, writer))
    # Otherwise all workers would capture their output in one file.
    capture = plugins.get_plugin("capturemanager")
    capture.stop_global_capturing()
    capture.start_global_capturing()
    capture.suspend_global_capture()
    with suppress(KeyboardInterrupt, BrokenPipeError):
        while (number := _take(taken)) < len(shares):
            _run(session, shares[number])
        writer.send(None)
    session._setupstate.teardown_exact(None)


def _take(taken: Synchronized) -> int:
    with taken.get_lock():
        taken.value += 1
        return taken.value - 1


def _run(session: pytest.Session, share: Share) -> None:
    hook = session.config.hook
    items = [item for file in share for item in session.genitems(file)]
    hook.pytest_collection_modifyitems(session=session, config=session.config, items=items)
    for item, following in zip(items, [*items[1:], None], strict=False):
        hook.pytest_runtest_protocol(item=item, nextitem=following)
    # What is left after a file lasts until the end, so later collections need not search it.
    gc.collect()
    gc.freeze()
