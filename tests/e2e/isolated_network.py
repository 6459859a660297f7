"""A network namespace for an agent, with one link to the host that tests can cut, and host names that tests
can remove.

As a program, `python isolated_network.py PORT:HOST:PORT...` forwards ports at the host's end of the link to
the nodes of a cluster. The forwarding is needed because the nodes listen in 127.0.0.0/8, which cannot be
reached from another namespace.
"""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

NAME = "canary-island"
"""Name of the network namespace."""
HOST_ADDRESS, AGENT_ADDRESS = "10.140.0.1", "10.140.0.2"
HOST_LINK, AGENT_LINK = "canary-main", "canary-isle"
ETC = Path("/etc/netns") / NAME


INSIDE = ("ip", "netns", "exec", NAME)
"""Prefix of a command that runs in the namespace."""


def cut() -> None:
    """Take the link down."""
    run("ip", "link", "set", HOST_LINK, "down")


def restore() -> None:
    """Take the link up again."""
    run("ip", "link", "set", HOST_LINK, "up")


def set_host_names(*names: str) -> None:
    """Let these names resolve to the host in the namespace, and no others."""
    (ETC / "hosts").write_text("".join(f"{HOST_ADDRESS} {name}\n" for name in names))


@contextmanager
def namespace() -> Iterator[None]:
    """Create the namespace and the link for the block.

    Skips the test if this user may not create a namespace.
    """
    with ExitStack() as undo:
        try:
            run("ip", "netns", "add", NAME)
        except (OSError, subprocess.CalledProcessError) as error:
            pytest.skip(
                f"THE AGENT'S OWN NETWORK IS NOT TESTED: no network namespace can be created: {error}"
            )
        undo.callback(run, "ip", "netns", "delete", NAME)
        run("ip", "link", "add", HOST_LINK, "type", "veth", "peer", "name", AGENT_LINK, "netns", NAME)
        undo.callback(run, "ip", "link", "delete", HOST_LINK)
        run("ip", "address", "add", f"{HOST_ADDRESS}/30", "dev", HOST_LINK)
        run("ip", "-n", NAME, "address", "add", f"{AGENT_ADDRESS}/30", "dev", AGENT_LINK)
        for link in ("lo", AGENT_LINK):
            run("ip", "-n", NAME, "link", "set", link, "up")
        ETC.mkdir(parents=True, exist_ok=True)
        undo.callback(shutil.rmtree, ETC)
        (ETC / "resolv.conf").write_text("nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")
        restore()
        yield


@contextmanager
def forwarding(ports: Mapping[int, str]) -> Iterator[subprocess.Popen[bytes]]:
    """Forward ports of the host to other addresses during the block, and yield the process that does it.

    `ports` maps each port to a target `HOST:PORT`.
    """
    lines = [f"{port}:{target}" for port, target in ports.items()]
    process = subprocess.Popen([sys.executable, __file__, *lines], stdout=subprocess.PIPE)
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        yield process
    finally:
        process.kill()
        process.communicate()


def run(*words: str) -> None:
    subprocess.run(words, check=True, capture_output=True)


async def _serve(lines: list[str]) -> None:
    for line in lines:
        port, host, target_port = line.split(":")
        await asyncio.start_server(_forwarder(host, int(target_port)), HOST_ADDRESS, int(port))
    print("ready", flush=True)
    await asyncio.Event().wait()


def _forwarder(host, port):
    async def forward(reader, writer):
        try:
            far_reader, far_writer = await asyncio.open_connection(host, port)
        except OSError:
            writer.transport.abort()
            return
        await asyncio.gather(_pump(reader, far_writer), _pump(far_reader, writer))

    return forward


async def _pump(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    except OSError:
        pass
    finally:
        writer.close()


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1:]))
