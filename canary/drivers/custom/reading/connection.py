"""Reads the tables that open a connection and keep it open: `connect`, `subscribe` and `ping`."""

from typing import Any

from canary.drivers.custom.description import (
    Connect,
    DescribedStep,
    Ping,
)
from canary.drivers.custom.framings.framing import Framing
from canary.drivers.custom.reading.step import METHODS, StepReader, tables_at, with_answer_form
from canary.drivers.custom.steps.answers import FROM_HEADERS
from canary.drivers.custom.web.keys import with_browser_keys


def read_connect(reader: StepReader, values: dict[str, Any], room_names: frozenset[str]) -> Connect:
    """Read the table `connect`, and add the settings that the framing needs to `values`."""
    table, framing = reader.shard.section("connect"), reader.framing
    extra = {"room"}
    reader.available.add("random")
    path = reader.template_text(table, "path", framing.path, extra)
    if path and not path.startswith("/"):
        table.problem("path", "must begin with `/`; the address of each node is in `nodes` or `url`")
    query = {**framing.query, **reader.texts(table, "query", extra)}
    headers = reader.headers(table, extra)
    auth = reader.template(table, "auth", extra)
    if auth is not None and not framing.has_auth:
        table.problem(
            "auth", f"the preset `{framing.name}` has no login frame; use `query`, `headers` or `hello`"
        )
    elif auth is not None and not isinstance(auth, dict):
        table.problem("auth", 'must be a table, such as { token = "{token}" }')
    options = {
        name: reader.template_text(table, name, None, extra) for name in framing.options if table.has(name)
    }
    origin = reader.template_text(table, "origin", "")
    subprotocol = reader.template_text(table, "subprotocol", framing.subprotocol)
    if subprotocol.lower() in ("mqtt", "mqttv3.1"):
        table.problem(
            "subprotocol", "MQTT is binary, and a description can send only text; it needs a driver"
        )
    values |= {f"query.{name}": query[name] for name in framing.query}
    table.known |= {*framing.options}
    take = reader.take(table)
    takes_from_frame = not all(source.startswith(FROM_HEADERS) for source in take.values())
    if takes_from_frame and not framing({}).greeting(None):
        remedy = "take `header:NAME` or `cookie:NAME`, or take it in a `hello`"
        table.problem("take", f"the preset `{framing.name}` has no greeting to take from; {remedy}")
    reader.available |= {*framing.provides}
    hello = tuple(reader.early_step(hello_table, False, {"ref"}) for hello_table in tables_at(table, "hello"))
    if hello and framing.needs_subscription:
        table.problem("hello", f"the preset `{framing.name}` sends nothing before a subscription; remove it")
    connect = Connect(
        path=framing.whole_path(path),
        query=query,
        headers=headers,
        origin=origin,
        subprotocol=subprotocol,
        auth=auth,
        hello=hello,
        take=take,
        options=options,
        room_names=room_names,
        overlap=table.optional_flag("overlap"),
        remedy=table.text("remedy", ""),
    )
    connect = with_browser_keys(connect, table, framing, values)
    table.close()
    return connect


def read_subscribe(reader: StepReader) -> tuple[tuple[DescribedStep, ...], str]:
    """Return `subscribe` and `confirm` of the description."""
    tables, framing = tables_at(reader.shard, "subscribe"), reader.framing
    if not tables:
        if framing.needs_subscription:
            example = reader.example("subscribe")
            reader.shard.problem("subscribe", f"missing: add this table with `frame = {example}`")
        return (), "open"
    last = tables[-1]
    is_answered = framing.confirms or last.any_of("expect", *METHODS)
    confirm = last.choice("confirm", ("reply", "open", "probe"), "reply" if is_answered else "probe")
    if confirm == "reply" and not is_answered:
        last.problem("confirm", 'needs `expect`, by which the reply is recognised; or write "probe"')
    awaited = [*(table.has("expect") for table in tables[:-1]), confirm == "reply"]
    steps = [
        reader.step(table, extra={"ref"}, form="subscribe", is_awaited=is_awaited)
        for table, is_awaited in zip(tables, awaited, strict=True)
    ]
    if framing.needs_subscription and all(step.method for step in steps):
        last.problem("frame", f"missing: write `frame = {reader.example('subscribe')}`")
    return tuple(with_answer_form(step, framing.confirms) for step in steps), confirm


def read_ping(reader: StepReader) -> Ping:
    table = reader.shard.section("ping")
    if table.values and reader.framing.is_event_stream:
        reader.shard.problem("ping", "an event stream takes no frames; remove this table")
    elif table.values and reader.framing is not Framing:
        reader.shard.problem(
            "ping", f"the preset `{reader.framing.name}` sends its own pings; remove this table"
        )
    answer = table.section("answer")
    ping = Ping(
        reader.template(table, "frame", only={"uuid"}),
        table.duration("every", 20.0),
        reader.template(answer, "to", only=set()),
        reader.template(answer, "with", only={"uuid"}),
        table.flag("websocket", True),
        table.duration("timeout", reader.framing.patience_s) if "timeout" in table.values else None,
        reader.template(table, "expired", only=set()),
    )
    if not ping.websocket and ping.frame is None:
        table.problem("websocket", "needs `frame`, whose answer shows that a silent connection works")
    if (ping.answer_to is None) != (ping.answer_with is None):
        table.problem(
            "answer", 'needs both keys, such as { to = { type = "ping" }, with = { type = "pong" } }'
        )
    answer.close()
    table.close()
    return ping
