"""The defects that the build `broken` can have.

Each breaks one function of the chat, and leaves plain messages working. A defect has the name of its
function, with a suffix if the function has several.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Any

from cluster.protocol import parse_rfc3339

Document = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Defect:
    """What a defect changes. The default of each field is the behaviour of a good build."""

    effect: str
    """One sentence for the reference."""
    is_local: Callable[[Document], bool] = lambda event: False
    """Whether a live event reaches only the clients of the node that caused it."""
    failing_call: str = ""
    """The call that is answered with status 500."""
    answers: Mapping[str, Callable[[Document, Document], Document]] = field(default_factory=dict)
    """By the name of a call: takes its arguments and its answer, and returns the fields that the answer has
    instead.
    """
    is_found: Callable[[bool], bool] = lambda is_match: is_match
    """Whether a search returns a message, given whether it matches."""
    download: Callable[[bytes], bytes] = lambda data: data
    """What a download returns for the content of a file."""
    webhook_secret: Callable[[str], str | None] = lambda secret: secret
    """The key that signs webhooks, given the right one. None: no webhook is sent."""
    counts_unread: bool = True
    forgets_members: bool = True
    idle_max_s: float = inf
    """A websocket that had no event for this long gets no more."""


def _of_type(*prefixes: str) -> Callable[[Document], bool]:
    return lambda event: event["type"].startswith(prefixes)


def _is_reply(event: Document) -> bool:
    return event["type"] == "message.new" and bool(event["message"].get("parent_id"))


def _is_direct(event: Document) -> bool:
    return event["type"] == "message.new" and ":!members-" in event["cid"]


def _is_invitation(*, to_new_channel: bool) -> Callable[[Document], bool]:
    def matches(event: Document) -> bool:
        if event["type"] != "notification.added_to_channel":
            return False
        # The first members of a channel have joined at the time of its creation.
        joined_ns = parse_rfc3339(event["member"]["created_at"])
        is_new_channel = joined_ns == parse_rfc3339(event["channel"]["created_at"])
        return is_new_channel == to_new_channel

    return matches


def _no_channels_of_member(arguments: Document, answer: Document) -> Document:
    conditions = arguments.get("filter_conditions") or {}
    return {"channels": []} if "members" in conditions else {}


def _only_silent_messages(arguments: Document, answer: Document) -> Document:
    return {"events": [event for event in answer["events"] if event.get("message", {}).get("silent")]}


DEFECTS = {
    "channel_list": Defect(
        "A query for the channels of a member returns none.",
        answers={"QueryChannels": _no_channels_of_member},
    ),
    "history": Defect(
        "A query of a channel returns no messages.", answers={"QueryChannel": lambda *_: {"messages": []}}
    ),
    "edit": Defect("Edits do not reach other nodes.", _of_type("message.updated")),
    "delete": Defect("Deletions of messages do not reach other nodes.", _of_type("message.deleted")),
    "reaction": Defect("Reactions do not reach other nodes.", _of_type("reaction.")),
    "thread": Defect("Replies in threads do not reach other nodes.", _is_reply),
    "read_marker": Defect("Read markers do not reach other nodes.", _of_type("message.read")),
    "unread_count": Defect("New messages are announced with an unread count of 0.", counts_unread=False),
    "typing": Defect("Typing indicators do not reach other nodes.", _of_type("typing.")),
    "presence": Defect("Changes of presence do not reach other nodes.", _of_type("user.presence.")),
    "new_channel": Defect(
        "Members on other nodes are not notified of a new channel.", _is_invitation(to_new_channel=True)
    ),
    "direct_message": Defect("Direct messages do not reach other nodes.", _is_direct),
    "member_added": Defect(
        "A user on another node is not notified that it was added.", _is_invitation(to_new_channel=False)
    ),
    "member_removed": Defect(
        "The node that removed a member goes on notifying it of new messages.", forgets_members=False
    ),
    "attachment": Defect("A download lacks the last byte of the file.", download=lambda data: data[:-1]),
    "attachment_upload": Defect("An upload is answered with status 500.", failing_call="UploadFile"),
    "search": Defect("A search finds nothing.", is_found=lambda _: False),
    "search_all": Defect("A search finds every message.", is_found=lambda _: True),
    "catch_up": Defect(
        "A replay contains nothing but silent messages, such as heartbeats.",
        answers={"Sync": _only_silent_messages},
    ),
    "idle_session": Defect(
        "A websocket that had no event for 75 seconds gets only health checks from then on.", idle_max_s=75.0
    ),
    "webhook": Defect("No webhooks are sent.", webhook_secret=lambda _: None),
    "webhook_signature": Defect(
        "Webhooks are signed with a wrong key.", webhook_secret=lambda secret: secret[::-1]
    ),
}
