"""Driver for Stream Chat's client protocol.

Each canary has one websocket (`session`). Everything else goes over the REST API (`api`). This module sends
and looks up heartbeats, and `probes` does the same for the other functions. The driver contains no schedules
and no verdicts. It reaches the outside world only through a `Network`, so the same driver runs on real
sockets and in memory (`canary.testing.memory`).
"""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager

from canary.capabilities import Acceptance, Capabilities, InitialChannel, Option, Repeat
from canary.config import Shard
from canary.drivers.network import Network, Sockets
from canary.drivers.stream.driver import LIMITS, StreamDriver
from canary.drivers.stream.probes import ACTIONS, GAPS, SUPPORT
from canary.drivers.stream.signals import NOTICES
from canary.events import Oracle

CAPABILITIES = Capabilities(
    name="stream",
    title="Stream Chat's client protocol, versions 1 and 2",
    oracles=(Oracle.STORED, Oracle.REPLAYED),
    acceptance=Acceptance.STORED,
    repeat=Repeat.REFUSED,
    identity="`node_from`, else the header `x-chat-node`, else `nodes`; the version is in `x-chat-build`",
    usual_node_header="x-chat-node",  # as the test cluster. Stream's own service names no node or build
    usual_build_header="x-chat-build",
    limits=LIMITS,
    application_option="api_key",
    secret="The application's API secret. It is used to sign the users' tokens.",
    options=(
        Option("api_key", "The API key of the application to which the test clients belong."),
        Option("team", "The team of the test clients and their channels.", ""),
        Option(
            "request_id_header",
            "With `origin`: `required` fails a call whose preflight does not allow `x-client-request-id`.",
            "optional",
            choices=("optional", "required"),
        ),
    ),
    user_claim="user_id",
    only_creator_adds=True,
    # https://getstream.io/chat/docs/node/fair-usage-limits/
    billed=(
        "users that open a websocket in a calendar month (MAU), the most connections at one time, "
        "and API calls and stored messages above the plan's limits "
        "(Stream's smallest plan: 2 million calls a month, 5 million messages)"
    ),
    message_id_chars_max=255,
    initial_channel=InitialChannel(
        "messaging:canary",  # every app has this type from the start
        "The test clients' own channel, as `type:id`. "
        "The type must exist in the app; canary creates the channel.",
    ),
    headers=("authorization", "stream-auth-type", "x-stream-client"),
    browser_keys=("origin", "compression"),
    functions=SUPPORT,
    actions=ACTIONS,
    notices=NOTICES,
    gaps=GAPS,
    login_gap="your application logs users in, and the chat only checks their tokens",
    removes_heartbeats=True,
    hosted_domains=("stream-io-api.com",),
    hosted_period_s=8.0,
    initial_channels=24,
    users_gap="",
    initial_users=24,
)


@asynccontextmanager
async def open_driver(
    shard: Shard, fleet: str, period_s: float, network: Network | None = None
) -> AsyncIterator[StreamDriver]:
    # The driver reads trio's clock, so it is created only when the block is entered.
    async with aclosing(StreamDriver(shard, fleet, period_s, network or Sockets(shard=shard))) as driver:
        yield driver
