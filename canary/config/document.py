"""Parses the configuration into a `Config`, or reports all its errors at once, each with key path and line.

The environment and the function that reads secret files are arguments, so this module does no input or
output. Code that uses a `Config` does not check its values again.
"""

import re
import tomllib
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from math import inf
from urllib.parse import urlsplit

from canary.capabilities import DEFAULT_DRIVER, Capabilities, Option
from canary.config.addresses import is_loopback, listen_address
from canary.config.alerts import Receivers, check_intervals, check_routed_shards, read_alerts
from canary.config.balancing import (
    check_balancing,
    read_build_from,
    read_ip_version,
    read_node_from,
    read_proxy,
    read_source_addresses,
    read_sticky_cookies,
)
from canary.config.browsers import with_browser_keys
from canary.config.capacity import SUMS_BYTES_PER_ROUTE
from canary.config.headers import header_value, read_headers
from canary.config.maintenance import read_maintenance
from canary.config.objectives import read_objectives
from canary.config.probes import read_functions, read_probes, with_login_probe
from canary.config.records import (
    RENEW_PERIODS_MIN,
    Config,
    Detection,
    Entry,
    Heartbeats,
    Metrics,
    Objectives,
    OwnHealth,
    Probes,
    Region,
    Retention,
    Secret,
    Shard,
    ShardTiming,
    Traces,
)
from canary.config.sending import check_deadlines, read_send_from, read_timing
from canary.config.table import (
    NAME,
    WEB,
    ConfigError,
    Key,
    Reader,
    Table,
    clean_url,
    is_target,
    key_lines,
    suggestion,
    syntax_problem,
)

PROTOCOLS = ("http/protobuf", "grpc")

DEFAULT_FLEET, DEFAULT_REGION = "canary", "here"
"""The region of a file without `[regions]`. It watches all shards."""


TOLERATED_MIN, TOLERATED_MAX = 1e-6, 0.05
"""Limits of `tolerated_loss`.

Below them a single lost message would page; above them hardly any failure would.
"""

CHANNEL_CHARS_MAX = 55
"""The maximum length of a configured channel id. Chats accept CHANNEL_CHARS, and canary appends up to
`-gate-4-2`. From ten channels on, it is one less.
"""

CHANNELS_MAX = 64
"""The most channels of a shard.

With more, a single broken one would lose too few heartbeats to be noticed within minutes.
"""

USERS_MAX = 64
"""The most accounts that take turns on a shard.

With more, it would take longer than five minutes to try them all.
"""

KEEP_HEARTBEATS_S = 86400.0
KEEP_LOOKUPS_MIN = 10
"""Heartbeats are kept in the chat at least this many times as long as they may be looked up."""

JOURNAL_MONTHS_MAX = 24
"""Up to this number, `keep = "6m"` may mean months too. A journal of a few minutes has little use."""

CHANNEL_CHARS = 64
"""The maximum length of the id of a channel in a chat."""

DNS_SESSION_DOWN_S = 40.0
"""CoreDNS may list a stopped pod for 30 s, and its canary cannot know that it was retired until then."""

NODES_MAX = 100

LISTED_NODES_MAX = 500
"""The most entries of `nodes`. The routes grow with their square."""

OCCUPIED_MAX = 20
"""Without `canaries`, up to so many nodes behind a `url` have a canary each."""

CANARIES_MAX = 100
"""The maximum number of canaries behind one load balancer. With 100, each of fifty nodes very probably gets
one; more would be a load test.
"""


