"""What a chat protocol can prove, as data. Each driver defines one `Capabilities`.

Configuration, plan, verdicts and reference documentation follow from it. A canary must not claim what the
protocol cannot prove. So a chat without a replay gets verdicts that leave the replay open, and the plan stays
within the load that the chat promises to serve.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import Any

from canary.events import Canary, Oracle, Topology

DEFAULT_DRIVER = "stream"
"""The driver of a shard that names none."""


class Acceptance(Enum):
    """What a chat guarantees when it confirms a message: the message is stored, or only received."""

    STORED = "stored"
    """The message is in the store and can be read from now on."""
    TAKEN = "taken"
    """The server has received the message, and promises nothing more."""


class Repeat(Enum):
    """How a chat treats a second message with the same id.

    A canary never sends one, but a network may repeat a request.
    """

    REFUSED = "refused"
    """It answers with an error: the message exists."""
    ABSORBED = "absorbed"
    """It answers as it did to the first, and there is still one message."""
    REPEATED = "repeated"
    """It delivers a second message."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The highest rates that a chat allows. Canary rejects a configuration that would exceed them.

    Above these rates a chat may drop messages by design, which would be no failure.
    """

    live_per_client_per_s: float
    """Live messages that one client can receive in a second."""
    calls_per_user_per_min: float
    """Calls that one user may make in a minute."""
    source: str
    """Where these numbers come from, for the reference documentation."""
    sends_per_application_per_min: float = inf
    """Messages that all users of one application may send in a minute, real users too.

    A provider may raise it, so canary only warns.
    """
    calls_per_month: float = inf
    """The calls that the provider's smallest plan includes."""
    channels_per_call: int = 1
    """To how many channels a session can subscribe with one call."""


@dataclass(frozen=True, slots=True)
class Support:
    """What it takes to probe one function of a chat."""

    needs: str = ""
    """What the operator must switch on or prepare, as a clause for people.

    Empty if it works on a server as installed.
    """
    period_min_s: float = 0.0
    """The shortest period that keeps within the limits of a server as installed."""
    needs_listener: bool = False
    """Whether the chat reports the result to the agent's listener, `[probes] listen`."""
    is_described: bool = False
    """Whether the shard's configuration describes the function.

    It is then probed without being listed in `functions`.
    """
    needs_key: str = ""
    """The name of one of the driver's `options` or `secrets` that the shard must give.

    Without it the driver raises FunctionOff.
    """
    caveat: str = ""
    """What a probe that succeeds has not tested on this chat, as a clause for people."""
    keeps_quiet: bool = False
    """Whether idle users send only what the chat's own client does: `canary.drivers.probes.IdleSession`."""
    quiet_advice: str = ""
    """If that client may send more: what to configure. An idle timeout is then only a warning,
    unless the shard has `quiet = true`."""
    is_default: bool = False
    """For `login`: whether repeating it harms neither the chat nor the canaries' sessions. It is then probed
    unless the shard has `test_login = false`."""


@dataclass(frozen=True, slots=True)
class Option:
    """A configuration key that exists for one chat driver only, such as `api_key`.

    The key belongs in the table `[shards.NAME]` of `regions.toml`. The driver finds its value in
    `Shard.options[name]`.
    """

    name: str
    means: str
    """One sentence for the reference documentation."""
    default: str | None = None
    """The value if the key is missing. None makes the key mandatory, and `canary init` asks for it."""
    initial: str = ""
    """The value that `canary init` writes unless the operator gives one.

    Empty: it writes the key as a comment.
    """
    is_host: bool = False
    """Whether `canary init` suggests the host of the chat's URL when it asks for the value."""
    choices: tuple[str, ...] = ()
    """The valid values. Empty: any text."""
    from_url: Callable[[str], str] | None = field(default=None, compare=False)
    """Returns the value that `canary init` suggests for the URL of a chat, or an empty text."""


