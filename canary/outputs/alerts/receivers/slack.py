"""Sends text to a Slack incoming webhook, a format that other chats accept too."""

import re
from collections.abc import Sequence
from typing import ClassVar

import msgspec

from canary.config import Destination, Secret
from canary.config.table import Table
from canary.events import RowState
from canary.outputs.alerts.attempt import AttemptResult, HttpRequest, Status, refusal_in
from canary.outputs.alerts.notifications import Notification, Stage, clipped, headline_of
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import REPEAT_KEY, Receiver, read_repeat, secret_keys
from canary.outputs.text import one_line

FINAL: dict[int, Status] = {400: "refused", 410: "gone"}
"""The HTTP statuses that Slack calls final: it cannot use the message, or its channel is archived.

All others can change: a proxy may give a 404 while it is restarted, and a webhook that was renewed gets a new
URL.
"""

MEANINGS = {
    400: "Slack cannot use the message",
    403: "the workspace does not let this webhook post",
    404: "the webhook or its channel does not exist",
    410: "the channel is archived",
}
"""What Slack means by an HTTP status.

Source: https://api.slack.com/changelog/2016-05-17-changes-to-errors-for-incoming-webhooks
"""


HEADER_MAX, BLOCK_TEXT_MAX, FIELDS_MAX = 150, 3000, 10
"""The longest text of a header and of a section, in characters, and the most fields of a section.

Source: https://docs.slack.dev/reference/block-kit/blocks
"""

RED, YELLOW, GREEN, GREY = "#d92d20", "#eaaa08", "#079455", "#667085"

MARKS = {RowState.OK: "✓", RowState.SLOW: "⏱", RowState.FAILING: "✗", RowState.UNTESTED: "?"}

LINK_ESCAPES = str.maketrans({"<": "%3C", ">": "%3E", "|": "%7C"})

MARKDOWN_ACTIONS = re.compile(r"@(?=[*_])|\](?=\()|<(?=\w+:)")
"""Matches within a mention or a link. Zulip reads `plain_text` as Markdown (`slack_incoming/view.py`)."""

Block = dict[str, object]


class Slack(Receiver):
    about = "Canary posts alerts to an incoming webhook of Slack, or of a chat that accepts its format."
    keys: ClassVar = {**secret_keys("url", "the URL of the webhook"), **REPEAT_KEY}

    @staticmethod
    def read(table: Table) -> Destination:
        url = table.url_or_secret("url", secret_only=True)
        return Destination(table.key, "slack", (url,), repeat_s=read_repeat(table))

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        return await self.around.sender.send(post_request(address, due))


def post_request(url: Secret, due: DueNotification) -> HttpRequest:
    """Return the request that posts a notification to the secret webhook `url`."""
    body = (_plain_body if due.is_plain else slack_body)(due.notice, due.stage)
    headers = {"Content-Type": "application/json"}
    return HttpRequest(url.reveal(), body, headers, final=FINAL, meanings=MEANINGS, refusal=refusal_in)


def slack_body(notice: Notification, stage: Stage) -> bytes:
    """Return the JSON body of a Slack message about a failure."""
    # Slack and Zulip show `blocks`; Mattermost and Rocket.Chat show `text`. Only an attachment has a colour.
    # Slack may fold it, and Mattermost shows no blocks in it, so it has only the last line.
    word, links, about = headline_of(notice, stage), _links(notice), _escaped(one_line(notice.signature))
    title = f"{word} {notice.summary}"
    above = [title, *notice.above] if len(_inert(title)) > HEADER_MAX else notice.above
    fields = [_plain(f"{MARKS[row.state]} {row.name}\n{row.text}") for row in notice.rows]
    blocks: list[Block] = [{"type": "header", "text": _plain(clipped(title, HEADER_MAX), HEADER_MAX)}]
    blocks += _sections(above)
    for first in range(0, len(fields), FIELDS_MAX):
        blocks.append({"type": "section", "fields": fields[first : first + FIELDS_MAX]})
    blocks += _sections(notice.below)
    for text in _joined([link.replace("&", "&amp;") for link in links], " · "):
        blocks.append({"type": "section", "text": {"type": "mrkdwn", "text": text}})

    lines = [f"*{word}* {_escaped(notice.summary)}", *map(_escaped, notice.lines), " · ".join(links), about]
    attachment = {"color": _colour(notice), "text": about[:BLOCK_TEXT_MAX]}
    text = "\n".join(filter(None, lines))
    return msgspec.json.encode({"text": text, "blocks": blocks, "attachments": [attachment]})


def _plain_body(notice: Notification, stage: Stage) -> bytes:
    lines = f"{headline_of(notice, stage)} {notice.summary}", notice.description, one_line(notice.signature)
    return msgspec.json.encode({"text": "\n".join(map(_escaped, lines))})


def _colour(notice: Notification) -> str:
    if notice.about == "test" or notice.is_unobserved:
        return GREY
    if notice.over:
        return GREEN
    return YELLOW if notice.is_mild or notice.is_recovering else RED


def _plain(text: str, length: int = BLOCK_TEXT_MAX) -> Block:
    # Slack has no escapes for `*`, `_` and backticks, but does not format `plain_text`.
    return {"type": "plain_text", "text": _inert(text)[:length], "emoji": False}


def _sections(lines: Sequence[str]) -> list[Block]:
    return [{"type": "section", "text": _plain(text)} for text in _joined(lines, "\n")]


def _joined(parts: Sequence[str], separator: str) -> list[str]:
    """Join whole parts to texts that each fit a block. A part that is empty or too long is left out."""
    texts: list[str] = []
    for part in filter(None, parts):
        if texts and len(texts[-1] + separator + part) <= BLOCK_TEXT_MAX:
            texts[-1] += separator + part
        elif len(part) <= BLOCK_TEXT_MAX:
            texts.append(part)
    return texts


def _links(notice: Notification) -> list[str]:
    # `&` stays, because Rocket.Chat would keep `&amp;` in the address.
    return [f"<{url.translate(LINK_ESCAPES)}|{name}>" for name, url in notice.links.items()]


def _inert(text: str) -> str:
    return MARKDOWN_ACTIONS.sub("\\g<0>\u200b", text)


def _escaped(text: str) -> str:
    # Some of the text comes from the shard, and must not become a link or a mention such as @everyone.
    for sign, harmless in (("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("@", "@\u200b")):
        text = text.replace(sign, harmless)
    return _inert(text)