def parse(
    text: str,
    environ: Mapping[str, str],
    read_file: Callable[[str], str],
    drivers: Mapping[str, Capabilities],
    alerts: bool = True,
    folder: str = "",
    receivers: Receivers | None = None,
) -> Config:
    """Parse the text of a configuration file (regions.toml), check every value, and return the configuration.

    Args:
        text: content of the file.
        environ: environment variables from which the file may take secrets.
        read_file: is called with the path of a secret file, as written in the text, and returns its content.
            It may raise OSError or ValueError.
        drivers: maps the names of the installed chat drivers to their capabilities. A lookup may raise
            ImportError.
        alerts: if False, the section `[alerts]` is ignored, so that its secrets need not be available.
        folder: the folder of the file, to which paths in it are relative.
        receivers: maps each `kind` of alert destination to the receiver that reads its keys. None: those of
            canary.

    Raises:
        ConfigError: with all problems that were found.
    """
    text = text.removeprefix("\ufeff")
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError([syntax_problem(error, text)]) from None
    if not alerts:
        document.pop("alerts", None)
    reader = Reader(key_lines(text), environ, read_file, drivers, folder)
    document = reader.expanded(document)
    if reader.problems:  # a text with a missing part would cause other problems
        raise ConfigError(reader.problems)
    config = _config(reader.table(document, ""), receivers)
    if reader.problems:
        raise ConfigError(sorted(reader.problems, key=lambda problem: problem.line or 0))
    return config


def parse_agent(text: str, environ: Mapping[str, str], folder: str = "") -> tuple[OwnHealth, Metrics]:
    """Parse only the sections `[agent]` and `[metrics]`, which need no secret of a shard.

    The arguments are those of `parse`. Raises ConfigError with all problems in these two sections.
    """
    top = _sections(text, environ, folder, "agent", "metrics")
    found = _agent(top.section("agent")), _metrics(top.section("metrics"))
    if top.reader.problems:
        raise ConfigError(top.reader.problems)
    return found


def parse_objectives(text: str, environ: Mapping[str, str]) -> tuple[Objectives, tuple[str, ...]]:
    """Return only the section `[objectives]` of a configuration file, and the names of its shards.

    Raises ConfigError with all problems in this section.
    """
    top = _sections(text, environ, "", "objectives")
    shards = tuple(top.section("shards"))
    found = read_objectives(top.section("objectives"), shards)
    if top.reader.problems:
        raise ConfigError(top.reader.problems)
    return found, shards


def _sections(text: str, environ: Mapping[str, str], folder: str, *names: str) -> Table:
    # Variables are replaced only in these sections, so the secrets and addresses of the shards need not be
    # available.
    try:
        document = tomllib.loads(text.removeprefix("\ufeff"))
    except tomllib.TOMLDecodeError as error:
        raise ConfigError([syntax_problem(error, text)]) from None
    reader = Reader(key_lines(text), environ, lambda _: "", {}, folder)
    own = {name: document[name] for name in names if name in document}
    return reader.table(document | reader.expanded(own), "")


def keys(text: str, drivers: Mapping[str, Capabilities]) -> dict[str, Key]:
    """Return the path of each key, such as `heartbeat.period`, with its description for the reference.

    The example file `text` is read with the normal parser, which records the keys that it accepts. So the
    keys of a table, such as `[shards.us-1]`, are found only if the example has such a table.
    """
    reader = Reader(lines={}, environ={}, read_file=lambda _: "", drivers=drivers)
    _config(reader.table(tomllib.loads(text), ""), None)
    return reader.keys


def _config(top: Table, receivers: Receivers | None) -> Config:
    regions = tuple(_region(table) for table in top.tables("regions", required=False))
    if not top.has("regions"):
        named = top.values.get("shards")
        regions = (Region(DEFAULT_REGION, tuple(named) if isinstance(named, dict) else ()),)
    probes = read_probes(top.section("probes"))
    tables = list(top.tables("shards"))
    timings = [read_timing(table) for table in tables]
    shards = tuple(_shard(table, probes, regions) for table in tables)
    detection = top.section("detection")
    if not detection.has("session_down"):
        shards = tuple(map(_with_time_for_dns, shards))
    config = Config(
        fleet=top.name("fleet", DEFAULT_FLEET),
        heartbeat=_heartbeats(top.section("heartbeat"), shards, timings),
        detection=_detection(detection),
        traces=_traces(top.section("traces")),
        shards=shards,
        regions=regions,
        agent=_agent(top.section("agent")),
        alerts=read_alerts(top.section("alerts"), receivers),
        metrics=_metrics(top.section("metrics")),
        journal=_retention(top.section("journal")),
        maintenance=read_maintenance(top, [shard.name for shard in shards]),
        objectives=read_objectives(top.section("objectives"), [shard.name for shard in shards]),
        probes=probes,
    )
    top.close()
    _check_references(top, config)
    _check_latency_limits(top, config)
    return replace(config, warnings=tuple(map(str, top.reader.warnings)))