@dataclass(frozen=True, slots=True)
class InitialChannel:
    """The `channel` that `canary init` writes, if the operator must prepare something for it."""

    name: str
    """`type:id`."""
    means: str
    """The comment above the key. It states what the operator must prepare."""


@dataclass(frozen=True, slots=True)
class DraftKey:
    """A key that `canary init` writes for a shard."""

    name: str
    """`KEY`, or `TABLE.KEY` for a table below the shard."""
    value: Any
    means: str
    """The comment above the key."""
    is_used: bool = True
    """False: the key is written as a comment."""
    is_guess: bool = False
    """True if the operator was not asked for it, so that a trial may replace it."""


Ask = Callable[[str, str, tuple[str, ...]], str]
"""Gets a question, its usual answer and the valid answers (empty: any), and returns the operator's answer."""


@dataclass(frozen=True, slots=True)
class Draft:
    """A description of a chat, for `canary init` to write."""

    keys: Sequence[DraftKey]
    needs_secret: bool
    ask: Ask | None = field(default=None, compare=False)
    """Asks for what a trial cannot find."""
    nodes: frozenset[str] = frozenset()
    """Those that a trial has met behind one address."""
    gaps: Sequence[str] = ()
    """What a trial has found missing, and no key can add. Each is a clause with its remedy."""


@dataclass(frozen=True, slots=True)
class Guide:
    """How `canary init` and `canary check` help with a driver that needs a description of the chat.

    Such a driver logs what it sends and receives to the logger `canary.frames`, without secrets.
    """

    recognise: Callable[[str, Any], Awaitable[Mapping[str, str]]]
    """Gets a URL and a `Network`, and returns the keys that follow from the server's greeting.

    Empty if it knows none.
    """
    describe: Callable[[Mapping[str, str], Ask], Draft]
    """Gets the keys that are known, and asks for the others."""
    if_repeated: str = ""
    """The advice if every heartbeat arrived more than once."""
    if_not_echoed: str = ""
    """The advice if heartbeats reached all receivers except their senders."""
    complete: Callable[[Draft, Any, Any, Callable[[str], None]], Awaitable[Draft]] | None = None
    """Tries the chat, and returns the draft with what the operator cannot know. Raises DriverError.

    It gets the draft, a function that returns the `Shard` and the canaries of a draft, a `Network`, and a
    function that prints a finding.
    """
    try_further: Callable[[Any, Any, Any, float], Awaitable[Sequence[DraftKey]]] | None = None
    """Tries the keys with which a healthy description would test more. One that fails is not `is_used`.

    It gets the `Shard`, a canary, a `Network` and the period in seconds. Raises DriverError."""


