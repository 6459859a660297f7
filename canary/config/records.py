"""The records that the configuration file is parsed into.

The reference of the configuration (`make reference`) takes its descriptions from the docstrings below the
fields.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple, NoReturn
from urllib.parse import urlsplit

from canary.capabilities import Capabilities
from canary.config.proxies import split_proxies
from canary.functions import LOGIN, Function

WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
"""The weekdays as `RecurringMaintenance` has them, in the order of `datetime.date.weekday`."""

RENEW_PERIODS_MIN = 10
"""The fewest periods between two renewals of a session. A shorter session carries too few heartbeats."""


class Secret:
    """A secret text, such as a password.

    It is shown as asterisks wherever it is printed; `reveal()` returns the value. A secret from a file
    changes when the file changes, so call `reveal()` each time the value is needed. It is no dataclass and
    cannot be pickled, so that no library that encodes records writes it somewhere.
    """

    __slots__ = ("__read", "__value")

    def __init__(self, _value: str, read: Callable[[], str] | None = None) -> None:
        """Create a secret with the initial value `_value`.

        If the value can change, `read` is a function that returns the current one. `reveal()` calls it each
        time, and keeps the last value if it raises OSError or ValueError.
        """
        self.__value = _value
        self.__read = read

    def reveal(self) -> str:
        """Return the secret as plain text. Do not log or print it.

        If the secret comes from a file, the file is read again. The last valid value is returned while the
        file is missing, empty or invalid, for example because it is being replaced.
        """
        if self.__read is not None:
            with suppress(OSError, ValueError):
                self.__value = self.__read() or self.__value
        return self.__value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and self.__value == other.__value

    def __hash__(self) -> int:
        return hash(Secret)  # the value can change

    def __copy__(self) -> Secret:
        return self

    def __deepcopy__(self, memo: object) -> Secret:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError("a Secret cannot be pickled")

    def __repr__(self) -> str:
        return "Secret(********)"

    def __str__(self) -> str:
        return "********"


@dataclass(frozen=True, slots=True)
class ShardTiming:
    """A shard's own `period` and `deadline`. 0: that of `[heartbeat]` applies."""

    shard: str
    period_s: float = 0.0
    deadline_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Heartbeats:
    """How often heartbeats are sent, and how long they may take."""

    # Shards can differ in `period_s`, `deadline_s` and `renew_s`. Read these three from the result of `of`.

    period_s: float = 1.0
    """The interval between two heartbeats of a sender. A failed heartbeat is never sent again.
    Recipes and hosted Stream have longer defaults."""
    deadline_s: float = 5.0
    """A heartbeat that arrives later than this is `late`; one that never arrives is missing. Counted from its
    intended send time.
    """
    pause_allowance_s: float = 3.0
    """A pause of the whole shard that is shorter than this never pages. Canary expects even a healthy shard
    to have one such pause a month."""
    audit_window_s: float = 10.0
    """How long after its deadline canary keeps searching for a missing heartbeat: in the history, and among
    the missed messages that a reconnecting client gets."""
    audit_each: int = 5
    """Canary checks for one in this many delivered heartbeats that the chat has stored it too. With one
    heartbeat a second, the default makes 12 reads a minute, well below the rate limit of a user."""
    renew_s: float = 180.0
    """Each test client replaces its session at this interval, since some faults affect only new or only old
    connections. It may take this long to notice that no client can connect."""
    extra_traffic: bool = True
    """Whether a shard that may be failing gets extra heartbeats, probes, renewals and lookups, within a
    budget. Without them, small losses, failing functions and refused connections take several times as long
    to page and to resolve.
    """
    long_session_s: float = 7200.0
    """One test client of each shard and region keeps its connection for this long, as a browser's tab does.
    That finds faults of old connections, such as a token that expires after an hour. To switch it off, set a
    value no higher than `renew`."""
    shard_timings: tuple[ShardTiming, ...] = ()
    leave_after_s: float = 0.0
    """Behind a load balancer, canary leaves a healthy node that none of its new connections has reached for
    this long, whichever nodes they reach. Without this key, canary leaves once chance is ruled out; `canary
    config` states that time and its exceptions. With `address_per_node` or `kubernetes_service`, canary
    leaves a healthy node this long after it has left the list: by default after `renew`, and at most 3
    minutes."""

    def of(self, shard: str) -> Heartbeats:
        """Return the settings that apply to one shard."""
        own = next((timing for timing in self.shard_timings if timing.shard == shard), None)
        if own is None:
            return self
        return replace(
            self,
            period_s=own.period_s or self.period_s,
            deadline_s=own.deadline_s or self.deadline_s,
            renew_s=max(self.renew_s, RENEW_PERIODS_MIN * own.period_s),
        )

    def slowest(self, shards: Iterable[str]) -> Heartbeats:
        """Return the settings with the longest period, deadline and `renew` among these shards."""
        if not self.shard_timings:
            return self
        timings = [self.of(shard) for shard in set(shards)] or [self]
        return replace(
            self,
            period_s=max(timing.period_s for timing in timings),
            deadline_s=max(timing.deadline_s for timing in timings),
            renew_s=max(timing.renew_s for timing in timings),
        )