def _heartbeats(table: Table, shards: Collection[Shard], timings: Collection[ShardTiming]) -> Heartbeats:
    default = Heartbeats()
    with_own_period = {timing.shard for timing in timings if timing.period_s}
    usual_s = [shard.default_period_s for shard in shards if shard.name not in with_own_period]
    period_s = table.duration("period", min(usual_s, default=default.period_s))
    if not table.has("period"):
        timings = [
            replace(timing, period_s=shard.default_period_s)
            if not timing.period_s and shard.default_period_s > period_s
            else timing
            for shard, timing in zip(shards, timings, strict=True)
        ]
    heartbeats = Heartbeats(
        period_s=period_s,
        deadline_s=table.duration("deadline", default.deadline_s),
        pause_allowance_s=table.duration("pause_allowance", default.pause_allowance_s),
        audit_window_s=table.duration("audit_window", default.audit_window_s),
        audit_each=table.count("audit_each", default.audit_each),
        renew_s=table.duration("renew", max(default.renew_s, RENEW_PERIODS_MIN * period_s)),
        extra_traffic=table.flag("extra_traffic", default.extra_traffic),
        shard_timings=tuple(timing for timing in timings if timing.period_s or timing.deadline_s),
        long_session_s=table.duration("long_session", default.long_session_s),
        leave_after_s=table.duration("leave_after", None) if table.has("leave_after") else 0.0,
    )
    if heartbeats.pause_allowance_s > heartbeats.deadline_s - 1:
        table.problem("pause_allowance", "must be at least 1s shorter than the deadline")
    if heartbeats.renew_s < RENEW_PERIODS_MIN * period_s:
        table.problem("renew", f"must be at least {RENEW_PERIODS_MIN} periods")
    table.close()
    return heartbeats


def _with_time_for_dns(shard: Shard) -> Shard:
    needs_default = shard.nodes_host and not shard.session_down_s
    return replace(shard, session_down_s=DNS_SESSION_DOWN_S) if needs_default else shard


def _detection(table: Table) -> Detection:
    default = Detection()
    detection = Detection(
        tolerated_loss=table.share("tolerated_loss", default.tolerated_loss, TOLERATED_MIN, TOLERATED_MAX),
        tolerated_latency_s=table.duration("tolerated_latency", default.tolerated_latency_s),
        page_budget_s=table.duration("page_budget", default.page_budget_s),
        suspect_budget_s=table.duration("suspect_budget", default.suspect_budget_s),
        resolve_hold_s=table.duration("resolve_hold", default.resolve_hold_s),
        session_down_s=table.duration("session_down", default.session_down_s),
        slow_pages=table.flag("slow_pages", default.slow_pages),
    )
    table.close()
    return detection


def _traces(table: Table) -> Traces:
    default = Traces()
    endpoint, protocol = _otlp(table, "TRACES")
    view = table.text("view", default.view, may_be_empty=True)
    successes = table.share("successes", default.successes)
    traces = Traces(endpoint, protocol, successes, view, table.flag("short_names", default.short_names))
    if (
        traces.view
        and not traces.view.count("{") == traces.view.count("}") == traces.view.count("{trace_id}") == 1
    ):
        table.problem("view", "must be a URL with one `{trace_id}` in it")
    table.close()
    return traces


