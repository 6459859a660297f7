"""The heartbeat inside a chat message.

`encode` makes the message, `recognise` finds the heartbeat in a received one.
The message has a custom field with everything that a receiver in another agent needs to expect the next
heartbeat: fleet, epoch, sequence number, period and intended time. If other agents receive the heartbeat, a
report follows: the state of the sender's clock, the node that accepts the heartbeat, and what became of the
heartbeats before it. If the clocks of two machines differ, `early` says so. `failed` names heartbeats that
failed at a receiver, and `errors` marks those whose spans show it. The field also contains the trace context,
and a digest that reveals whether the message was altered.

Versions of canary that do not know the report ignore it. They still find the message intact, because the
digest covers every field, whatever its name.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from math import inf
from typing import Any, TypeGuard
from urllib.parse import quote, unquote

from msgspec import structs

from canary.events import (
    EarlierSend,
    Heartbeat,
    HeartbeatId,
    ReportingHeartbeat,
    SendAnswer,
    SenderReport,
    sender_of,
)

FIELD = "canary"
"""The name of the custom field."""
VERSION = 1
"""The version of the format of the custom field."""

LARGE_CHARS = 4500
"""The length of the text of a large heartbeat. It makes the chat's event larger than 4096 bytes, which is a
memory page and a common buffer size. Stream Chat limits a text to 5000 characters.
"""
FOREIGN = "größer, κόσμε, привет, שלום, 你好, 안녕, 🐤"
"""Letters of two, three and four bytes in UTF-8, in both writing directions. They are in composed form (NFC),
so that a chat that normalises text returns the same.
"""

PERIOD_MS_MAX, DUE_NS_MAX = 10**9, 2**63
"""Numbers beyond these are no heartbeat's. They could not be converted to seconds of a clock."""

REPORT_CHARS_MAX = 400
"""The maximum length of the report. The oldest of the earlier heartbeats are left out of a longer one."""

READ_CHARS_MAX = 10 * REPORT_CHARS_MAX
"""A longer field `report` or `early` is ignored: any member of a channel can send one.

The margin is for later versions.
"""

NAME_CHARS_MAX = 64
"""The maximum length of the name of a node or build in a report. A longer name is cut."""

ANSWERS = {
    "a": SendAnswer.ACCEPTED,
    "r": SendAnswer.REFUSED,
    "u": SendAnswer.UNANSWERED,
    "s": SendAnswer.SKIPPED,
    "w": SendAnswer.WAITING,
}
"""How a report writes what became of an earlier heartbeat."""

EARLY = re.compile(r"\b([0-9a-f]+) ([0-9]{1,12})\b", re.ASCII)
"""One part of the field `early`: a machine whose heartbeats arrive before they were sent, and how many
milliseconds before.
"""

EARLY_MAX = 4
"""The maximum number of machines in the field `early`."""

FAILED_CHARS_MAX = 400
"""The maximum length of the field `failed`."""

FAILED = re.compile(r"([a-z0-9]+\.[a-z0-9-]+)((?: [0-9]{1,9})+)", re.ASCII)
"""One part of the field `failed`: epoch and sender, and the sequence numbers of the heartbeats that
failed.
"""

ERRORS = re.compile(rf"[0-9a-f]{{1,{FAILED_CHARS_MAX}}}", re.ASCII)
"""The field `errors`: a number with a bit for each heartbeat in `failed`, the lowest for the first."""

REPORT_HEAD = re.compile(r"([0-9a-f]*) (-?[0-9]{1,15}) ([0-9]{1,12}|-) ([0-9]{1,9}) (\S+) (\S+)", re.ASCII)
REPORT_ENTRY = re.compile(r"([0-9]{1,9}) ([a-z]) ([0-9]{1,9}) ([0-9]{1,9})(?: (\S+) (\S+))?", re.ASCII)


@dataclass(frozen=True, slots=True)
class Recognised:
    """A heartbeat that was found in a received chat message."""

    id: HeartbeatId
    intact: bool
    """True if id, text and custom field are those that were sent."""
    body: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)
    """The custom field. `read_origin` reads it."""


@dataclass(frozen=True, slots=True)
class Origin:
    """What a heartbeat of another agent states about itself, such as its intended time."""

    seq: int
    due_wall: float
    """The Unix time at which it was due, by the clock of the other agent."""
    period_s: float
    report: SenderReport | None
    """None if the heartbeat carries no report."""


def heartbeat_id(epoch: str, sender: str, seq: int) -> HeartbeatId:
    """Return the id of a heartbeat, such as `k3x9.us-east-1.42`.

    The epoch identifies one run of the agent.
    """
    return HeartbeatId(f"{epoch}.{sender}.{seq}")


def longest_id(sender: str) -> HeartbeatId:
    """Return the longest id that a heartbeat of this sender can have, for sequence numbers below 10**9."""
    # An epoch is a time in milliseconds as hex digits: eleven until the year 2527. A sender needs years for
    # 10**9 heartbeats.
    return heartbeat_id("f" * 11, sender, 10**9 - 1)


