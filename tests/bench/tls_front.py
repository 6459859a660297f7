"""Serves TLS in front of plain servers, as a load balancer does.

`python -m tests.bench.tls_front CERTIFICATE PORT HOST...` accepts TLS on TLS_PORT of each host, and passes
the data to PORT of the same host. It runs until standard input ends.
"""

import ssl
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import trio
import trustme

from tests.support.proving import ROOT

TLS_PORT = 8443


async def relay(host: str, port: int, client: trio.abc.Stream) -> None:
    async def copy(source: trio.abc.Stream, target: trio.abc.Stream) -> None:
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await target.send_all(data)
        nursery.cancel_scope.cancel()

    async with await trio.open_tcp_stream(host, port) as server, trio.open_nursery() as nursery:
        nursery.start_soon(copy, client, server)
        nursery.start_soon(copy, server, client)


async def main(certificate: str, port: str, *hosts: str) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate)
    async with trio.open_nursery() as nursery:
        for host in hosts:
            serve = partial(trio.serve_ssl_over_tcp, host=host, https_compatible=True)
            await nursery.start(serve, partial(relay, host, int(port)), TLS_PORT, tls)
        print("ready", flush=True)
        await trio.to_thread.run_sync(sys.stdin.read)
        nursery.cancel_scope.cancel()


@contextmanager
def tls_front_running(place: Path, port: int, hosts: Sequence[str]) -> Iterator[Path]:
    """Serve TLS in a process of its own during a `with` block.

    Yield the file of the authority that clients must trust.
    """
    authority = trustme.CA()
    authority.cert_pem.write_to_path(place / "authority.pem")
    authority.issue_cert(*hosts).private_key_and_cert_chain_pem.write_to_path(place / "front.pem")
    words = [sys.executable, "-m", "tests.bench.tls_front", place / "front.pem", str(port), *hosts]
    with subprocess.Popen(words, cwd=ROOT, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as front:
        assert front.stdout is not None
        assert front.stdout.readline() == "ready\n", "no server; another one may have the address"
        yield place / "authority.pem"


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