@dataclass(frozen=True, slots=True)
class Detection:
    """Which losses and latencies are normal, and how rare false alarms must be."""

    tolerated_loss: float = 0.001
    """The share of heartbeats that may be lost without an alarm. If a healthy shard is seen to lose more, the
    detector tolerates three times the observed share instead. It excuses no message that is slow, duplicated,
    or gone from the history.
    """
    tolerated_latency_s: float = 0.5
    """A latency below this never raises an alarm, even if it is much higher than usual."""
    page_budget_s: float = 30 * 86400.0
    """The mean time between false pages of the whole fleet is at least this long."""
    suspect_budget_s: float = 3600.0
    """The mean time between false SUSPECT states is at least this long. SUSPECT does not page."""
    resolve_hold_s: float = 120.0
    """An incident resolves when its routes have had no failure for this long, and enough heartbeats without
    one.
    """
    session_down_s: float = 10.0
    """A test client without a session for longer than this counts as `detached`. The default is longer than a
    node's restart in a rolling deploy. Half of it applies while all of several `nodes` are down. Reads may
    fail for as long, and a node that drains may refuse new sessions for three times as long. A shard can set
    its own."""
    slow_pages: bool = True
    """Whether slow messages page. With `false`, an incident in which messages are slower than usual, but
    arrive by the deadline, only makes a ticket. It pages as soon as messages are also late or missing, or
    anything else fails in it."""


@dataclass(frozen=True, slots=True)
class Entry:
    """An address at which clients reach the chat service: that of one server, or of a load balancer."""

    name: str
    url: str
    """The address that clients use."""
    seen_from: Mapping[str, str]
    """The address to use from this region."""
    node: str = ""
    """The name of the node at this address. Empty for a load balancer."""


class NodeFrom(NamedTuple):
    """The place at which the answers of a chat name their node, or its build."""

    kind: str
    """`header`, `cookie` or `field`."""
    key: str
    """The name of the header or cookie, or the dotted path of the field."""

    def __str__(self) -> str:
        return f"{self.kind}:{self.key}"