def _otlp(table: Table, signal: str) -> tuple[str | None, str]:
    # Returns the address and the protocol of the collector. The file has priority over the standard
    # environment variables of OpenTelemetry. If only these give an address, the result is an empty string:
    # the exporter then reads all of them itself. The address is None if there is no collector.
    environ = table.reader.environ
    variables = ("OTEL_EXPORTER_OTLP_{}", f"OTEL_EXPORTER_OTLP_{signal}_{{}}")
    from_environ = {
        name: environ[variable]
        for name in ("ENDPOINT", "PROTOCOL")
        for variable in (pattern.format(name) for pattern in variables)
        if environ.get(variable)
    }
    default = from_environ.get("PROTOCOL", PROTOCOLS[0])
    protocol = table.choice("protocol", PROTOCOLS, default if default in PROTOCOLS else PROTOCOLS[0])
    if table.has("endpoint"):
        return table.url("endpoint"), protocol
    is_off = environ.get(f"OTEL_{signal}_EXPORTER", "").strip().lower() == "none"
    endpoint = "" if "ENDPOINT" in from_environ and not is_off else None
    return endpoint, protocol


def _metrics(table: Table) -> Metrics:
    default = Metrics()
    listen = table.text("listen", default.listen) if table.has("listen") else default.listen
    port_fallback = table.flag("port_fallback", default.port_fallback)
    if listen:
        try:
            port_fallback &= is_loopback(listen_address(listen).host)
        except ValueError as error:
            table.problem("listen", str(error))
    metrics = Metrics(
        listen,
        *_otlp(table, "METRICS"),
        table.duration("interval", default.interval_s),
        web_config_file=table.file("web_config_file"),
        external_url=table.base_url("external_url", WEB) if table.has("external_url") else "",
        port_fallback=port_fallback,
    )
    table.close()
    return metrics


def _retention(table: Table) -> Retention:
    default = Retention()
    keep_s = table.time_to_keep("keep", default.keep_s, JOURNAL_MONTHS_MAX)
    retention = Retention(keep_s, table.size("size_max", default.bytes_max))
    if retention.bytes_max < SUMS_BYTES_PER_ROUTE:
        table.warn("size_max", 'is so small that results are deleted almost at once; write at least "100MB"')
    table.close()
    return retention


def _agent(table: Table) -> OwnHealth:
    default = OwnHealth()
    targets = tuple(map(clean_url, table.texts("control", default.control)))
    for target in targets:
        if "@" in target:
            table.problem("control", "a URL must not contain credentials")
        elif not is_target(target):
            examples = '"https://example.com" or "tcp://10.0.0.1:53"'
            problem = f'"{target}" is not a valid address; write it like {examples}'
            table.problem("control", problem)
    peers = tuple(url.reveal().rstrip("/") for url in table.url_list("peers")) if table.has("peers") else ()
    agent = OwnHealth(targets, table.duration("void_alarm", default.void_alarm_s), peers)
    table.close()
    return agent


def _region(table: Table) -> Region:
    watches = table.names("watches")
    instances = table.names("instances") if table.has("instances") else ()
    if not all(map(NAME.fullmatch, instances)):
        table.problem("instances", "a name is made of a-z, 0-9 and `-`")
    table.close()
    return Region(table.key, watches, instances)


