"""Writes a notification for one service of Apprise, within that service's limit.

Apprise would cut a long text at its end, where the links and the id are. So whole lines are left out instead.
"""

import re
from collections.abc import Iterator
from enum import IntEnum, auto
from typing import TYPE_CHECKING, NamedTuple

from canary.events import RowState
from canary.outputs.alerts.notifications import Notification, Stage, clipped, headline_of
from canary.outputs.alerts.receivers.apprise_services import if_unchanged, is_teams

if TYPE_CHECKING:
    from apprise import NotifyBase


class AppriseMessage(NamedTuple):
    title: str
    body: str
    body_format: str


class _LineRank(IntEnum):
    """The kinds of lines, the most important first."""

    ID = auto()
    PLACE = auto()
    NEXT_STEP = auto()
    NEWS = auto()
    RUNBOOK = auto()
    FINDING = auto()
    MAIN_LINK = auto()
    DETAIL = auto()
    FURTHER_LINK = auto()


LINK_RANKS = {"runbook": _LineRank.RUNBOOK, "live page": _LineRank.MAIN_LINK, "trace 1": _LineRank.MAIN_LINK}


class _Line(NamedTuple):
    rank: _LineRank
    text: str
    url: str = ""


def message_for(service: NotifyBase, notice: Notification, stage: Stage) -> AppriseMessage:
    """Return the fullest message that the service sends uncut, or else the shortest."""
    for title, lines in _ever_shorter(notice, stage):
        message = _plain(_inert(title), lines)
        if is_teams(service):
            with if_unchanged():
                message = _card(message.title, lines)
        if _fits(service, message):
            break
    return message


def _ever_shorter(notice: Notification, stage: Stage) -> Iterator[tuple[str, list[_Line]]]:
    title, lines = f"{headline_of(notice, stage)} {notice.summary}", _lines(notice)
    while lines:
        yield title, lines
        lines.remove(max(reversed(lines), key=lambda line: line.rank))
    # In an SMS, the title counts too.
    for length in range(len(title), 0, -1):
        yield clipped(title, length), [_Line(_LineRank.ID, notice.subject)]


def _lines(notice: Notification) -> list[_Line]:
    ranks = dict.fromkeys(notice.remarks, _LineRank.DETAIL)
    ranks |= {notice.next_step: _LineRank.NEXT_STEP, notice.news: _LineRank.NEWS}
    if brief := notice.brief:
        ranks |= {brief.where: _LineRank.PLACE, brief.changed: _LineRank.NEWS}
        for row, text in zip(brief.rows, brief.row_lines, strict=True):
            ranks[text] = _LineRank.DETAIL if row.state is RowState.OK else _LineRank.FINDING
    lines = [_Line(ranks.get(text, _LineRank.FINDING), text) for text in notice.lines]
    for name, url in notice.links.items():
        lines.append(_Line(LINK_RANKS.get(name, _LineRank.FURTHER_LINK), name.capitalize(), url))
    return [*lines, _Line(_LineRank.ID, notice.signature)]


def _plain(title: str, lines: list[_Line]) -> AppriseMessage:
    texts = (f"{text}: {url}" if url else _inert(text) for _, text, url in lines)
    return AppriseMessage(title, "\n".join(texts), "text")


def _card(title: str, lines: list[_Line]) -> AppriseMessage:
    # A card of Teams links only `[title](url)`, and begins a new line only after an empty one.
    from apprise.conversion import text_to_markdown

    texts = []
    for _, text, url in lines:
        escaped = text_to_markdown(_inert(text))  # type: ignore[no-untyped-call]  # Apprise has no types here
        target = url.replace("(", "%28").replace(")", "%29")
        texts.append(f"[{escaped}]({target})" if url else escaped)
    return AppriseMessage(title, "\n\n".join(texts), "markdown")


def _fits(service: NotifyBase, message: AppriseMessage) -> bool:
    if service.overflow_mode != "truncate":  # the operator's choice, in the URL
        return True
    line_count = len(message.body.splitlines()) + (service.title_maxlen <= 0)
    if 0 < service.body_max_line_count < line_count:
        return False
    # The limit applies after Apprise has escaped the text and added the title, which no public method shows.
    with if_unchanged():
        return len(list(service._build_send_calls(**message._asdict(), overflow="split"))) == 1
    return bool(len(f"{message.title}\r\n{message.body}") <= service.body_maxlen)


def _inert(text: str) -> str:
    # Text from the shard must not become a mention such as @everyone or <users/all>, or a link.
    return re.sub(r"[@<\]]", "\\g<0>\u200b", text)
