"""Driver for a chat that the configuration describes: `driver = "custom"`.

    reading/         tables of `regions.toml` -> `description.py`
    framings/        what each realtime library adds around the application's messages
    transcript.py    keeps what the chat answers during a trial
    accounts.py      the login, and other HTTP steps
    logouts.py       ends the logins that are no longer used
    attaching.py     opens a `session.py`, which has one or more `connections.py`
    event_stream.py  a connection with Server-Sent Events
    web/             what a browser does below the messages: CORS, polling, resumed streams
    clients.py       keeps the sessions
    steps/           sends over them, and reads answers and deliveries
    history.py       lookups
    probes.py        the functions besides new messages
    login_probe.py   repeats the login, where that is harmless
    assistant.py     asks the assistant, and removes the conversations
    replies.py       reads its replies
    removal.py       deletes old heartbeats
    access.py        tries the rooms at the start
    room_ids.py      finds a room by its name
    members.py       reads the people whom heartbeats may notify
    limits.py        the rate limits
    recipe.py        a description that ships with canary, as a driver of its own
    guide/           the questions and the trial of `canary init`

A heartbeat is only text here: `canary.drivers.tags`. So the description need not state where a received
message has its text.
"""

from collections.abc import AsyncIterator
from contextlib import (
    asynccontextmanager,
)
from dataclasses import replace

import trio

from canary.capabilities import Acceptance, Capabilities, Repeat
from canary.config import Shard
from canary.config.table import Table
from canary.drivers.custom.account_names import account_names, accounts_max, has_one_account
from canary.drivers.custom.description import Description
from canary.drivers.custom.driver import CustomDriver, SearchingDriver
from canary.drivers.custom.guide import GUIDE
from canary.drivers.custom.limits import UNKNOWN_LIMITS
from canary.drivers.custom.login_probe import login_gap
from canary.drivers.custom.probes import ACTIONS, NOTICES, functions_of, gaps_of
from canary.drivers.custom.reading import read_description
from canary.drivers.network import Network, Sockets
from canary.events import Oracle, Topology


def described(table: Table, driver: Capabilities) -> Capabilities:
    """Return `driver` with what follows from the description in a shard's table."""
    description, uses_secret = read_description(table)
    is_one_account = has_one_account(description, uses_secret, table.has("token_command"))
    has_store = description.history is not None
    # An outsider is a user that does not subscribe. That shows a leak only if subscribing is what admits a
    # user.
    has_outsiders = (
        description.names_each_user
        and (description.subscribes_by_room or description.framing.needs_subscription)
        and not description.of_recipient
        and not description.connect.is_for_one_room
    )
    has_outsiders = table.flag("outsiders", has_outsiders)
    if has_outsiders and description.accounts:
        table.problem(
            "outsiders", "any of the listed `accounts` may be a member of the rooms; remove this key"
        )
    limits = [
        (not has_store, "it has no `history`, so a message that does not arrive may be stored or lost"),
        (has_store, "it has no replay of missed messages"),
        (
            description.ack == "echo",
            "it does not acknowledge messages, so one that reaches no client may be refused or lost",
        ),
        (not has_outsiders, "no test client stays outside the rooms, so leaked messages are not noticed"),
        (not description.verbatim, "only the end of each text is compared"),
        (bool(description.receive_id), "its deliveries have only an id, so no text is compared"),
        (
            bool(description.of_recipient or description.receive_id),
            "test clients of other agents do not get this agent's messages",
        ),
    ]
    taken_node, taken_build = (description.connect.take.get(name, "") for name in ("node", "build"))
    return replace(
        driver,
        limits=description.limits,
        setup=table.text("setup", ""),
        caution=table.text("caution", "", "the text of a warning"),
        title=f"a described chat ({description.framing.name})",
        oracles=(Oracle.STORED,) if has_store else (),
        acceptance=Acceptance.STORED if has_store and description.stores else Acceptance.TAKEN,
        needs_secret=uses_secret,
        has_outsiders=has_outsiders,
        has_acknowledgement=description.ack != "echo",
        compares_text=description.verbatim and not description.receive_id,
        not_judged=tuple(text for applies, text in limits if applies),
        description=description,
        has_one_account=is_one_account,
        accounts_max=accounts_max(description, is_one_account),
        functions=functions_of(description),
        gaps=gaps_of(description),
        login_gap=login_gap(description),
        deletes_probes="delete" in description.events,
        removes_heartbeats=description.deletes_by_id,
        to_remove_earlier="" if description.old_messages else "describe `old_messages`",
        users_gap=_users_gap(description),
        shares_accounts=_shares_accounts(description),
        node_from=taken_node if taken_node.startswith("header:") else "",
        build_from=taken_build if taken_build.startswith("header:") else "",
    )


def _shares_accounts(description: Description) -> bool:
    is_one_account = not description.accounts and not description.names_each_user
    return is_one_account and not description.of_recipient and description.connect.overlap is not False


def _users_gap(description: Description) -> str:
    if description.accounts:
        return "they have only those in `accounts`"
    if not description.names_each_user:
        return "`user` has no `{canary}`, so all have the same one"
    if description.of_recipient:
        return "its messages go to a person, so each heartbeat would go to every account"
    if description.connect.overlap is False:
        return "it allows a user one connection, so a failing one cannot be tried through a second node"
    return ""


CAPABILITIES: Capabilities = Capabilities(
    name="custom",
    title="any chat over websockets or Server-Sent Events that `regions.toml` describes",
    oracles=(Oracle.STORED,),
    acceptance=Acceptance.TAKEN,
    repeat=Repeat.REPEATED,
    identity="`node_from`, or what a step takes as `node`, else the name under `nodes`",
    limits=UNKNOWN_LIMITS,
    secret="the value of `{secret}` in the description, such as the password of the test clients' accounts",
    opaque_tokens=True,
    of_shard=lambda table: described(table, CAPABILITIES),
    account_names=account_names,
    guide=GUIDE,
    topology=Topology(is_described=True),
    users_gap="",
    gaps=gaps_of(None),
    clean_up="describe `events.delete` with `{target}`",
    senders_remove=True,
    actions=ACTIONS,
    notices=NOTICES,
)


@asynccontextmanager
async def open_driver(
    shard: Shard, fleet: str, period_s: float, network: Network | None = None
) -> AsyncIterator[CustomDriver]:
    description = shard.driver.description
    # The heartbeats of other agents cannot arrive in these two cases, so a search must not find them.
    can_search = description.history is not None and not (description.of_recipient or description.receive_id)
    kind = SearchingDriver if can_search else CustomDriver
    driver = kind(shard, fleet, period_s, network or Sockets(shard=shard))
    try:
        yield driver
    finally:
        with trio.CancelScope(shield=True):
            await driver.aclose()