@dataclass(frozen=True, slots=True)
class Shard:
    """One deployment of your chat, such as production."""

    name: str
    region: str
    """The region in which the shard runs. Its test clients always send heartbeats, and only they test the
    `functions`."""
    driver: Capabilities
    """The chat protocol, or a chat with a recipe."""
    options: Mapping[str, str]
    """Keys that only this driver has."""
    secret: Secret
    """The credential with which test clients authenticate; its meaning depends on the driver."""
    channel: str
    """The test clients' own channel, as `type:id`. Their further channels have the suffixes `-2`, `-3` and so
    on."""
    entries: tuple[Entry, ...]
    """The nodes of the shard, by name, with their addresses: at most 500."""
    token_command: tuple[str, ...] = ()
    """In place of the secret, except with `xmpp`: a program with its arguments that prints a token for the
    user whose id replaces `{user}`. It is started without a shell.
    """
    proxy: Secret | None = None
    """The forward proxy to this shard: its URL, or `env` for the one that HTTPS_PROXY, HTTP_PROXY, ALL_PROXY
    and NO_PROXY select. Without this key the shard is reached directly, whatever these variables contain.
    With several URLs, each new session of a test client takes the next one."""
    headers: Mapping[str, Secret] = field(default_factory=dict)
    """An HTTP header for every HTTP request and websocket handshake. If the value is a secret, name the
    variable or file that contains it: `X-Token_env = "TOKEN"` or `X-Token_file = "token"`.
    """
    ca_file: str = ""
    """A file with certificate authorities, in PEM format, that are trusted for this shard in addition to
    those of the system. It is read again when it changes.
    """
    certificate_file: str = ""
    """The client certificate for this shard, in PEM format, with its chain.

    It is read again when it changes.
    """
    key_file: str = ""
    """The private key of the client certificate, in PEM format and not encrypted."""
    functions: tuple[Function, ...] = ()
    """The functions to probe besides text messages and the default `login`."""
    secrets: Mapping[str, Secret] = field(default_factory=dict)
    """Further secrets that only this driver has."""
    channel_count: int = 2
    """The number of channels over which the same heartbeats are spread, since a fault may affect only some.
    All agents of the shard must have the same number.
    """
    keep_heartbeats_s: float | None = None
    """The age at which canary deletes its heartbeats from the chat, or `false` for never. It deletes nothing
    else. The agent in the shard's `region` does that, also for `canary check` and `canary gate`. With the
    driver `custom`, each agent deletes its own."""
    users: int = 0
    """The number of accounts that an agent tests in turn, to find a fault that hits only some users. It
    includes the test clients' own accounts, and adds no heartbeats."""
    address_per_node: bool | str = False
    """Whether the host name in `url` resolves to one address for each node, as a headless Service in
    Kubernetes or a service in Consul does. The test clients then spread over these addresses, and follow them
    when nodes come and go. If TLS and the header `Host` need the chat's public name, put that into `url`, and
    write the name that lists the nodes here. The port is that of `url`. The agent's machine must resolve the
    name, also with a `proxy`."""
    min_nodes: int = 0
    """The least number of nodes behind the load balancer at `url`. If the test clients reach fewer,
    `canary check` is inconclusive and an agent opens a ticket. Unless it is 1, the shard is healthy only
    while messages cross between two nodes."""
    unnamed_nodes: bool = False
    """With `true`, the shard can be healthy although delivery between the nodes behind `url` is not shown. It
    has no effect if the nodes are listed, or sessions report their names."""
    send_from: tuple[str, ...] = ()
    """The regions whose test clients send heartbeats. The list must include the shard's `region`. `"all"`
    means all regions that watch the shard. All agents of the shard must have the same value."""
    node_from: NodeFrom | None = None
    """Where the answers of the chat or of its load balancer name the node, such as `header:X-Node`."""
    build_from: NodeFrom | None = None
    """Where the answers of the chat name the build that their node runs, such as `header:X-Build`."""
    sticky_cookies: tuple[str, ...] = ()
    """The cookies by which a load balancer chooses the node. Each session begins without them, so that it
    can reach another node. A cookie in `node_from` need not be listed."""
    source_addresses: tuple[str, ...] = ()
    """Addresses of the agent's machine. Each new session of a test client connects from the next one."""
    origin: str = ""
    """The address of the users' web page. Websockets send it as `Origin`, and the HTTP calls of users follow
    the rules of CORS. For `stream`, `matrix`, `centrifugo` and `xmpp`."""
    compression: bool | None = None
    """Whether websockets offer `permessage-deflate` as browsers do. For `stream`, `centrifugo` and `xmpp`."""
    quiet: bool | None = None
    """For `xmpp`: with `true`, the test `idle_session` fails if a server or proxy closes connections that
    send nothing."""
    canaries_max: int = 0
    """With `url` and without `canaries`: the number up to which each further node gets a canary."""
    connect_every_s: float = 0.0
    """The interval at which each region opens a short session, to test whether clients can connect and to
    find nodes. Without this key it follows from the shard's other calls, and is at least 4 s."""
    ip_version: int = 0
    """With `address_per_node`: the IP version to use for nodes that have both."""
    kubernetes_service: str = ""
    """The Kubernetes Service whose ready pods are the nodes, by default in the agent's namespace.
    It implies `address_per_node`, but asks the Kubernetes API in place of DNS, and calls
    each node by the name of its pod. The agent must run in a pod that may list and watch EndpointSlices
    there. `url` has the name for TLS and the header `Host`, and the pods' port if the Service has several."""
    way_in: Entry | None = None
    """The address that users connect to, such as that of an ingress or load balancer, in a shard with
    `nodes`, `address_per_node` or `kubernetes_service`."""
    session_down_s: float = 0.0
    """How long a test client of this shard may be without a session. If neither the shard nor `[detection]`
    sets it, it is 40s for a shard that finds its nodes in DNS, which may list a stopped node for 30 s."""
    test_login: bool = True
    """Whether an agent probes the function `login` although `functions` does not list it. It does so only
    where that is harmless."""
    allow_people: bool = False
    """Whether canary may send heartbeats into rooms with people."""

    @property
    def listed_functions(self) -> tuple[Function, ...]:
        """`functions` without the one that is probed by default."""
        return tuple(function for function in self.functions if not function.is_default)

    @property
    def login_gap(self) -> str:
        """Why logging in is not tested, as a clause for people. Empty if it is."""
        if any(function.name == LOGIN for function in self.functions):
            return ""
        has_probe = LOGIN in self.driver.functions and self.driver.functions[LOGIN].is_default
        return "it has `test_login = false`" if has_probe and not self.test_login else self.driver.login_gap

    @property
    def node_place(self) -> NodeFrom | None:
        """`node_from`, or else the header in which the driver's chat may name its nodes."""
        header = self.driver.usual_node_header
        return self.node_from or (NodeFrom("header", header) if header else None)

    @property
    def build_place(self) -> NodeFrom | None:
        """The same for `build_from`."""
        header = self.driver.usual_build_header
        return self.build_from or (NodeFrom("header", header) if header else None)

    @property
    def balancer_cookies(self) -> tuple[str, ...]:
        """`sticky_cookies`, and the cookie that names the node."""
        naming = [self.node_from.key] if self.node_from and self.node_from.kind == "cookie" else []
        return *self.sticky_cookies, *naming

    @property
    def sources(self) -> Sequence[str]:
        """The proxies or source addresses among which sessions take turns. A proxy may have a password."""
        return split_proxies(self.proxy.reveal()) if self.proxy else self.source_addresses

    @property
    def has_differing_clients(self) -> bool:
        """Whether each session is a new client for the load balancer."""
        return bool(self.balancer_cookies) or len(self.sources) > 1

    @property
    def expects_several_nodes(self) -> bool:
        """Whether a key suggests that its `url` leads to several nodes, which are worth a search.

        A provider names no nodes, and bills for each call of a search.
        """
        counts_nodes = self.min_nodes > 1 and not self.is_at_provider
        return counts_nodes or self.node_from is not None or bool(self.address_per_node)

    @property
    def is_at_provider(self) -> bool:
        """Whether an address is in the driver's `hosted_domains`."""
        domains = tuple(f".{domain}" for domain in self.driver.hosted_domains)
        try:
            return any(f".{urlsplit(url).hostname}".rstrip(".").endswith(domains) for url in self.urls)
        except ValueError:  # the reader of the file reports that address
            return False

    @property
    def default_period_s(self) -> float:
        """The period of its heartbeats if the configuration gives none."""
        return max(self.driver.default_period_s, self.driver.hosted_period_s if self.is_at_provider else 0.0)

    @property
    def sending_regions(self) -> tuple[str, ...]:
        """The regions whose test clients send heartbeats. The first is the shard's own."""
        return tuple(dict.fromkeys((self.region, *self.send_from)))

    @property
    def lists_nodes(self) -> bool:
        """Whether test clients connect to each node at its own address."""
        return bool(self.address_per_node) or any(entry.node for entry in self.entries)

    @property
    def all_entries(self) -> tuple[Entry, ...]:
        """`entries` and the way in. Each has a canary in every region that watches the shard."""
        return (*self.entries, self.way_in) if self.way_in else self.entries

    @property
    def nodes_host(self) -> str:
        """The host name that lists the nodes. Empty if DNS does not list them."""
        if self.kubernetes_service:
            return ""
        if self.address_per_node is True:
            return urlsplit(self.entries[0].url).hostname or ""
        return self.address_per_node or ""

    @property
    def application(self) -> tuple[str, str]:
        """The names of driver and application.

        Shards with the same ones share the limits and the bill of a provider.
        """
        return self.driver.name, self.options.get(self.driver.application_option, self.name)

    @property
    def channels(self) -> tuple[str, ...]:
        """The channels of the heartbeats."""
        return self.channel, *(f"{self.channel}-{number}" for number in range(2, self.channel_count + 1))

    def of_instance(self, instance: str) -> Shard:
        """Return the settings for the further agent `instance` of a region.

        It has other users and channels than the first agent, whose `instance` is empty.
        """
        return self.with_suffix(f"-agent-{instance}") if instance else self

    def with_suffix(self, suffix: str) -> Shard:
        """Return the same settings with other users and channels: `suffix` is appended to their names."""
        entries = tuple(replace(entry, name=f"{entry.name}{suffix}") for entry in self.entries)
        way_in = self.way_in and replace(self.way_in, name=f"{self.way_in.name}{suffix}")
        return replace(self, channel=f"{self.channel}{suffix}", entries=entries, way_in=way_in)

    @property
    def urls(self) -> tuple[str, ...]:
        """All addresses at which test clients of any region may connect to this shard, without duplicates."""
        urls = [url for entry in self.all_entries for url in (entry.url, *entry.seen_from.values())]
        urls += [
            value
            for value in self.options.values()
            if value.lower().startswith(("http://", "https://", "ws://", "wss://"))
        ]
        return tuple(dict.fromkeys(urls))