def encode(heartbeat: Heartbeat, fleet: str, period_s: float) -> dict[str, Any]:
    """Return a heartbeat as a chat message with the fields `id`, `text`, `silent` and `canary`.

    `silent` asks the chat to send no notifications. `canary` has the sequence number, the intended time and a
    digest. A driver may transmit the fields in another form, but must restore them before it calls
    `recognise`.
    """
    text = _text(heartbeat)
    body: dict[str, Any] = {
        "version": VERSION,
        "fleet": fleet,
        "seq": heartbeat.seq,
        "period_ms": round(period_s * 1000),
        "due_ns": str(round(heartbeat.due_wall * 1e9)),  # text: JavaScript readers round integers above 2**53
        "traceparent": heartbeat.traceparent,
    }
    if isinstance(heartbeat, ReportingHeartbeat):
        body["report"] = _report_text(heartbeat.report)
        if heartbeat.report.early:
            body["early"] = ";".join(
                f"{machine} {_ms(by_s)}" for machine, by_s in heartbeat.report.early[:EARLY_MAX]
            )
        if heartbeat.report.failed:
            body["failed"] = _failed_text(fit_failed(heartbeat.report.failed))
            if heartbeat.report.errors:
                body["errors"] = _errors_text(_read_failed(body["failed"]), heartbeat.report.errors)
    body["digest"] = _digest(heartbeat.id, text, body)
    return {"id": heartbeat.id, "text": text, "silent": True, FIELD: body}


def recognise(message: Mapping[str, Any], fleet: str) -> Recognised | None:
    """Return the heartbeat of `fleet` in a received chat message, or None.

    An invalid message raises no error. The fields `id`, `text` and `canary` must be as `encode` made them;
    other fields are ignored.
    """
    name = find_id(message, fleet)
    if name is None:
        return None
    body = message[FIELD]
    try:
        digest = _digest(name, message.get("text"), {key: body[key] for key in body.keys() - {"digest"}})
    except RecursionError:  # a message nested a thousand levels deep is not as it was sent
        return Recognised(name, intact=False)
    return Recognised(name, digest == body.get("digest"), body)


def find_id(message: Mapping[str, Any], fleet: str) -> HeartbeatId | None:
    """Return the id of the heartbeat that `recognise` would find, or None. The digest is not compared."""
    body, name = message.get(FIELD), message.get("id")
    if not isinstance(body, dict) or not isinstance(name, str) or body.get("fleet") != fleet:
        return None
    return HeartbeatId(name)


def read_origin(heartbeat: Recognised) -> Origin | None:
    """Return what a received heartbeat states about itself.

    None if it was altered, or if its fields are invalid.
    """
    body = heartbeat.body
    try:
        seq, period_ms, due_ns = (int(body[key]) for key in ("seq", "period_ms", "due_ns"))
        is_own_id = heartbeat_id(heartbeat.id.partition(".")[0], sender_of(heartbeat.id), seq) == heartbeat.id
    except IndexError, KeyError, OverflowError, TypeError, ValueError:
        return None
    if not (heartbeat.intact and is_own_id and 0 < period_ms < PERIOD_MS_MAX and 0 <= due_ns < DUE_NS_MAX):
        return None
    text, early, failed = body.get("report"), body.get("early"), body.get("failed")
    report = _read_report(text) if _is_readable(text) else None
    if report is not None and _is_readable(early):
        machines = EARLY.findall(early)[:EARLY_MAX]
        report = structs.replace(report, early=tuple((machine, int(ms) / 1000) for machine, ms in machines))
    if report is not None and isinstance(failed, str):
        names = _read_failed(failed)
        report = structs.replace(report, failed=names, errors=_read_errors(names, body.get("errors")))
    return Origin(seq, due_ns / 1e9, period_ms / 1000, report)


def _is_readable(field: object) -> TypeGuard[str]:
    return isinstance(field, str) and len(field) <= READ_CHARS_MAX


def due_wall(message: Mapping[str, Any], fleet: str) -> float:
    """Return the intended Unix time of the heartbeat of `fleet` in a chat message, or else infinity."""
    body = message.get(FIELD)
    if not isinstance(body, dict) or body.get("fleet") != fleet:
        return inf
    try:
        return float(str(body.get("due_ns"))) / 1e9
    except ValueError, RecursionError:
        return inf


def _text(heartbeat: Heartbeat) -> str:
    text = f"heartbeat {heartbeat.seq} of {heartbeat.sender}"
    if heartbeat.shape.text == "unicode":
        text = f"{text}: {FOREIGN}"
    if heartbeat.shape.size == "large":
        text = text.ljust(LARGE_CHARS, ".")
    return text


