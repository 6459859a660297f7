"""Sends text to a Slack incoming webhook, a format that other chats accept too."""

from typing import ClassVar

import msgspec

from canary.config import Destination, Secret
from canary.config.table import Table
from canary.outputs.alerts.attempt import AttemptResult, HttpRequest, Status, refusal_in
from canary.outputs.alerts.notifications import Notification, Stage, headline_of
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import REPEAT_KEY, Receiver, read_repeat, secret_keys
from canary.outputs.text import one_line

FINAL: dict[int, Status] = {400: "refused", 410: "gone"}
"""HTTP statuses after which nothing is retried: Slack cannot use the message, or its channel is archived.

All others can change: a proxy may give a 404 while it is restarted, and a webhook that was renewed gets a new URL.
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


BLOCK_TEXT_MAX = 3000
"""Longest text of a block, in characters.

Source: https://docs.slack.dev/reference/block-kit/composition-objects/text-object
"""


class Slack(Receiver):
    about = "An incoming webhook of Slack, or of a chat that accepts its format."
    keys: ClassVar = {**secret_keys("url", "the URL of the webhook"), **REPEAT_KEY}

    @staticmethod
    def read(table: Table) -> Destination:
        url = table.url_or_secret("url", secret_only=True)
        return Destination(table.key, "slack", (url,), repeat_s=read_repeat(table))

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        return await self.around.sender.send(post_request(address, due))


def post_request(url: Secret, due: DueNotification) -> HttpRequest:
    """Return the request that posts a notification to the secret webhook `url`."""
    body = slack_body(due.notice, due.stage)
    headers = {"Content-Type": "application/json"}
    return HttpRequest(url.reveal(), body, headers, final=FINAL, meanings=MEANINGS, refusal=refusal_in)


def slack_body(notice: Notification, stage: Stage) -> bytes:
    """Return the JSON body of a Slack message about a failure."""
    # Slack shows the blocks. It has no escapes for `*`, `_` and backticks, but does not format `plain_text`. Chats that do not
    # know blocks show `text`.
    headline = headline_of(notice, stage)
    about = one_line(notice.signature)
    plain = f"{headline} {notice.summary}\n{notice.description}\n{about}"
    blocks = [_block("plain_text", plain[:BLOCK_TEXT_MAX])]
    links = _links(notice)
    if 0 < len(links) <= BLOCK_TEXT_MAX:
        blocks.append(_block("mrkdwn", links))
    lines = [f"*{headline}* {_escaped(notice.summary)}", _escaped(notice.description), links, _escaped(about)]
    return msgspec.json.encode({"text": "\n".join(filter(None, lines)), "blocks": blocks})


def _block(form: str, text: str) -> dict[str, object]:
    return {"type": "section", "text": {"type": form, "text": text}}


def _links(notice: Notification) -> str:
    return " · ".join(f"<{_escaped(url)}|{name}>" for name, url in notice.links.items())


def _escaped(text: str) -> str:
    # Some of the text comes from the shard, and must not become a link or a mention such as @everyone.
    for sign, harmless in (("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("@", "@\u200b")):
        text = text.replace(sign, harmless)
    return text