@dataclass(frozen=True, slots=True)
class Capabilities:
    """Describes a driver: configuration keys, rate limits, and whether it can search for sent messages."""

    name: str
    """The value of `driver` in the configuration. It must equal the name of the driver's entry point."""
    title: str
    """The name of the protocol, for people."""
    oracles: tuple[Oracle, ...]
    """The lookups that the driver supports: `Driver.stored`, `Driver.replayed`, or both."""
    acceptance: Acceptance
    """What an acknowledgement promises."""
    repeat: Repeat
    """What happens to a second message of the same id."""
    identity: str
    """Where the name of a node comes from, for people."""
    limits: Limits
    secret: str
    """What the shard's secret is, and what it is used for, for people."""
    options: tuple[Option, ...] = ()
    """The configuration keys that only this driver uses."""
    schemes: tuple[str, ...] = ("https", "http")
    """How an address of the chat may start, the recommended one first.

    `https` and `http` also stand for websockets. An address with another scheme selects this driver on the
    command line, unless `--driver` is given.
    """
    billed: str = ""
    """What providers of this chat charge for, for people. Empty if no provider is known."""
    user_claim: str = ""
    """The claim of a user's JSON Web Token that names the user. Empty if the chat does not use such tokens,
    so that a shard cannot have a `token_command`, unless `opaque_tokens` is set.
    """
    opaque_tokens: bool = False
    """Whether users have access tokens that only the chat can read, so that a `token_command` may issue
    them.
    """
    only_creator_adds: bool = False
    """Whether only the user who created a channel can add members, if the shard has a `token_command`.
    `Driver.prepare` then gets this user first, also if it is a canary of another agent.
    """
    headers: tuple[str, ...] = ()
    """The HTTP headers that the driver sets itself, in lower case.

    The configuration of a shard cannot set them.
    """
    message_id_chars_max: int | None = None
    """The maximum length of a message's id.

    The id contains the names of region and node. None if the protocol has no limit.
    """
    ports: Mapping[str, int] = field(default_factory=dict, hash=False)
    """Scheme -> the port of an address that names none, for the `schemes` other than `https` and `http`."""
    tls_schemes: tuple[str, ...] = ()
    """The `schemes` other than `https` whose connections always have TLS.

    With any other, the agent warns of eavesdroppers.
    """
    initial_channel: InitialChannel | None = None
    """None if the default channel needs no preparation."""
    initial_period_s: int = 1
    """The shortest period that `canary init` writes.

    Set it if servers as installed allow less than `limits`.
    """
    needs_secret: bool = True
    """Whether a shard must name a secret or a `token_command`."""
    has_outsiders: bool = True
    """Whether a canary can connect without being a member of the channels, so that leaks can be noticed."""
    has_acknowledgement: bool = True
    """Whether the chat answers a message.

    If not, `Driver.send` takes the delivery to the sender as the answer.
    """
    compares_text: bool = True
    """Whether `Receipt.intact` covers the text. False for a chat that changes texts by design."""
    not_judged: tuple[str, ...] = ()
    """What canary cannot judge on this shard and why, each as a clause for people."""
    of_shard: Callable[[Any], Capabilities] | None = None
    """For a driver whose capabilities depend on the shard. It gets the shard's `canary.config.table.Table`,
    reads its own keys and tables from it, and returns the capabilities of this shard, which become
    `Shard.driver`.
    """
    description: Any = field(default=None, hash=False)
    """What `of_shard` has read, for the driver."""
    guide: Guide | None = None
    """None if `options` are all that a shard needs."""
    functions: Mapping[str, Support] = field(default_factory=dict, hash=False)
    """The functions that the driver can probe, by their names in `canary.functions`.

    It then implements `ProbeDriver`.
    """
    gaps: Mapping[str, str] = field(default_factory=dict, hash=False)
    """Why it cannot probe another function, as a clause for people.

    A function in neither table is not implemented.
    """
    secrets: Mapping[str, str] = field(default_factory=dict, hash=False)
    """NAME -> one sentence for the reference, for each further secret that a shard may give as `NAME_env` or
    `NAME_file`. Its value must fit into an HTTP header.
    """
    removes_heartbeats: bool = False
    """Whether the driver implements `HeartbeatRemoval`."""
    deletes_probes: bool = True
    """Whether the clean-up deletes each message of a probe.

    False if the chat cannot, or if its own retention removes them.
    """
    initial_channels: int = 2
    """The `channels` that `canary init` writes: 24, or as many as a server as installed lets the canaries
    create and join at once.
    """
    users_gap: str = "the driver does not implement it"
    """Why a shard cannot have `users`, as a clause for people.

    Empty if it can: the driver then implements `FurtherUsers`.
    """
    initial_users: int = 0
    """The `users` that `canary init` writes: 24, or 0 for none if a server as installed limits new accounts
    or logins.
    """
    application_option: str = ""
    """The one of `options` that names the application.

    Shards with the same value share `Limits.sends_per_application_per_min`.
    """
    actions: frozenset[type] = frozenset()
    """The subclasses of `canary.drivers.probes.Action` that `ProbeDriver.perform` implements. If there are
    any, `canary driver-check` compares them and `notices` with what `functions` need.
    """
    notices: frozenset[Enum] = frozenset()
    """The members of `canary.drivers.probes.Notice` that the driver can report."""
    topology: Topology = field(default_factory=Topology)
    """Set by `of_shard` if the shard depends on separate chat services. Alerts then give other advice."""
    hosted_domains: tuple[str, ...] = ()
    """The domains of the provider to which `billed` and `Limits.calls_per_month` apply, with their
    subdomains. Empty: every address.
    """
    clean_up: str = ""
    """How the operator gets old heartbeats deleted if `removes_heartbeats` is false, as a clause for
    people.
    """
    default_period_s: float = 1.0
    """The period of a shard if the configuration gives none."""
    default_canaries: int = 3
    """The canaries behind a `url`, unless the shard gives `canaries`."""
    renew_s: float | None = None
    """The interval between two renewals of a session, in place of `[heartbeat] renew`."""
    opens_pages: bool = False
    """Whether the addresses are web pages, which another program opens exactly as they are written.

    Such a driver has no frames, and does not connect through `Network`. Its `Guide` needs no answers."""

    @property
    def logs_frames(self) -> bool:
        """Whether the configuration describes the chat's frames, which `canary check --frames` prints."""
        return self.guide is not None and not self.opens_pages

    account_names: Callable[[Any, Sequence[Canary]], Iterable[str]] | None = None
    """Gets the `Shard` and one agent's canaries, and returns the accounts to which they log in, without
    connecting. None: each account has the name of its canary."""
    node_from: str = ""
    """The shard's `node_from` unless it gives one. `of_shard` sets it from the driver's own keys."""
    build_from: str = ""
    """The same for `build_from`."""
    usual_node_header: str = ""
    """The header that is read without `node_from`. Unlike that key, it does not suggest several nodes."""
    usual_build_header: str = ""
    """The header that is read without `build_from`."""
    browser_keys: tuple[str, ...] = ()
    """Those of the shard's keys `origin`, `compression` and `quiet` that the driver follows."""
    accounts_max: int = 0
    """The number of accounts that all test clients of a shard share. 0: each has its own."""
    has_one_account: bool = False
    """True if all canaries of the shard log in as the same user. `of_shard` sets it."""

    senders_remove: bool = False
    """Whether only its sender can delete a heartbeat. Each agent that sends then calls `HeartbeatRemoval`."""
    setup: str = ""
    """What the operator must prepare in the chat, in sentences."""
    caution: str = ""
    """What the operator must know before the first heartbeat is sent, in sentences."""
    login_gap: str = "the driver does not test it by default"
    """Why logging in is not tested unless `functions` lists it, as a clause for people. Empty if each new
    session logs in, or if the function `login` `is_default`."""
    may_lock_accounts: bool = True
    """False if the secret is a token, or if the chat forgets a wrong password within an hour. Otherwise the
    logins of an account stop after a few refusals, until the operator acts."""
    to_remove_earlier: str = ""
    """If the heartbeats of earlier runs are not deleted: how the operator changes that, as a clause."""
    shares_accounts: bool = False
    """Whether further canaries can have sessions with the present accounts, although `users_gap` is set.
    The driver then implements `FurtherUsers`."""
    initial_functions: tuple[str, ...] | None = None
    """The only functions that `canary init` tries, if the others burden the chat. None: all."""
    hosted_period_s: float = 0.0
    """The shortest default period at `hosted_domains`. With it a shard fits the provider's smallest plan."""
    sends_copies: bool = False
    """Whether a heartbeat is sent as one message for each receiver. A server that is killed may then have
    read only some of them."""

    def gap(self, function: str) -> str:
        """Return why it cannot probe a function that is not in `functions`, as a clause for people."""
        return self.gaps.get(function, "the driver does not implement it")