def _shard(table: Table, probes: Probes, regions: Sequence[Region]) -> Shard:
    if table.has("url") and table.has("nodes"):
        table.problem("url", "beside `nodes`, write the address of the load balancer as `public_url`")
        table.known.add("nodes")
    driver = table.driver("driver", DEFAULT_DRIVER)
    if driver.of_shard is not None:
        driver = driver.of_shard(table)
    has_secret = driver.needs_secret or table.any_of("secret", "secret_env", "secret_file")
    token_command = _token_command(table) if driver.user_claim or driver.opaque_tokens else ()
    home = table.name("region", regions[0].name if len(regions) == 1 else table.key)
    entries = _front_door(table, driver) if table.has("url") else _nodes(table, driver)
    shard = Shard(
        name=table.key,
        region=home,
        send_from=read_send_from(table, home, regions),
        driver=driver,
        options={option.name: _option(table, option) for option in driver.options},
        secret=Secret("") if token_command or not has_secret else table.secret("secret"),
        channel=table.text("channel", "canary:heartbeats"),
        entries=entries,
        token_command=token_command,
        proxy=read_proxy(table),
        headers=read_headers(table.section("headers"), driver.headers),
        ca_file=table.file("ca_file"),
        certificate_file=table.file("certificate_file"),
        key_file=table.file("key_file"),
        functions=read_functions(table, driver, probes, len(entries)),
        secrets={
            key: table.secret(key, header_value)
            for key in driver.secrets
            if table.any_of(key, f"{key}_env", f"{key}_file")
        },
        channel_count=table.count("channels", 2, CHANNELS_MAX),
        keep_heartbeats_s=_keep_heartbeats_s(table, driver),
        allow_people=table.flag("allow_people", False),
        users=table.count("users", 0, USERS_MAX) if table.has("users") else 0,
        address_per_node=_address_per_node(table),
        min_nodes=table.count("min_nodes", 0, NODES_MAX) if table.has("min_nodes") else 0,
        unnamed_nodes=table.flag("unnamed_nodes", False),
        node_from=read_node_from(table, driver),
        build_from=read_build_from(table, driver),
        sticky_cookies=read_sticky_cookies(table),
        source_addresses=read_source_addresses(table),
        connect_every_s=table.duration("connect_every", None) if table.has("connect_every") else 0.0,
        canaries_max=OCCUPIED_MAX if table.has("url") and not table.has("canaries") else 0,
        ip_version=read_ip_version(table),
        kubernetes_service=_kubernetes_service(table),
        way_in=_way_in(table, driver),
        session_down_s=table.duration("session_down", 0.0),
    )
    shard = with_browser_keys(with_login_probe(shard, table, probes), table)
    check_balancing(table, shard)
    _check_removal(table, shard)
    if shard.users and driver.users_gap:
        table.problem(
            "users",
            "this shard's test clients cannot change their accounts: "
            f"{driver.users_gap}; change that, or remove this key",
        )
    _check_nodes(table, shard)
    if shard.key_file and not shard.certificate_file:
        table.problem("key_file", "needs its certificate: give `certificate_file`")
    chars_max = CHANNEL_CHARS_MAX - (shard.channel_count >= 10)
    if shard.channel and not re.fullmatch(rf"[a-z0-9_-]+:[A-Za-z0-9_!-]{{1,{chars_max}}}", shard.channel):
        most = f"an id of at most {chars_max} letters"
        table.problem("channel", f'must read `type:id`, such as "canary:heartbeats", with {most}')
    table.close()
    return shard


def _keep_heartbeats_s(table: Table, driver: Capabilities) -> float | None:
    key = "keep_heartbeats"
    table.note(key, "a duration, or false", None, {"type": ["string", "boolean"]})
    if not table.has(key):
        return KEEP_HEARTBEATS_S if driver.removes_heartbeats else None
    if str(table.values[key]).strip().lower() == "false":
        table.known.add(key)
        return None
    return table.time_to_keep(key, None)


def _check_removal(table: Table, shard: Shard) -> None:
    driver = shard.driver
    if shard.keep_heartbeats_s and not driver.removes_heartbeats:
        remedy = f". To have them deleted: {driver.clean_up}" if driver.clean_up else ""
        problem = (
            f"the driver `{driver.name}` cannot delete the heartbeats of this shard; remove this key{remedy}"
        )
        table.problem("keep_heartbeats", problem)


def _option(table: Table, option: Option) -> str:
    if option.choices:
        return table.choice(option.name, option.choices, option.default)
    return table.text(option.name, option.default)


def _token_command(table: Table) -> tuple[str, ...]:
    command = table.texts("token_command", (), "a list of texts: a program and its arguments")
    if table.values.get("token_command") == []:
        table.problem("token_command", "is empty")
    elif command and not any("{user}" in word for word in command[1:]):
        table.problem("token_command", "must have an argument with `{user}`, which stands for the user's id")
    elif "\0" in "".join(command):
        table.problem("token_command", "must not contain a null character")
    if command and table.any_of("secret_env", "secret_file"):
        table.problem("token_command", "give either the secret or the command, not both")
        table.known |= {"secret_env", "secret_file"}
    return command