@dataclass(frozen=True, slots=True)
class Region:
    """One place from which canary tests, such as a data centre."""

    name: str
    watches: tuple[str, ...]
    """The shards to which test clients of this region connect."""
    instances: tuple[str, ...] = ()
    """Names of further agents that watch from this region beside the first one, each on a machine of its own:
    `canary run --instance NAME`. Each has its own users and channels.
    """


@dataclass(frozen=True, slots=True)
class Traces:
    """The collector that receives the traces, and the web page that shows them."""

    endpoint: str | None = None
    """The base URL of an OTLP receiver. The default is the environment variable OTEL_EXPORTER_OTLP_ENDPOINT.
    Without either, traces stay in the journal.
    """
    protocol: str = "http/protobuf"
    """The OTLP transport. The default is the environment variable OTEL_EXPORTER_OTLP_PROTOCOL."""
    successes: float = 0.1
    """The share of delivered heartbeats whose traces are exported.

    Traces of failed heartbeats are always exported.
    """
    view: str = "http://127.0.0.1:16686/trace/{trace_id}"
    """The URL that links to a trace, with the placeholder `{trace_id}`. Empty: no links."""
    short_names: bool = False
    """If true, the attribute `peer.service` has only the host or the end of a long node name, so that
    Jaeger's rows have room for the name of the span."""


