"""Reads the tables `send` and `receive`."""

from dataclasses import replace

from canary.drivers.custom.description import (
    DescribedStep,
    Description,
    ServerSpan,
)
from canary.drivers.custom.reading.step import METHODS, StepReader, tables_at, with_answer_form


def read_send(reader: StepReader) -> tuple[tuple[DescribedStep, ...], str, bool, bool]:
    """Return the steps of `send`, and `ack`, `stores` and `echo` of the description."""
    tables, framing = tables_at(reader.shard, "send"), reader.framing
    if not tables:
        example = 'post = "/path"' if framing.is_event_stream else f"frame = {reader.example('send')}"
        reader.shard.problem("send", f"missing: add this table with `{example}`")
        return (DescribedStep("send"),), "echo", False, True
    steps: list[DescribedStep] = []
    for table in tables[:-1]:
        once = table.flag("once", False)
        if once and not all(step.once for step in steps):
            table.problem("once", "must stand before the steps that run for each message")
        step = reader.early_step(table, None, {"ref"} if once else {"text", "ref"})
        steps.append(replace(step, once=once))
    table = tables[-1]
    is_http = table.any_of(*METHODS)
    is_answered = framing.acknowledges or table.has("expect")
    choices = ("status", "echo") if is_http else ("reply", "echo")
    default_ack = choices[0] if is_http or is_answered else "echo"
    ack = table.choice("ack", choices, default_ack)
    if ack == "reply" and not is_answered:
        table.problem("ack", 'needs `expect`, by which the reply is recognised; or write "echo"')
    stores = table.flag("stores", False)
    echo = table.flag("echo", is_http or framing.echoes)
    step = reader.step(table, extra={"text", "ref"}, form="send")
    if stores and not reader.shard.has("history"):
        table.problem("stores", "has no effect without the table `history`; add that, or remove this key")
    steps.append(with_answer_form(step, framing.acknowledges))
    is_given = step.method or step.frame is not None
    if is_given and not any("text" in step.placeholders for step in steps):
        reader.shard.problem("send", "sends no heartbeat: put `{text}` where the text of a message belongs")
    return tuple(steps), ack, stores, echo


def with_receive(reader: StepReader, description: Description) -> Description:
    table = reader.shard.section("receive")
    match = reader.template(table, "match", only=set())
    id_path = reader.path(table, "id", "")
    if id_path and description.id_placeholder != "target":
        table.problem("id", 'needs the id of each sent message: add `take = { target = "PATH" }` to `send`')
    elif id_path and description.ack == "echo":
        table.problem("id", 'needs the answer to `send`; remove `ack = "echo"`, or add `expect`')
    elif id_path and description.confirm == "probe":
        table.problem("id", 'cannot confirm a subscription; write `confirm = "open"` in `subscribe`')
    span = ServerSpan(
        reader.path(table, "traceparent", ""),
        reader.path(table, "span_start", ""),
    )
    if span.start and not span.traceparent:
        table.problem("span_start", "has no effect without `traceparent`; add that, or remove this key")
    ends = reader.template(table, "ends", only={"user", "random"})
    if not isinstance(ends, list | None):
        table.problem("ends", 'must be a list of patterns, such as [{ type = "unsubscribed" }]')
    unique = reader.path(table, "unique", "")
    table.close()
    return replace(
        description,
        receive=match,
        receive_id=id_path,
        server_span=span if span.traceparent else None,
        ends=ends or (),
        unique=unique,
    )
