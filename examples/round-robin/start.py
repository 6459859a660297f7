"""Runs NATS, three nodes of `chat.py` and nginx on loopback addresses, until it is interrupted."""

import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from cluster.jetstream import find_binary

HERE = Path(__file__).resolve().parent
NET, PORT, START_S = "127.9.1", 8000, 60


def start(stack: ExitStack, host: str, *command: str | Path, **environ: str) -> None:
    """Run a server until `stack` closes. Return once it listens on `host`."""
    if listens(host):
        raise click.ClickException(f"{host}:{PORT} is in use; choose other addresses with --net")
    server = stack.enter_context(subprocess.Popen(command, env=os.environ | environ))
    stack.callback(server.terminate)
    deadline = time.monotonic() + START_S
    while not listens(host):
        if server.poll() is not None or time.monotonic() > deadline:
            raise click.ClickException(f"{command[0]} did not start on {host}")
        time.sleep(0.05)


def listens(host: str) -> bool:
    with socket.socket() as client:
        return client.connect_ex((host, PORT)) == 0


@click.command(help=__doc__)
@click.option("--net", default=NET, show_default=True, help="The first three numbers of each address.")
@click.option("--build", default="1.0", show_default=True, help="The build that n3 reports.")
@click.option(
    "--password", envvar="CHAT_PASSWORD", required=True, show_envvar=True, help="That of all users."
)
def main(net: str, build: str, password: str) -> None:
    nginx = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
    if nginx is None:
        raise click.ClickException("nginx is not installed")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), TemporaryDirectory() as data, ExitStack() as stack:
        bus = f"{net}.9"
        start(stack, bus, find_binary(), "--addr", bus, "--port", str(PORT), "--log", f"{data}/nats.log")
        shared = {"DATA": data, "NATS_URL": f"nats://{bus}:{PORT}", "CHAT_PASSWORD": password}
        shared["TOKEN_KEY"] = secrets.token_hex(32)
        for number, version in enumerate(["1.0", "1.0", build], 1):
            host = f"{net}.{number}"
            options = [
                f"--host={host}",
                f"--port={PORT}",
                "--log-level=error",
                "--timeout-graceful-shutdown=1",
            ]
            uvicorn = [sys.executable, "-m", "uvicorn", "chat:app", f"--app-dir={HERE}", *options]
            start(stack, host, *uvicorn, NODE=f"n{number}", BUILD=version, **shared)
        Path(data, "nginx.conf").write_text((HERE / "nginx.conf").read_text().replace(NET, net))
        start(stack, f"{net}.10", nginx, "-p", data, "-c", "nginx.conf", "-e", f"{data}/nginx.log")
        click.echo(f"The chat runs at http://{net}.10:{PORT}. Its folder is {data}")
        signal.pause()


if __name__ == "__main__":
    main()
