"""Decide whether a failed connection is this machine's own fault.

Only errors of the operating system, and faults of a forward proxy, are considered.
"""

import errno
import os
import socket
import ssl

from canary.drivers import OwnFault, Part

PARTS = {
    errno.EMFILE: Part.MACHINE,
    errno.ENFILE: Part.MACHINE,
    errno.ENOMEM: Part.MACHINE,
    errno.ENOBUFS: Part.MACHINE,
    errno.EADDRNOTAVAIL: Part.MACHINE,  # no local port left
    errno.ENETDOWN: Part.MACHINE,
    errno.EACCES: Part.MACHINE,  # local firewall
    errno.EPERM: Part.MACHINE,
    errno.ENETUNREACH: Part.ROUTE,
    errno.EHOSTUNREACH: Part.HOST,
    socket.EAI_AGAIN: Part.RESOLVER,
    socket.EAI_FAIL: Part.RESOLVER,
}
"""Error number -> the part that failed.

Three errors are missing on purpose, because the other side causes them: a refused connection, a timeout, and
a name that does not exist (EAI_NONAME).
"""


class ProxyFault(OSError):
    """Raised when the forward proxy to a chat does not answer, or refuses to connect.

    Nothing was sent to the chat.
    """


def own_fault(error: BaseException | None) -> OwnFault | None:
    """Return an OwnFault if this machine or its forward proxy caused a failed connection, else None.

    `error` is an OSError, or an exception of httpx or trio. If several addresses were tried, all must have
    failed through this machine's fault. Otherwise a host with an IPv6 address would look like a local fault
    on every machine without IPv6.
    """
    causes = _os_errors(error)
    if proxy := next((cause for cause in causes if isinstance(cause, ProxyFault)), None):
        return OwnFault(str(proxy), Part.PROXY)
    parts = [_part(cause) for cause in causes]
    if not parts or None in parts:
        return None
    part = next(part for part in Part if part in parts)
    cause = causes[parts.index(part)]
    return OwnFault(f"this machine cannot connect: {_text(cause)}", part)


def _part(cause: OSError) -> Part | None:
    # OpenSSL's error numbers are not those of the operating system.
    part = None if isinstance(cause, ssl.SSLError) else PARTS.get(cause.errno or 0)
    # Nor are those of the resolver, which are positive on macOS.
    is_resolver = isinstance(cause, socket.gaierror)
    return part if is_resolver == (part is Part.RESOLVER) else None


def _os_errors(error: BaseException | None) -> list[OSError]:
    # httpx, httpcore and trio wrap the errors of the operating system in exceptions of their own.
    if isinstance(error, BaseExceptionGroup):
        return [cause for inner in error.exceptions for cause in _os_errors(inner)]
    if isinstance(error, ProxyFault) or (isinstance(error, OSError) and error.errno is not None):
        return [error]
    return [] if error is None else _os_errors(error.__cause__ or error.__context__)


def _text(cause: OSError) -> str:
    if isinstance(cause, socket.gaierror):
        return f"names do not resolve ({cause.strerror})"
    return os.strerror(cause.errno or 0)
