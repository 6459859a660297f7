"""Reads the description of a chat from the tables of a shard.

Each problem is reported with its line and a remedy.
"""

import re
from dataclasses import replace
from typing import Any

from canary.config.table import Table
from canary.drivers.custom.description import (
    PUBLIC,
    THE_SECRET,
    Description,
)
from canary.drivers.custom.framings import PRESETS
from canary.drivers.custom.framings.framing import Framing
from canary.drivers.custom.limits import read_limits
from canary.drivers.custom.reading.conflicts import report_conflicts
from canary.drivers.custom.reading.connection import read_connect, read_ping, read_subscribe
from canary.drivers.custom.reading.events import read_events
from canary.drivers.custom.reading.heartbeats import read_send, with_receive
from canary.drivers.custom.reading.lists import read_history, read_members, read_old_messages, read_room_list
from canary.drivers.custom.reading.login import read_accounts, read_login, read_logout, read_register
from canary.drivers.custom.reading.reply import read_reply
from canary.drivers.custom.reading.step import OF_RECIPIENT, StepReader, check_new_placeholder, tables_at
from canary.drivers.tags import TEXT_MAX_MIN


def read_description(shard: Table) -> tuple[Description, bool]:
    """Return the description in a shard's table, and whether it uses the shard's secret.

    Problems are added to the table's reader. The result is then not usable.
    """
    preset = shard.choice("preset", tuple(PRESETS), Framing.name)
    problems = shard.reader.problems
    problems_before = len(problems)
    reader = StepReader(shard, PRESETS.get(preset, Framing))
    description = _description(reader)
    if preset not in PRESETS:
        del problems[problems_before:]  # the steps were read by the rules of another preset
    signs = reader.framing.uses_secret or description.jwt is not None
    return description, signs or ("secret" in reader.used and not description.accounts)


def _description(reader: StepReader) -> Description:
    shard = reader.shard
    values = _values(reader)
    register = read_register(reader)
    login, jwt = read_login(reader)
    logout = read_logout(reader, login) if shard.has("logout") else None
    of_user = {*reader.available}
    room_list = read_room_list(reader) if shard.has("room_list") else None
    create = tuple(reader.step(table, is_http=True, extra={"room"}) for table in tables_at(shard, "create"))
    room_names = frozenset({"room", *reader.available - of_user})
    connect = read_connect(reader, values, room_names)
    reader.available |= {"room"}
    subscribe, confirm = read_subscribe(reader)
    reader.offer_recipient(reader.available - room_names - {*values, "secret", "uuid", "traceparent"})
    of_session = {*reader.available}
    send_steps, ack, stores, echo = read_send(reader)
    # Only the answer to one message has what the other steps take.
    reader.available = of_session.union(*(step.take.keys() - PUBLIC for step in send_steps if step.once))
    history = read_history(reader, shard.section("history")) if shard.has("history") else None
    reader.available = of_session - reader.of_recipient
    old_messages = read_old_messages(reader, of_user - {*values}) if shard.has("old_messages") else None
    members = read_members(reader) if shard.has("members") else None
    ping, events = read_ping(reader), read_events(reader, send_steps)
    reply = read_reply(reader, send_steps) if shard.has("reply") else None
    of_recipient = {name.removeprefix(OF_RECIPIENT) for name in reader.used & reader.of_recipient}
    if of_recipient:
        of_recipient.add("user")
        echo = False
        connect = replace(connect, overlap=bool(connect.overlap))
    description = Description(
        framing=reader.framing,
        values=values | reader.variables,
        user=reader.template_text(shard, "user", "{canary}", only={"canary", "short"}),
        rooms=_rooms(shard),
        text_max=_text_max(shard),
        verbatim=shard.flag("verbatim", True),
        register=register,
        login=login,
        jwt=jwt,
        connect=connect,
        subscribe=subscribe,
        confirm=confirm,
        send=send_steps[-1],
        ack=ack,
        stores=stores,
        echo=echo,
        receive=None,
        ping=ping,
        history=history,
        events=events,
        private=frozenset({*reader.private, *reader.variables}),
        create=create,
        before_send=send_steps[:-1],
        of_recipient=frozenset(of_recipient),
        accounts=read_accounts(shard),
        old_messages=old_messages,
        ignored_cookies=_ignored_cookies(shard),
        room_list=room_list,
        members=members,
        logout=logout,
        reply=reply,
    )
    description = with_receive(reader, description)
    if description.deletes_by_id:
        description = replace(description, deletion=events["delete"].arrives)
    report_conflicts(shard, description)
    return _with_limits(description, shard.section("limits"))


def _values(reader: StepReader) -> dict[str, Any]:
    table = reader.shard.section("values")
    values = {}
    for name, given in table.values.items():
        values[name] = reader.template(table, name, only={"secret"} if given == THE_SECRET else set())
        check_new_placeholder(table, name, name)
    for name, meaning in reader.framing.needs.items():
        if name not in values:
            table.problem(name, f'missing: the preset needs {meaning}; write `values = {{ {name} = "..." }}`')
    reader.available |= {*values, *reader.framing.needs}
    return values


def _with_limits(description: Description, table: Table) -> Description:
    limited = replace(
        description,
        limits=read_limits(table),
        limit_header=table.text("header", ""),
        login_period_s=table.duration("login_period", 0.0),
    )
    table.close()
    return limited


def _ignored_cookies(shard: Table) -> tuple[str, ...]:
    names = shard.texts("ignored_cookies", ())
    if any(re.search(r"[\s,;=]", name) for name in names):
        shard.warn("ignored_cookies", 'no cookie has such a name; list each name by itself, as in ["a", "b"]')
    return names


def _rooms(shard: Table) -> tuple[str | int, ...]:
    shard.known.add("rooms")
    form = {"type": "array", "items": {"type": ["string", "integer"]}}
    shard.note("rooms", "a list of names or of numbers", (), form)
    rooms = shard.values.get("rooms")
    if isinstance(rooms, list) and rooms and all(type(room) is int for room in rooms):
        return tuple(dict.fromkeys(rooms))
    return tuple(map(str.strip, shard.names("rooms"))) if shard.has("rooms") else ()


def _text_max(shard: Table) -> int | None:
    limit = shard.count("text_max", TEXT_MAX_MIN)
    if limit < TEXT_MAX_MIN:
        shard.problem(
            "text_max", f"a heartbeat needs {TEXT_MAX_MIN} characters; allow the test clients longer messages"
        )
    return limit if shard.has("text_max") else None
