"""Hides what only Linux has from a Python process and its children, which find this folder on PYTHONPATH.

The variable OTHER_SYSTEM has the value for `sys.platform`: `darwin` or `win32`.
"""

import ctypes
import errno
import importlib
import os
import re
import select
import signal
import socket
import sys
import time
from types import ModuleType

# These have code of their own for each system, which must find the real one.
for library in ("asyncio", "click", "trio", "urllib.request", "uuid", "zoneinfo"):
    importlib.import_module(library)

ONLY_LINUX = {
    os: "sched_(?!yield)|eventfd|timerfd|pidfd|memfd|EFD_|MFD_|TFD_|"
    "O_(TMPFILE|PATH|DIRECT$|NOATIME)|pipe2|fdatasync"
    "|posix_f|getrandom|.*xattr|splice|copy_file_range|[gs]etres[ug]id|unshare|setns",
    select: "epoll|EPOLL",
    signal: "SIG(RT|PWR|STKFLT|POLL|CLD)|pidfd|sigwaitinfo|sigtimedwait",
    socket: "SO_(PASS|PEER|PRIORITY|MARK|DOMAIN|PROTOCOL|INCOMING)|"
    "TCP_(CORK|QUICKACK|KEEPIDLE|USER_TIMEOUT|INFO|DEFER)"
    "|SOCK_(CLOEXEC|NONBLOCK)|MSG_(MORE|ERRQUEUE|FASTOPEN)|AF_(NETLINK|PACKET)",
    time: "CLOCK_(BOOTTIME|TAI)|pthread_getcpuclockid",
}
NOT_ON_WINDOWS = {
    os: "fork|killpg|nice|pread",
    select: "poll",
    signal: "SIG(HUP|USR|KILL|PIPE|QUIT)|pthread_",
}
C_FUNCTIONS = "timerfd_|adjtimex|prctl|malloc_trim|epoll_|eventfd|sched_|inotify_"
SO_TIMESTAMPNS = 35


def hide(names: dict[ModuleType, str]) -> None:
    # The libraries above keep the real modules.
    for module, pattern in names.items():
        copy = ModuleType(module.__name__)
        kept = vars(sys.modules[module.__name__]).items()
        vars(copy).update({name: value for name, value in kept if not re.match(pattern, name)})
        if hasattr(copy, "__all__"):
            copy.__all__ = [name for name in copy.__all__ if hasattr(copy, name)]
        sys.modules[module.__name__] = copy


def refuse(event: str, arguments: tuple) -> None:
    if event in ("open", "os.listdir", "os.scandir") and re.match("/(proc|sys)(/|$)", str(arguments[0])):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    if event == "ctypes.dlsym" and re.match(C_FUNCTIONS, str(arguments[1])):
        raise AttributeError(arguments[1])
    if event in ("socket.bind", "socket.connect") and arguments[1][:1] in ("\0", b"\0"):  # an abstract socket
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))


def set_option(self: socket.socket, level: int, option: int, *value: object) -> None:
    assert (level, option) != (socket.SOL_SOCKET, SO_TIMESTAMPNS), (
        "another system has another meaning for this number"
    )
    super(socket.socket, self).setsockopt(level, option, *value)


hide(ONLY_LINUX)
sys.addaudithook(refuse)
socket.socket.setsockopt = set_option
sys.platform = os.environ["OTHER_SYSTEM"]
if sys.platform == "win32":
    hide(NOT_ON_WINDOWS)
    sys.modules.update(dict.fromkeys(("fcntl", "grp", "pwd", "resource", "termios")))
assert not hasattr(ctypes.CDLL(None), "prctl")
