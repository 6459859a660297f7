"""Reads the table `reply`, which describes the chat's assistant."""

from collections.abc import Sequence

from canary.config.table import Table
from canary.drivers.custom.description import PUBLIC, DescribedReply, DescribedStep, ReplyEvent
from canary.drivers.custom.reading.step import StepReader, tables_at, with_answer_form


def read_reply(reader: StepReader, send_steps: Sequence[DescribedStep]) -> DescribedReply:
    table, available = reader.shard.section("reply"), {*reader.available}
    ask = _steps(reader, table, "ask", {"text", "ref"})
    constants = reader.shard.section("values")
    ask = tuple(step for step in ask if not _is_replaced(step, constants))
    if not ask:
        reader.available.update(*(step.take.keys() - PUBLIC for step in send_steps))
    elif not any("text" in step.placeholders for step in ask):
        table.problem("ask", "lacks the question; put `{text}` into it")
    in_answer, grows = table.flag("in_answer", False), table.has("edit")
    reply = DescribedReply(
        question=table.text("question"),
        contains=table.text("contains", words="a text that each right reply contains"),
        ask=ask,
        in_answer=in_answer,
        chunk=_event(reader, table, "edit" if grows else "chunk", "number", in_answer),
        grows=grows,
        end=_event(reader, table, "end", "count", in_answer),
        failed=reader.template(table, "failed"),
        remove=_steps(reader, table, "remove", {"ref"}),
    )
    _report_conflicts(table, reply)
    table.close()
    reader.available = available
    return reply


def _steps(reader: StepReader, table: Table, key: str, extra: set[str]) -> tuple[DescribedStep, ...]:
    steps = [reader.step(one, extra=extra, is_awaited=one.has("expect")) for one in tables_at(table, key)]
    return tuple(with_answer_form(step, reader.framing.acknowledges) for step in steps)


def _is_replaced(step: DescribedStep, constants: Table) -> bool:
    """Return True for a request that only reads values which the operator has given, such as a model."""
    return step.method == "GET" and bool(step.take) and all(map(constants.has, step.take))


def _event(
    reader: StepReader, parent: Table, key: str, number_key: str, in_answer: bool
) -> ReplyEvent | None:
    parent.known.add(key)
    if not parent.has(key):
        return None
    table = parent.section(key)
    event = ReplyEvent(
        match=reader.template(table, "match"),
        text=reader.path(table, "text", "" if key == "end" else None),
        number=reader.path(table, number_key, ""),
    )
    if event.match is None and not in_answer:
        example = '{ type = "delta", reply_to = "{target}" }'
        table.problem("match", f"missing: give the pattern of this event, such as {example}")
    table.close()
    return event


def _report_conflicts(table: Table, reply: DescribedReply) -> None:
    table.known |= {"chunk", "edit"}
    if table.has("chunk") and table.has("edit"):
        table.problem("edit", "give only one of `chunk` and `edit`")
    if reply.end is None and not reply.in_answer:
        table.problem("end", "missing: describe the event that ends a reply, as in `end.match = {...}`")
    elif reply.chunk is None and not (reply.end and reply.end.text):
        table.problem("chunk", "missing: describe `chunk` or `edit`, or give `end.text` for one message")
    if not reply.in_answer:
        return
    if not reply.ask or not reply.ask[-1].method:
        table.problem("in_answer", "needs a request as the last step of `ask`")
    elif reply.ask[-1].expect is not None:
        table.problem("in_answer", "the answer is the reply; remove `expect` from the last step of `ask`")