@dataclass(frozen=True, slots=True)
class Metrics:
    """The port of the live page and the metrics, and the collector to which metrics are pushed."""

    listen: str = ""
    """The address `host:port` on which the agent serves its live page, /metrics, /healthz and /readyz.
    `:port` stands for all IPv4 and IPv6 addresses of the machine. Empty: it serves nothing.
    """
    endpoint: str | None = None
    """The base URL of an OTLP receiver to which metrics are pushed. The default is the environment variable
    OTEL_EXPORTER_OTLP_ENDPOINT. Without either, nothing is pushed."""
    protocol: str = "http/protobuf"
    """The OTLP transport. The default is the environment variable OTEL_EXPORTER_OTLP_PROTOCOL."""
    interval_s: float = 15.0
    """The interval between two pushes."""
    web_config_file: str = ""
    """A file in the format of Prometheus's `--web.config.file`, with TLS and passwords for /metrics and the
    live page.
    """
    external_url: str = ""
    """The URL at which people open the live page of this agent, for example behind a reverse proxy. Alerts
    and the pages of other agents link to it. Without it, alerts link to `listen`, unless that is a loopback
    address.
    """
    port_fallback: bool = False
    """If true, and another program uses the port of `listen`, the agent takes another port and prints its
    address. Otherwise it does not start. This key counts only if `listen` is a loopback address, because
    other machines must find the agent at its port."""


@dataclass(frozen=True, slots=True)
class Retention:
    """How long the journal keeps results, and how large it may be."""

    keep_s: float = 30 * 86400.0
    """How long the journal keeps single heartbeats and events. Summary statistics and incidents stay for 13
    months."""
    bytes_max: int = 1_000_000_000
    """If the journal grows beyond this size, the oldest heartbeats are deleted early, failed ones last.
    Summary statistics are not deleted."""


