"""Reads the table `events`, which describes the functions besides new messages."""

from collections.abc import Sequence
from typing import NamedTuple

from canary.config.table import Table
from canary.drivers.custom.description import (
    DescribedEvent,
    DescribedStep,
)
from canary.drivers.custom.reading.step import METHODS, StepReader, with_answer_form
from canary.drivers.custom.templates import placeholders


class EventRules(NamedTuple):
    """What the table of one function in `events` may contain."""

    placeholders: tuple[str, ...]
    """Those that it has besides the placeholders of every step."""
    has_stop: bool = False
    """Whether it may have the step `stop`, which undoes it."""
    may_be_connecting: bool = False
    """Whether it may have no frame and no request, because connecting causes the event."""


EVENTS = {
    "edit": EventRules(("target", "text")),
    "delete": EventRules(("target",)),
    "reaction": EventRules(("target",)),
    "thread": EventRules(("target", "text")),
    "read_marker": EventRules(("target",)),
    "typing": EventRules((), has_stop=True),
    "presence": EventRules(("text",), has_stop=True, may_be_connecting=True),
}
"""The functions that `events` can describe."""


def read_events(reader: StepReader, send_steps: Sequence[DescribedStep]) -> dict[str, DescribedEvent]:
    section = reader.shard.section("events")
    section.known |= {*EVENTS}
    events = {name: _event(reader, section.section(name), name) for name in EVENTS if section.has(name)}
    section.close()
    has_target = any("target" in step.take or "uuid" in step.placeholders for step in send_steps)
    for name, event in events.items():
        step = event.step
        uses_target = "target" in placeholders([step.frame, step.body, step.url, event.arrives])
        if uses_target and "target" in EVENTS[name].placeholders and not has_target:
            remedy = (
                'add `take = { target = "PATH" }` to `send`, with the place of the id in the answer, '
                "or send `{uuid}` as the id"
            )
            section.problem(name, f"`{{target}}` is the id of a message, which is not known; {remedy}")
    return events


def _event(reader: StepReader, table: Table, name: str) -> DescribedEvent:
    rules = EVENTS[name]
    extra = {*rules.placeholders, "ref"}
    arrives = reader.template(table, "arrives", extra)
    if arrives is None:
        table.problem(
            "arrives",
            'missing: give the message that the other clients get, such as ["edited", { id = "{target}" }]',
        )
    elif {*placeholders(arrives)} <= {"room", *reader.shard.section("values")}:
        own = " or ".join(f"`{{{placeholder}}}`" for placeholder in (*rules.placeholders, "user"))
        table.problem("arrives", f"fits the events of other users too; put {own} into it")
    stop = None
    if rules.has_stop and table.has("stop"):
        table.known.add("stop")
        stop = with_answer_form(
            reader.step(table.section("stop"), extra={"ref"}), reader.framing.acknowledges
        )
    if rules.may_be_connecting and not table.any_of("frame", *METHODS):
        table.close()
        return DescribedEvent(DescribedStep(f"events.{name}"), arrives, stop)
    step = with_answer_form(reader.step(table, extra=extra), reader.framing.acknowledges)
    return DescribedEvent(step, arrives, stop)