def _address(table: Table, key: str, driver: Capabilities) -> str:
    read = table.exact_url if driver.opens_pages else table.base_url
    return read(key, driver.schemes)


def _front_door(table: Table, driver: Capabilities) -> tuple[Entry, ...]:
    # Each connection reaches a random node, whose name the session reports. With enough canaries every node
    # gets one.
    url, count = (
        _address(table, "url", driver),
        table.count("canaries", driver.default_canaries, CANARIES_MAX),
    )
    return tuple(Entry(f"{table.key}-door-{number}", url, {}) for number in range(1, count + 1))


def _way_in(table: Table, driver: Capabilities) -> Entry | None:
    if not table.has("public_url"):
        return None
    return Entry(f"{table.key}-way-in", _address(table, "public_url", driver), {})


def _check_way_in(table: Table, shard: Shard) -> None:
    if table.has("url") and not shard.lists_nodes:
        problem = (
            "is for a shard with `nodes`, `address_per_node` or `kubernetes_service`; "
            "without them, write the users' address as `url`"
        )
        table.problem("public_url", problem)
    elif shard.driver.topology.is_federated:
        table.problem("public_url", "each of these nodes has its own users and address; remove this key")


def _address_per_node(table: Table) -> bool | str:
    key = "address_per_node"
    table.note(key, "true, false or a host name", False, {"type": ["boolean", "string"]})
    value = table.values.get(key)
    if not isinstance(value, str) or value.strip().lower() in ("true", "false"):
        return table.flag(key, False) or table.has("kubernetes_service")
    table.known.add(key)
    if not re.fullmatch(r"([\w-]{1,63}\.)*[A-Za-z][\w-]{0,62}\.?", value, re.ASCII):
        table.problem(
            key,
            (
                "must be true, or a host name without scheme and port, "
                'such as "chat-nodes.chat.svc.cluster.local"'
            ),
        )
    return value


def _kubernetes_service(table: Table) -> str:
    key = "kubernetes_service"
    service = table.text(key, "", "`NAMESPACE/SERVICE` or `SERVICE`")
    label = "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
    if service and not re.fullmatch(f"({label}/)?{label}", service):
        table.problem(key, 'must be the namespace and the name of a Service, such as "chat/chat-nodes"')
    if service and str(table.values.get("address_per_node", True)).strip().lower() != "true":
        table.problem("address_per_node", f"`{key}` lists the nodes; remove one of these keys")
    return service


def _check_nodes(table: Table, shard: Shard) -> None:
    if shard.address_per_node:
        _check_name_of_nodes(table, shard)
    if shard.way_in:
        _check_way_in(table, shard)
    if shard.min_nodes:
        _check_min_nodes(table, shard)


def _check_name_of_nodes(table: Table, shard: Shard) -> None:
    key = "kubernetes_service" if shard.kubernetes_service else "address_per_node"
    if not table.has("url"):
        table.problem(key, "needs `url` with the name of the nodes, in place of `nodes`")
        return
    with suppress(ValueError):  # a name, or an invalid URL, which has been reported
        address = ip_address(urlsplit(shard.entries[0].url).hostname or "")
        table.problem(key, f"needs a host name in `url`, and {address} is an address")


def _check_min_nodes(table: Table, shard: Shard) -> None:
    if not table.has("url") or shard.address_per_node:
        table.problem("min_nodes", "is for a load balancer, and this shard lists its nodes; remove this key")
    elif shard.min_nodes > 1 and len(shard.entries) == 1:
        table.problem("min_nodes", "one test client cannot test delivery between nodes; raise `canaries`")


