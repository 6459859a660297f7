"""Driver for Matrix's client-server API: one long-polled `/sync` for each canary, and REST for the rest.

A homeserver may consist of several processes that inform each other of new events. A process that no longer
gets this information still answers, from old data. So an answer without a heartbeat proves that the heartbeat
is missing only if it contains a newer one of the same sender. Otherwise the driver reports the heartbeat in
`Found.unknown`.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from canary.capabilities import Acceptance, Capabilities, Limits, Option, Repeat
from canary.config import Shard
from canary.config.table import Table
from canary.drivers.matrix.account_names import account_names
from canary.drivers.matrix.address import is_from_page
from canary.drivers.matrix.driver import MatrixDriver
from canary.drivers.matrix.errors import CHAT
from canary.drivers.matrix.federation.keys import PAIRS, SHARED, with_federation
from canary.drivers.matrix.functions import ADMIN_TOKEN, SECRETS, SUPPORT
from canary.drivers.matrix.login import SECRET, Devices
from canary.drivers.matrix.probes import ACTIONS
from canary.drivers.matrix.signals import NOTICES
from canary.drivers.network import Network, Sockets
from canary.drivers.tokens import IssuedTokens
from canary.drivers.web.calls import ShardCalls
from canary.events import Oracle, Topology
from canary.functions import LOGIN


def _of_shard(table: Table) -> Capabilities:
    has_admin = any(f"{ADMIN_TOKEN}_{source}" in table.values for source in ("env", "file"))
    capabilities = replace(CAPABILITIES, removes_heartbeats=has_admin)
    if header := table.values.get("node_header"):
        capabilities = replace(capabilities, node_from=f"header:{header}")
    has_passwords = table.values.get("login", SECRET) == SECRET and "token_command" not in table.values
    if has_passwords and not table.values.get("sessions"):
        gap = "without `sessions`, each start would log them all in, which Synapse allows only a few times"
        login_gap = "without `sessions`, the starts use up the few logins that Synapse allows; set that key"
        capabilities = replace(capabilities, users_gap=gap, login_gap=login_gap)
    elif has_passwords:
        functions = {**SUPPORT, LOGIN: replace(SUPPORT[LOGIN], is_default=True)}
        capabilities = replace(capabilities, functions=functions, login_gap="")
    return with_federation(capabilities, table)


CAPABILITIES: Capabilities = Capabilities(
    name="matrix",
    title="Matrix's client-server API, with Synapse's registration of users",
    topology=Topology(shared_parts="on Synapse: the main process, Redis and the database"),
    oracles=(Oracle.STORED, Oracle.REPLAYED),
    acceptance=Acceptance.STORED,
    repeat=Repeat.ABSORBED,
    identity="`node_from`, else the name under `nodes`",
    limits=Limits(
        50, 120, "a homeserver with rate limits set for test clients, as in `docs/howto/matrix.md`"
    ),
    secret="The homeserver's `registration_shared_secret`, "
    "which is used to create the test clients' users. With "
    '`login = "tokens"` it is a list of access tokens, one line `CANARY TOKEN` for each test client.',
    options=(
        Option("node_header", 'The same as `node_from = "header:NAME"`.', ""),
        Option("admin_url", "The address of `/_synapse/admin`.", ""),
        Option(
            "router_url",
            "The address of the proxy that routes each call to its worker. Probes use it for the calls that "
            "only one process answers: typing, receipts, media, pushers and logouts. By default `admin_url`.",
            "",
        ),
        Option("home", "The server name of the homeserver that has the rooms.", ""),
        Option(
            "rooms",
            "`pairs` if each node is a homeserver of its own: each pair of them then has its own rooms, "
            "and `home` is not needed. `shared`: all test clients are in the same rooms.",
            SHARED,
            choices=(SHARED, PAIRS),
        ),
        Option(
            "login",
            (
                "What the secret is: `secret` for the `registration_shared_secret`, "
                "or `tokens` for a list of access tokens."
            ),
            "secret",
            choices=("secret", "tokens"),
        ),
        Option(
            "sessions",
            "A directory in which the driver keeps the access tokens of its logins. "
            "A restart then needs no new logins, of which Synapse allows only a few.",
            "",
            initial="canary-sessions",
        ),
    ),
    headers=("authorization",),
    opaque_tokens=True,
    initial_period_s=5,  # Synapse's `rc_message`: docs/howto/matrix.md
    initial_channels=8,  # a user may join ten rooms at once, and each join counts as a message
    of_shard=_of_shard,
    account_names=account_names,
    users_gap="",
    browser_keys=("origin",),
    functions=SUPPORT,
    login_gap="the test clients have access tokens, and no passwords",
    may_lock_accounts=False,  # Synapse only limits the rate of failed logins
    actions=ACTIONS,
    notices=NOTICES,
    secrets=SECRETS,
    deletes_probes=False,  # a redaction is one more event
    clean_up="on a single Synapse, give an administrator's access token in `admin_token_env`",
)


@asynccontextmanager
async def open_driver(
    shard: Shard, fleet: str, period_s: float, network: Network | None = None
) -> AsyncIterator[MatrixDriver]:
    network = network or Sockets(shard=shard)
    calls = ShardCalls(shard, network, CHAT, is_from_page)
    issued = IssuedTokens(shard, network) if shard.token_command else None
    devices = Devices()
    try:
        yield MatrixDriver(shard, fleet, period_s, calls, issued, network.wall, devices=devices)
    finally:
        devices.release()
        await calls.aclose()