@dataclass(frozen=True, slots=True)
class OwnHealth:
    """The addresses of the other agents, and the tests of this agent's own health."""

    control: tuple[str, ...] = ()
    """URLs of reliable servers that do not depend on the shards. If nothing arrives from any shard, the agent
    tries these first. If none answers either, it reports a fault of its own network instead of a failure of
    the shards. A server counts only after it has answered once.
    """
    void_alarm_s: float = 60.0
    """The agent alerts about itself if its own faults keep it from testing the chat for longer than this. It
    also does so if the clock of its machine is wrong by seconds for longer than this."""
    peers: tuple[str, ...] = ()
    """The URLs of all agents of the fleet, such as `http://eu.example.com:9464`. Each agent needs
    `[metrics] listen`. A password belongs into `~/.netrc`.
    """


ALERT_EXPIRES_S = 240.0
"""The shortest time after which Alertmanager resolves an alert that is not repeated: after three failed posts
in a row, as with Prometheus.
"""


@dataclass(frozen=True, slots=True)
class Destination:
    """One service to which alerts are sent, such as Slack or PagerDuty."""

    name: str
    kind: str
    """The kind of the destination, which decides on the other keys."""
    urls: tuple[Secret, ...]
    """The addresses: one, or all members of an Alertmanager cluster. None for email."""
    secret: Secret | None = None
    """The signing key of a webhook, or the routing key of PagerDuty.

    For Alertmanager a bearer token. With `user` a password.
    """
    user: str = ""
    """The user name for Alertmanager's basic authentication, or for the mail server."""
    labels: Mapping[str, str] = field(default_factory=dict)
    """A label of your own that all alerts get. It cannot replace one that canary sets."""
    severity: str = "critical"
    """PagerDuty's severity of every event."""
    server: str = ""
    """The mail server, as `host:port`."""
    tls: str = "starttls"
    """How the connection to the mail server is encrypted: after `STARTTLS`, from the beginning (`tls`), or
    not at all (`none`). The default for port 465 is `tls`.
    """
    sender: str = ""
    """The address from which email is sent."""
    to: tuple[str, ...] = ()
    """The addresses that get email. Each gets a message of its own."""
    interval_s: float = 60.0
    """The interval between two requests of the URL of a heartbeat."""
    fail: str = ""
    """What is added to the path of a heartbeat's URL to report that the agent is blind. healthchecks.io
    documents `/fail`. Without it, nothing is requested while the agent is blind.
    """
    expires_s: float | None = None
    """When Alertmanager resolves an alert that is not repeated. None: it depends on who else posts it."""
    repeat_s: float = float("inf")
    """After how long without a message people are reminded of an open incident."""
    headers: Mapping[str, Secret] = field(default_factory=dict)
    """Further HTTP headers of a webhook."""
    after_s: float = 0.0
    """The destination gets a failure only once it has lasted so long. A failure that returns adds up."""
    min_regions: int = 1
    """The destination gets a failure only if so many regions see it. A silent or blind one counts too."""
    shards: tuple[str, ...] = ()
    """The destination gets only the failures of these shards."""
    severities: Mapping[str, str] = field(default_factory=dict)
    """`page` or `ticket` -> the value that Alertmanager's label `severity` has instead."""

    @property
    def gets_alerts(self) -> bool:
        return self.kind != "heartbeat"

    @property
    def is_routed(self) -> bool:
        """True if it does not get every failure at once."""
        return bool(self.after_s or self.min_regions > 1 or self.shards)

    def gets_shard(self, shard: str) -> bool:
        return self.gets_alerts and (not self.shards or shard in self.shards)


@dataclass(frozen=True, slots=True)
class Alerts:
    """What applies to all alerts."""

    destinations: tuple[Destination, ...] = ()
    runbook: str = ""
    """The URL of the runbook, with the placeholder `{kind}` for the kind of failure."""


@dataclass(frozen=True, slots=True)
class RecurringMaintenance:
    """Planned work that recurs, such as a weekly update. Canary holds back the shards' alerts during it."""

    name: str
    start: str
    """The time of day at which it begins. `"2:30 am"` works too."""
    duration_s: float
    """How long it lasts, at most 7 days. All windows together must leave a gap in the week."""
    time_zone: str
    """The time zone of `start`, by its name in the tz database."""
    why: str
    """The reason, which is shown while it lasts and in reports."""
    weekdays: tuple[str, ...] = WEEKDAYS
    """The days on which it begins: names such as `"sunday"` or `"Sun"`, or ranges such as
    `"monday:friday"`.
    """
    shards: tuple[str, ...] = ()
    """The shards concerned."""


