"""What a load balancer recognises a client by: the address from which it connects, and sticky cookies.

`canary.drivers.identities` sets the identity around each call to a driver. The network code applies it, so a
driver needs no code for that.
"""

from collections.abc import Collection, Iterator, MutableMapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

import httpx


@dataclass(eq=False, slots=True)
class ClientIdentity:
    source: int = 0
    """The position of its source address or proxy in the shard's list."""
    host: str = ""
    """The host of the load balancer. The cookies of other hosts are left alone."""
    sticky_names: Collection[str] = ()
    _cookies: dict[str, str] = field(default_factory=dict, repr=False)

    def choose[T](self, sources: Sequence[T]) -> T:
        return sources[self.source % len(sources)]

    def cookie(self, name: str) -> str:
        """Return the value of a sticky cookie, or an empty text."""
        return self._cookies.get(name, "")

    def keep_cookies(self, host: str, headers: httpx.Headers) -> None:
        """Keep the sticky cookies that an answer from this host sets."""
        if host == self.host:
            for name, value in cookies_set_by(headers).items():
                if name in self.sticky_names and value.isascii() and value.isprintable():
                    self._cookies[name] = value

    def set_cookies(self, host: str, headers: MutableMapping[str, str]) -> None:
        """Replace the sticky cookies in the headers of a request to this host by those of this client."""
        if not self.sticky_names or host != self.host:
            return
        given = ";".join([headers.pop(name) for name in list(headers) if name.lower() == "cookie"])
        pairs = filter(None, map(str.strip, given.split(";")))
        cookies = [pair for pair in pairs if pair.partition("=")[0] not in self.sticky_names]
        cookies += [f"{name}={value}" for name, value in self._cookies.items() if value]
        if cookies:
            headers["Cookie"] = "; ".join(cookies)


IDENTITY = ContextVar("identity", default=ClientIdentity())  # noqa: B039 - the default keeps no cookies
"""The identity of the current task, and of the tasks that it starts."""


@contextmanager
def connecting_as(identity: ClientIdentity) -> Iterator[None]:
    before = IDENTITY.get()
    IDENTITY.set(identity)
    try:
        yield
    finally:
        IDENTITY.set(before)  # not `reset`, because another task may close a session


def cookies_set_by(headers: httpx.Headers) -> dict[str, str]:
    """Return the name and the value of each cookie that an answer sets."""
    pairs = (cookie.partition(";")[0].partition("=") for cookie in headers.get_list("set-cookie"))
    return {name.strip(): value.strip() for name, _, value in pairs}
