#!/usr/bin/env python3
"""Install the servers that the driver tests run: chat servers, realtime libraries, load balancers and DNS.

`install NAME ...` or `install all` installs each server with what it needs, unless it is installed already.
Debian packages go into the system, which needs root or sudo without a password; everything else goes into
`.servers/`. This file holds versions and checksums. The servers' configuration is in `tests/servers/`.
"""

import os
import sys
from functools import partial
from pathlib import Path

from installing import CondaPackages, DebianPackage, GoProgram, NodePackages, PythonProgram, report

HERE = Path(__file__).resolve().parent
PLACE = HERE.parent / ".servers"
APPS = HERE.parent / "tests" / "servers" / "custom" / "apps"


POSTGRES = DebianPackage("postgresql", provides="/usr/lib/postgresql/*/bin/postgres")
NPM = DebianPackage("npm", provides="npm")
REDIS = DebianPackage("redis-server", provides="redis-server")
OLDER_PYTHON = CondaPackages(PLACE / "python", ("python=3.11",))
"""For Open WebUI, which pins packages that have no build for the project's Python."""
CENTRIFUGO = GoProgram(
    binary=PLACE / "bin" / "centrifugo",
    module="github.com/centrifugal/centrifugo/v6",
    version="v6.9.1",
    checksum="h1:JyYAxuwBvf5ox+3EW2agQJTxNG5axoRSOdvoA6qPAuo=",
    version_setting="github.com/centrifugal/centrifugo/v6/internal/build.Version=6.9.1",
)
DENDRITE = GoProgram(
    binary=PLACE / "bin" / "dendrite",
    module="github.com/matrix-org/dendrite",  # the last release under the Apache licence
    version="v0.13.8",
    checksum="h1:8smeveNeUlstTY3lnfKquIsFapU1lAF1Kv9Djs5K1Z4=",
    package="./cmd/dendrite",
    tags="libsqlite3",  # spares the compilation of SQLite
)

SERVERS: dict[str, tuple[CondaPackages | DebianPackage | GoProgram | NodePackages | PythonProgram, ...]] = {
    "centrifugo": (REDIS, CENTRIFUGO),
    "dendrite": (POSTGRES, DebianPackage("libsqlite3-dev", provides="/usr/include/sqlite3.h"), DENDRITE),
    "dnsmasq": (
        DebianPackage("dnsmasq-base", provides="/usr/sbin/dnsmasq"),
        DebianPackage("iproute2", provides="ip"),
    ),
    "ejabberd": (
        POSTGRES,
        DebianPackage("ejabberd", provides="ejabberdctl"),
        DebianPackage("erlang-p1-pgsql", provides="/usr/lib/erlang/lib/p1_pgsql-*"),
        DebianPackage("jq", provides="jq"),
    ),
    "browser": (
        DebianPackage("chromium-headless-shell", provides="chromium-headless-shell"),
        DebianPackage("libnss3-tools", provides="certutil"),
    ),
    "haproxy": (DebianPackage("haproxy", provides="/usr/sbin/haproxy"),),
    "nginx": (DebianPackage("nginx", provides="/usr/sbin/nginx"),),
    "prosody": (
        DebianPackage("prosody", provides="prosody"),
        DebianPackage("prosody-modules", provides="/usr/lib/prosody/modules/mod_cloud_notify"),
        DebianPackage("lua-dbi-sqlite3", provides="/usr/lib/*/lua/5.4/dbd/sqlite3.so"),
    ),
    "synapse": (POSTGRES, REDIS, PythonProgram(PLACE / "synapse", HERE / "locks" / "synapse.lock")),
    "socketio": (REDIS, NPM, NodePackages(PLACE / "socketio", HERE.parent / "examples" / "socketio")),
    "channels": (REDIS, PythonProgram(PLACE / "channels", HERE / "locks" / "channels.lock")),
    "graphql-ws": (REDIS, NPM, NodePackages(PLACE / "graphql-ws", APPS / "graphql_ws")),
    "actioncable": (
        REDIS,
        DebianPackage("puma", provides="puma"),
        *(
            DebianPackage(
                f"ruby-{gem}", provides=f"/usr/share/rubygems-integration/all/specifications/{gem}-[0-9]*"
            )
            for gem in ("actioncable", "railties", "redis")
        ),
    ),
    "open-webui": (
        REDIS,
        OLDER_PYTHON,
        PythonProgram(
            PLACE / "open-webui", HERE / "locks" / "open-webui.lock", OLDER_PYTHON.place / "bin" / "python"
        ),
    ),
    "rabbitmq": (DebianPackage("rabbitmq-server", provides="/usr/lib/rabbitmq/bin/rabbitmq-server"),),
    "dotnet": (CondaPackages(PLACE / "dotnet", ("dotnet-sdk=10.0.100", "dotnet-aspnetcore=10.0.0")),),
}
LARGE = ("rabbitmq", "dotnet", "dendrite", "dnsmasq", "open-webui")
"""The servers that `all` includes only with `CANARY_SERVERS=full`, because the usual tests do not use
them.
"""


def install(server: str) -> None:
    """Install a server and what it needs. Raises InstallError."""
    for part in SERVERS[server]:
        part.install()
    print(f"{server} is installed")


def main() -> int:
    """Run the command line and return the exit code."""
    usual = [name for name in SERVERS if name not in LARGE or os.environ.get("CANARY_SERVERS") == "full"]
    names = usual if sys.argv[2:] == ["all"] else sys.argv[2:]
    if sys.argv[1:2] != ["install"] or not names or not SERVERS.keys() >= set(names):
        print(f"usage: tools/servers.py install all|{'|'.join(SERVERS)} ...", file=sys.stderr)
        return 2
    for name in names:
        if report(name, partial(install, name)) != 0:
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