@dataclass(frozen=True, slots=True)
class Objective:
    """Service level objectives that override the general ones, for some shards or chat functions.

    A key that you leave out keeps its value from `[objectives]`, or from an earlier override in the file.
    """

    name: str
    shards: tuple[str, ...] = ()
    """The shards concerned."""
    functions: tuple[str, ...] = ()
    """The functions concerned. `text` is the delivery of a text message."""
    availability: float | None = None
    """As in `[objectives]`."""
    latency_s: float | None = None
    """As in `[objectives]`."""
    latency_share: float | None = None
    """As in `[objectives]`."""
    watched: float | None = None
    """As in `[objectives]`."""


@dataclass(frozen=True, slots=True)
class Objectives:
    """Your service level objectives, such as an availability of 99.9 %.

    `canary report` and the live page show whether each shard and each chat function has met them.
    """

    availability: float | None = None
    """The least share of the due deliveries that must arrive by the deadline. Planned work is left out."""
    latency_s: float | None = None
    """The time within which `latency_share` of the delivered heartbeats must arrive."""
    latency_share: float = 0.99
    """The least share of the delivered heartbeats that must arrive within `latency`."""
    watched: float = 0.99
    """The least share of a period that must have been watched for its objectives to count as kept."""
    tables: tuple[Objective, ...] = ()

    @property
    def is_set(self) -> bool:
        """True if there is an objective for any shard or function."""
        return bool(self.availability or self.latency_s) or any(
            table.availability or table.latency_s for table in self.tables
        )


@dataclass(frozen=True, slots=True)
class ProbeSettings:
    """The tests of one function, such as `[probes.edit]`, on every shard.

    The page "Drivers" has the defaults.
    """

    name: str
    period_s: float | None = None
    """The time between two probes through each node."""
    deadline_s: float | None = None
    """The time within which the result of a probe must arrive."""
    pages: bool | None = None
    """Whether an incident of this function pages. If not, it only makes a ticket."""


@dataclass(frozen=True, slots=True)
class ReplyLimits:
    """The keys that only `[probes.reply]` has."""

    per_day: int = 1000
    """The most questions that an agent asks on one shard in a day, from midnight UTC."""
    slow_s: float = 3.0
    """A part of a reply is slow above this time, in an agent only if that is also three times the usual."""

    @property
    def extra_per_day(self) -> int:
        """How many of `per_day` may be asked outside the period: after a failure, or at a start."""
        return self.per_day // 5


@dataclass(frozen=True, slots=True)
class Probes:
    """What applies to the tests of all functions, such as edits and search."""

    listen: str = ""
    """The address `host:port` on which the agent receives push notifications and webhooks.

    Empty: it receives none.
    """
    url: str = ""
    """The URL at which the chat's servers reach `listen`."""
    period_s: float = 0.0
    """The shortest period of all functions that have no `period` of their own here."""
    tables: tuple[ProbeSettings, ...] = ()
    reply: ReplyLimits = ReplyLimits()


@dataclass(frozen=True, slots=True)
class Config:
    """The checked content of `regions.toml`."""

    fleet: str
    """The fleet's name. Heartbeats carry it, and test clients ignore the heartbeats of other fleets."""
    heartbeat: Heartbeats
    detection: Detection
    traces: Traces
    shards: tuple[Shard, ...]
    regions: tuple[Region, ...]
    agent: OwnHealth = OwnHealth()
    alerts: Alerts = Alerts()
    metrics: Metrics = Metrics()
    journal: Retention = Retention()
    maintenance: tuple[RecurringMaintenance, ...] = ()
    objectives: Objectives = Objectives()
    probes: Probes = Probes()
    warnings: tuple[str, ...] = field(default=(), compare=False)
    """Values that are valid and probably not meant so, each with its line and a remedy."""

    def shard(self, name: str) -> Shard:
        """Return the shard `name`. Raises StopIteration if it does not exist."""
        return next(shard for shard in self.shards if shard.name == name)

    @property
    def own_session_down_s(self) -> dict[str, float]:
        """The `session_down` of each shard that does not use that of `detection`."""
        return {shard.name: shard.session_down_s for shard in self.shards if shard.session_down_s}

    def session_down_s(self, shard: str) -> float:
        """Return the `session_down` that applies to a shard."""
        return self.own_session_down_s.get(shard, self.detection.session_down_s)

    def region(self, name: str) -> Region:
        """Return the region `name`. Raises StopIteration if it does not exist."""
        return next(region for region in self.regions if region.name == name)
