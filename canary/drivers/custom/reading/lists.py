"""Reads the steps that list messages, rooms or members."""

from canary.config.table import Table
from canary.drivers.custom.description import (
    DescribedHistory,
    DescribedStep,
    Members,
    OldMessages,
    RoomList,
)
from canary.drivers.custom.reading.step import StepReader, with_answer_form
from canary.drivers.custom.templates import placeholders

LIMIT = 50
"""The default number of messages that a lookup asks for."""


def read_history(reader: StepReader, table: Table) -> DescribedHistory:
    """Read a step that lists the messages or the members of a room."""
    path = reader.path(table, "list", ".")
    limit = table.count("limit", LIMIT, 1000)
    each = reader.template(table, "each", only={"room"}) if table.has("frame") else None
    count = reader.path(table, "count", "")
    if count and each is None:
        table.problem("count", "has no effect without `each`; add that, or remove this key")
    step = _listing_step(reader, table, {"limit", "room"})
    is_known = table.has("limit") or "limit" in step.placeholders
    return DescribedHistory(step, path, limit if is_known else None, each, count)


def _listing_step(reader: StepReader, table: Table, extra: set[str]) -> DescribedStep:
    is_frame = table.has("frame")
    if is_frame and not (table.has("expect") or reader.framing.acknowledges):
        table.problem("frame", "needs `expect`, by which the reply is recognised")
    step = reader.step(table, extra=extra | {"ref"} if is_frame else extra)
    if step.take:
        table.problem("take", "has no use here; remove it")
    return with_answer_form(step, reader.framing.acknowledges)


def read_room_list(reader: StepReader) -> RoomList:
    table = reader.shard.section("room_list")
    path = reader.path(table, "list", ".")
    id_path, names = reader.path(table, "id", None), table.names("names")
    for name in names:
        table.check_path("names", name)
    id_pattern = reader.template_text(table, "id_pattern", "", only=set())
    step = _listing_step(reader, table, set())
    return RoomList(DescribedHistory(step, path, None), id_path, names, id_pattern)


def read_members(reader: StepReader) -> Members:
    table = reader.shard.section("members")
    name, own = reader.path(table, "name", None), reader.template(table, "own")
    cost = table.text("cost", "The chat may notify them of each one.")
    return Members(read_history(reader, table), name, own, cost)


def read_old_messages(reader: StepReader, of_login: set[str]) -> OldMessages:
    """Read the table `old_messages`. `of_login` are the placeholders that exist after the login."""
    table = reader.shard.section("old_messages")
    path = reader.path(table, "list", ".")
    id_path = reader.path(table, "id", None)
    limit = table.count("limit", LIMIT, 1000)
    of_user = of_login - {"secret", "uuid", "traceparent"}
    own = reader.template(table, "own", only=of_user)
    if not isinstance(own, dict) or not any(placeholders(list(own.values()))):
        example = '{ author = "{user}" }'
        table.problem("own", f"must name the author, since any user can copy a heartbeat: {example}")
    step = reader.step(table, is_http=True, extra={"limit", "page", "offset"})
    if step.take:
        table.problem("take", "has no use here; remove it")
    if step.method and step.placeholders.isdisjoint({"page", "offset"}):
        table.problem(step.method.lower(), "must have `{page}` or `{offset}`, to reach the old messages")
    return OldMessages(DescribedHistory(step, path, limit), id_path, own)