def _nodes(table: Table, driver: Capabilities) -> tuple[Entry, ...]:
    nodes = table.section("nodes", required=True)
    entries = []
    for name in nodes:
        nodes.note(name, "a URL, or a table", None, {"type": ["string", "object"]})
        if nodes.is_table(name):
            node = nodes.section(name)
            seen = node.section("from")
            seen_from = {region: _address(seen, region, driver) for region in seen}
            entry = Entry(name, _address(node, "url", driver), seen_from, name)
            node.close()
        else:
            entry = Entry(name, _address(nodes, name, driver), {}, name)
        nodes.check_name(name)
        entries.append(entry)
    if not entries and table.has("nodes"):
        table.problem("nodes", "names no node")
    elif len(entries) > LISTED_NODES_MAX:
        table.problem(
            "nodes",
            f"lists {len(entries)} nodes, and canary tests every pair; list at most {LISTED_NODES_MAX}, "
            "or give a `url` with `address_per_node`, which visits the nodes in turn",
        )
    return tuple(entries)


def _check_references(top: Table, config: Config) -> None:
    shards = {shard.name for shard in config.shards}
    regions = {region.name for region in config.regions}
    for region in config.regions:
        for name in region.watches:
            if name not in shards:
                top.problem(
                    f"regions.{region.name}.watches", f"there is no shard `{name}`{suggestion(name, shards)}"
                )
    for shard in config.shards:
        if shard.region and shard.region not in regions:
            top.problem(
                f"shards.{shard.name}.region",
                f"there is no region `{shard.region}`{suggestion(shard.region, regions)}",
            )
        elif shard.region and (watches := config.region(shard.region).watches) and shard.name not in watches:
            top.problem(
                f"shards.{shard.name}",
                "its own region does not watch it, so no test client would send; "
                f"add it to regions.{shard.region}.watches",
            )
        for entry in shard.entries:
            for name in sorted(entry.seen_from.keys() - regions):
                top.problem(
                    f"shards.{shard.name}.nodes.{entry.name}.from.{name}",
                    f"there is no region `{name}`{suggestion(name, regions)}",
                )
    longest = max((name for region in config.regions for name in region.instances), key=len, default="")
    for shard in config.shards:
        name = shard.of_instance(longest).channels[-1].partition(":")[2]
        if longest and len(name) > CHANNEL_CHARS:
            problem = (
                f"is too long: the instance `{longest}` would use `{name}`, "
                f"which has more than {CHANNEL_CHARS} letters"
            )
            top.problem(f"shards.{shard.name}.channel", problem)
    _check_keeping(top, config)
    check_deadlines(top, config.heartbeat)
    check_intervals(top, config)
    check_routed_shards(top, config)
    _check_names(top, config)


def _check_latency_limits(top: Table, config: Config) -> None:
    deadline_s = min((config.heartbeat.of(shard.name).deadline_s for shard in config.shards), default=inf)
    limits_s = {
        "detection.tolerated_latency": config.detection.tolerated_latency_s,
        "objectives.latency": config.objectives.latency_s or 0.0,
    }
    for key, limit_s in limits_s.items():
        if limit_s > deadline_s:
            problem = f"is above the deadline of {deadline_s:g}s, after which a message fails as late"
            top.warn(key, f"{problem}; lower it, or raise `deadline`")


def _check_keeping(top: Table, config: Config) -> None:
    for shard in config.shards:
        timing = config.heartbeat.of(shard.name)
        least_s = KEEP_LOOKUPS_MIN * (timing.period_s + timing.deadline_s + timing.audit_window_s)
        if shard.keep_heartbeats_s and 0 < shard.keep_heartbeats_s < least_s:
            problem = f"must be at least {least_s:g}s: a heartbeat deleted sooner could be reported as lost"
            top.problem(f"shards.{shard.name}.keep_heartbeats", problem)


def _check_names(top: Table, config: Config) -> None:
    seen: dict[str, str] = {}
    for shard in config.shards:
        for entry in shard.all_entries:
            # Reports identify a node by its name alone.
            if seen.setdefault(entry.name, shard.name) != shard.name:
                top.problem(
                    f"shards.{shard.name}.nodes.{entry.name}",
                    f"duplicate name: shard `{seen[entry.name]}` has a node of this name",
                )
