"""Which errors of the operating system are this machine's own fault, raw and as trio, httpcore and httpx wrap
them.
"""

import errno
import os
import resource
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import httpx
import pytest
import trio

from canary.drivers import Part
from canary.drivers.own_fault import ProxyFault, own_fault


def oserror(number: int) -> OSError:
    return OSError(number, os.strerror(number))


def as_trio_raises(*errors: OSError) -> OSError:
    wrapped = OSError("all attempts to connect failed")
    wrapped.__cause__ = ExceptionGroup("all attempts to connect failed", errors)
    return wrapped


def as_httpx_raises(error: OSError) -> httpx.ConnectError:
    """Return the error as httpx raises it.

    httpcore raises its own error while it handles another one, and hides that one with `from None`.
    """
    outer = httpx.ConnectError("all attempts to connect failed")
    outer.__cause__ = RuntimeError("httpcore's")
    outer.__cause__.__context__ = as_trio_raises(error)
    return outer


@pytest.mark.parametrize(
    ("error", "part", "said"),
    [
        (oserror(errno.EMFILE), Part.MACHINE, "Too many open files"),
        (oserror(errno.EADDRNOTAVAIL), Part.MACHINE, "Cannot assign requested address"),
        (oserror(errno.ENETUNREACH), Part.ROUTE, "Network is unreachable"),
        (oserror(errno.EHOSTUNREACH), Part.HOST, "No route to host"),
        (oserror(errno.ENFILE), Part.MACHINE, "Too many open files in system"),
        (oserror(errno.ENOMEM), Part.MACHINE, "Cannot allocate memory"),
        (oserror(errno.ENOBUFS), Part.MACHINE, "No buffer space available"),
        (oserror(errno.ENETDOWN), Part.MACHINE, "Network is down"),
        (oserror(errno.EACCES), Part.MACHINE, "Permission denied"),
        (oserror(errno.EPERM), Part.MACHINE, "Operation not permitted"),
        (socket.gaierror(socket.EAI_AGAIN, "try again"), Part.RESOLVER, "names do not resolve (try again)"),
        (socket.gaierror(socket.EAI_FAIL, "broken"), Part.RESOLVER, "names do not resolve (broken)"),
    ],
)
def test_a_local_failure_is_reported_with_the_part_that_failed(error: OSError, part: Part, said: str):
    for raised in (error, as_trio_raises(error), as_httpx_raises(error)):
        fault = own_fault(raised)
        assert fault is not None
        assert fault.part is part
        assert str(fault) == f"this machine cannot connect: {said}"


@pytest.mark.parametrize(
    "error",
    [
        None,
        oserror(errno.ECONNREFUSED),
        oserror(errno.ETIMEDOUT),
        TimeoutError("no connection within 3.5 s"),
        socket.gaierror(socket.EAI_NONAME, "no such name"),
        ssl.SSLError(1, "wrong version number"),  # errno.EPERM is 1 as well
        httpx.ReadError("gone"),
        ValueError("else"),
    ],
)
def test_a_failure_that_the_other_side_can_cause_is_no_own_fault(error: BaseException | None):
    assert own_fault(error) is None


def test_a_missing_ipv6_route_is_no_own_fault_if_another_address_was_refused():
    assert own_fault(as_trio_raises(oserror(errno.ENETUNREACH), oserror(errno.ECONNREFUSED))) is None


def test_of_two_local_failures_the_more_certain_one_is_reported():
    fault = own_fault(as_trio_raises(oserror(errno.ENETUNREACH), oserror(errno.EMFILE)))
    assert fault is not None
    assert fault.part is Part.MACHINE
    assert "Too many open files" in str(fault)


def test_a_proxy_that_fails_is_reported_although_another_address_was_refused():
    fault = own_fault(as_trio_raises(ProxyFault("the proxy refuses"), oserror(errno.ECONNREFUSED)))
    assert fault is not None
    assert (str(fault), fault.part) == ("the proxy refuses", Part.PROXY)


@contextmanager
def no_descriptors() -> Iterator[None]:
    """Make every attempt to open a file fail."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


async def by_trio() -> None:
    await trio.open_tcp_stream("127.0.0.1", 9)


async def by_httpx() -> None:
    async with httpx.AsyncClient(verify=False, trust_env=False) as client:
        await client.get("http://127.0.0.1:9/")


@pytest.mark.parametrize("connect", [by_trio, by_httpx])
async def test_real_errors_of_trio_and_httpx_are_recognised(connect: Callable[[], Awaitable[None]]):
    with pytest.raises((OSError, httpx.ConnectError)) as refused:
        await connect()  # also imports modules, which is impossible below
    assert own_fault(refused.value) is None
    with no_descriptors(), pytest.raises((OSError, httpx.ConnectError)) as limited:
        await connect()
    fault = own_fault(limited.value)
    assert fault is not None
    assert fault.part is Part.MACHINE
