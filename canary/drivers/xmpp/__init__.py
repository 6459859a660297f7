"""Driver for XMPP: one stream for each canary over a websocket.

By default canaries talk one to one: a heartbeat is sent as one message to the account of each member, the
sender included. With the option `rooms` they meet in group chats (XEP-0045).

One to one, a sender writes only to the canaries of its own agent. Otherwise the server would store messages
for an agent that does not run. The canaries of an agent without a sender log in to the accounts of the region
that sends, like a second device of the same person, and the server delivers each message to both (RFC 6121,
section 8.5.2.1.1). If several regions send, all use the accounts of the shard's own region in this way.

`stored` reads the asker's own archive, or the room's (XEP-0313). A message that is only in its sender's
archive is lost for its receiver. A client that was disconnected reads the same archive, so there is no
separate replay.

An acknowledgement (XEP-0198) means that the server has received a message. No XMPP server promises what
happens to it after that. A session whose connection broke is resumed if the server still has it. The server
then delivers the messages that it held back: they are late, not lost.
"""

from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import replace

from canary.capabilities import Acceptance, Capabilities, Limits, Option, Repeat
from canary.config import Shard
from canary.config.table import Table
from canary.drivers.network import Network, Sockets
from canary.drivers.xmpp.driver import XmppDriver, account_names
from canary.drivers.xmpp.extensions import is_on_other_server
from canary.drivers.xmpp.probe_session import MATCHERS
from canary.drivers.xmpp.probes import GAPS, HANDLERS, SUPPORT
from canary.drivers.xmpp.small_archive import ALWAYS, AUTO
from canary.drivers.xmpp.tcp import PORTS, SCHEMES
from canary.events import Oracle, Topology


def _of_shard(table: Table) -> Capabilities:
    domain, rooms = table.values.get("domain"), table.values.get("rooms")
    if not rooms:
        users_gap = "without `rooms`, each heartbeat would go to every account"
        return replace(CAPABILITIES, users_gap=users_gap, sends_copies=True)
    if isinstance(domain, str) and isinstance(rooms, str) and is_on_other_server(rooms, domain):
        return replace(CAPABILITIES, topology=Topology(rooms_server=rooms))
    return CAPABILITIES


CAPABILITIES: Capabilities = Capabilities(
    name="xmpp",
    title="XMPP over TCP or websockets (RFC 6120, RFC 7395), with stream management and an archive",
    schemes=("https", "http", *SCHEMES),
    ports=PORTS,
    tls_schemes=("xmpps",),
    topology=Topology(shared_parts="on XMPP: the database, and any links between the nodes"),
    oracles=(Oracle.STORED,),
    acceptance=Acceptance.TAKEN,
    repeat=Repeat.REPEATED,
    identity="`node_from`, else the name under `nodes`; the version comes from the server (XEP-0092)",
    limits=Limits(
        20,
        300,
        "a small server handles this load easily; many limit clients to less until configured: "
        "docs/howto/xmpp.md",
    ),
    secret="The password of the test clients' accounts.",
    options=(
        Option("domain", "The domain of the test clients' accounts.", is_host=True),
        Option(
            "rooms", "The domain of the server's group chats. Without it test clients talk one to one.", ""
        ),
        Option(
            "archive",
            "`auto` keeps canary's messages out of an archive of ejabberd that shows no SQL database, "
            "because they would fill it. Write `always` if it has one.",
            AUTO,
            choices=(AUTO, ALWAYS),
        ),
    ),
    initial_period_s=5,  # ejabberd and prosody limit the bytes of a client: docs/howto/xmpp.md
    of_shard=_of_shard,
    account_names=account_names,
    users_gap="",
    browser_keys=("origin", "compression", "quiet"),
    functions=SUPPORT,
    actions=frozenset(HANDLERS),
    notices=frozenset(MATCHERS),
    gaps=GAPS,
    login_gap="",  # each new connection logs in
    may_lock_accounts=False,  # ejabberd bans the address, for an hour
    deletes_probes=False,  # a retraction would only be one more message in the archive
    clean_up=(
        "on ejabberd, run the clean-up of docs/howto/xmpp.md daily; "
        "Prosody deletes them after a week by default"
    ),
)


def open_driver(
    shard: Shard, fleet: str, period_s: float, network: Network | None = None
) -> AbstractAsyncContextManager[XmppDriver]:
    return aclosing(XmppDriver(shard, fleet, period_s, network or Sockets(shard=shard)))