def _digest(name: str, text: object, body: Mapping[str, Any]) -> str:
    # The digest reveals whether the message was altered. The order in which the fields arrive does not
    # matter.
    parts = [name, str(text), *(f"{key}={body[key]}" for key in sorted(body))]
    return blake2b("\x00".join(parts).encode(errors="replace"), digest_size=8).hexdigest()


# --- the report for other agents ----------------------------------------------------------------------------
#
# One line of text, because a chat may change numbers and lists, such as `3f2a 0 1500 2 us-1 good-1;1000 a 0
# 35;2000 s 0 0`:
#
#     MACHINE STEP_US ERROR_US LAG_MS NODE BUILD        this heartbeat and its sender; `-` stands for an
#     unknown value AGO_MS ANSWER LAG_MS ANSWERED_MS [NODE BUILD]     each heartbeat before it, the latest
#     first


def _report_text(report: SenderReport) -> str:
    error = "-" if report.error_s is None else str(round(report.error_s * 1e6))
    head = f"{report.machine} {round(report.step_s * 1e6)} {error} {_ms(report.lag_s)}"
    text = f"{head} {_quoted(report.node)} {_quoted(report.build)}"
    for entry in _entry_texts(report):
        if len(text) + 1 + len(entry) > REPORT_CHARS_MAX:
            break
        text += f";{entry}"
    return text


def _entry_texts(report: SenderReport) -> Iterator[str]:
    letters = {answer: letter for letter, answer in ANSWERS.items()}
    for one in report.earlier:
        entry = f"{_ms(one.ago_s)} {letters[one.answer]} {_ms(one.lag_s)} {_ms(one.answered_s)}"
        is_elsewhere = one.answer is SendAnswer.ACCEPTED and (one.node, one.build) != (
            report.node,
            report.build,
        )
        yield f"{entry} {_quoted(one.node)} {_quoted(one.build)}" if is_elsewhere else entry


def _read_report(text: str) -> SenderReport | None:
    first, *entries = text.split(";")
    head = REPORT_HEAD.fullmatch(first)
    earlier = [REPORT_ENTRY.fullmatch(entry) for entry in entries]
    if head is None or not all(entry and entry[2] in ANSWERS for entry in earlier):
        return None
    node, build = _unquoted(head[5]), _unquoted(head[6])
    return SenderReport(
        machine=head[1],
        step_s=int(head[2]) / 1e6,
        error_s=None if head[3] == "-" else int(head[3]) / 1e6,
        lag_s=int(head[4]) / 1000,
        node=node,
        build=build,
        earlier=tuple(
            EarlierSend(
                ago_s=int(entry[1]) / 1000,
                answer=ANSWERS[entry[2]],
                lag_s=int(entry[3]) / 1000,
                answered_s=int(entry[4]) / 1000,
                node=_unquoted(entry[5]) if entry[5] else node,
                build=_unquoted(entry[6]) if entry[6] else build,
            )
            for entry in earlier
            if entry is not None
        ),
    )


def _ms(seconds: float) -> int:
    return max(round(seconds * 1000), 0)


def _quoted(name: str) -> str:
    return quote(name[:NAME_CHARS_MAX], safe="", errors="replace") or "-"


def _unquoted(text: str) -> str:
    return "" if text == "-" else unquote(text)[:NAME_CHARS_MAX]


# --- failed heartbeats, such as `k3x9.us-east-1 42 43;k3x9.us-east-2 42` ------------------------------------


def fit_failed(names: Iterable[HeartbeatId]) -> tuple[HeartbeatId, ...]:
    """Return the first of these ids: as many as one heartbeat can report as failed."""
    found: list[HeartbeatId] = []
    runs, size = set[str](), -1
    for name in names:
        run, _, seq = name.rpartition(".")
        size += len(seq) + 1 + (0 if run in runs else len(run) + 1)
        if size > FAILED_CHARS_MAX:
            break
        runs.add(run)
        found.append(name)
    return tuple(found)


def _failed_text(names: Iterable[HeartbeatId]) -> str:
    runs: dict[str, list[str]] = {}
    for name in names:
        run, _, seq = name.rpartition(".")
        runs.setdefault(run, [run]).append(seq)
    return ";".join(" ".join(words) for words in runs.values())


def _read_failed(text: str) -> tuple[HeartbeatId, ...]:
    if len(text) > FAILED_CHARS_MAX:
        return ()
    found = [part for entry in text.split(";") if (part := FAILED.fullmatch(entry))]
    return tuple(HeartbeatId(f"{part[1]}.{seq}") for part in found for seq in part[2].split())


def _errors_text(failed: Iterable[HeartbeatId], errors: Iterable[HeartbeatId]) -> str:
    marked = set(errors)
    return f"{sum(1 << place for place, name in enumerate(failed) if name in marked):x}"


def _read_errors(failed: Iterable[HeartbeatId], text: object) -> tuple[HeartbeatId, ...]:
    bits = int(text, 16) if isinstance(text, str) and ERRORS.fullmatch(text) else 0
    return tuple(name for place, name in enumerate(failed) if bits >> place & 1)
