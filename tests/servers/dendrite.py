"""A real Dendrite: one process with PostgreSQL.

It is the second homeserver on which the Matrix driver is tested.
"""

import base64
import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.servers.postgres import USER, postgres_running
from tests.servers.synapse import CLIENT_PORT, Installed, Processes, client_url, write_config
from tests.support.proving import ROOT

PROGRAM = ROOT / ".servers" / "bin" / "dendrite"
HOST, POSTGRES = "127.0.37.1", "127.0.37.9"


@contextmanager
def dendrite_running(place: Path) -> Iterator[Installed]:
    """Start a Dendrite with the rate limits of a new installation, and stop it after the block.

    It contacts no other server.
    """
    assert PROGRAM.exists(), "there is no Dendrite: python tools/servers.py install dendrite"
    place.mkdir(parents=True)
    installed = Installed(client_url(HOST), secrets.token_hex(32))
    _write_signing_key(place / "signing.pem")
    config = place / "dendrite.yaml"
    write_config(config, _settings(place, installed.secret))
    processes = Processes(place)
    with ExitStack() as stack:
        stack.enter_context(postgres_running(POSTGRES)).make_database("dendrite")
        stack.callback(processes.close)
        address = f"{HOST}:{CLIENT_PORT}"
        processes.run("dendrite", str(PROGRAM), "-config", str(config), "-http-bind-address", address)
        processes.wait_answering("dendrite", f"{installed.url}/_matrix/client/versions")
        yield installed


def _settings(place: Path, secret: str) -> dict[str, Any]:
    database = f"postgresql://{USER}@{POSTGRES}/dendrite?sslmode=disable"
    return {
        "version": 2,
        "global": {
            "server_name": "dendrite.test",
            "private_key": str(place / "signing.pem"),
            "database": {"connection_string": database, "max_open_conns": 20, "max_idle_conns": 20},
            "disable_federation": True,
            "trusted_third_party_id_servers": [],
            "report_stats": {"enabled": False},
            "jetstream": {"storage_path": str(place)},
        },
        "client_api": {"registration_disabled": True, "registration_shared_secret": secret},
        "federation_api": {"key_perspectives": []},
        "media_api": {"base_path": str(place / "media")},
        "user_api": {"bcrypt_cost": 4},
        "logging": [{"type": "std", "level": "warn"}],
    }


def _write_signing_key(path: Path) -> None:
    seed = base64.b64encode(secrets.token_bytes(32)).decode()
    label = "MATRIX PRIVATE KEY"
    path.write_text(f"-----BEGIN {label}-----\nKey-ID: ed25519:test\n\n{seed}\n-----END {label}-----\n")
