"""Driver for Centrifugo's client protocol: JSON over one websocket for each canary.

A heartbeat is a publication in a channel. The server pushes it to all subscribers and keeps it in the
channel's history for a while. A client that was disconnected recovers missed publications from there. The
history is limited in number and age, so a heartbeat that it can no longer contain is reported as unknown, not
as lost.

The server handles one command of a connection at a time, so lookups use connections of their own. They are
kept for a while, because opening one costs much more than a lookup.
"""

from contextlib import AbstractAsyncContextManager, aclosing

from canary.capabilities import Acceptance, Capabilities, InitialChannel, Limits, Option, Repeat
from canary.config import Shard
from canary.drivers.centrifugo.driver import CentrifugoDriver
from canary.drivers.centrifugo.logins import ENDPOINT
from canary.drivers.centrifugo.probe_session import MATCHERS
from canary.drivers.centrifugo.probes import GAPS, HANDLERS, SUPPORT
from canary.drivers.network import Network, Sockets
from canary.events import Oracle, Topology

CAPABILITIES = Capabilities(
    name="centrifugo",
    title="Centrifugo's client protocol, in JSON over websockets",
    topology=Topology(shared_parts="on Centrifugo: the engine or broker, such as Redis"),
    oracles=(Oracle.STORED, Oracle.REPLAYED),
    acceptance=Acceptance.STORED,
    repeat=Repeat.REPEATED,
    identity="`node_from`, else the name under `nodes`; the version comes from the server's greeting",
    limits=Limits(20, 300, "Centrifugo has no limit of its own; a small server handles this load easily"),
    secret="The server's `client.token.hmac_secret_key`. It is used to sign the users' tokens.",
    user_claim="sub",
    initial_channel=InitialChannel(
        "canary:heartbeats",
        "The test clients' own channel. The server needs the namespace `canary`, "
        "with a history that clients may read.",
    ),
    options=(
        Option("audience", "The claim `aud` of the tokens.", ""),
        Option("issuer", "The claim `iss` of the tokens.", ""),
        Option(
            "proxied_channel",
            ("A channel in a namespace that uses your application's publish proxy."),
            "",
        ),
        Option(
            "api_url", "The address of the server API without `/api`, if it is not that of each node.", ""
        ),
        Option("websocket_path", "Is appended to each node's address, unless that ends with it.", ENDPOINT),
    ),
    secrets={"server_key": "The server's `http_api.key`."},
    browser_keys=("origin", "compression"),
    functions=SUPPORT,
    actions=frozenset(HANDLERS),
    notices=frozenset(MATCHERS),
    gaps=GAPS,
    login_gap="your application logs users in, and the chat only checks their tokens",
    initial_channels=24,
    users_gap="",
    initial_users=24,
    deletes_probes=False,  # they expire with the history
)


def open_driver(
    shard: Shard, fleet: str, period_s: float, network: Network | None = None
) -> AbstractAsyncContextManager[CentrifugoDriver]:
    return aclosing(CentrifugoDriver(shard, fleet, period_s, network or Sockets(shard=shard)))
