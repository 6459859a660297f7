"""The request for each action of a probe, as Stream's own clients make it.

No message causes a push notification.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any

import httpx
import msgspec

from canary.drivers import probes
from canary.drivers.calls import decode_acknowledgement
from canary.drivers.probes import FIELD, Action, FunctionOff
from canary.drivers.stream.answers import (
    ChannelState,
    ChannelStates,
    MessageAnswer,
    StreamMessage,
    messages_in,
)
from canary.drivers.stream.api import CHAT, INVALID_INPUT, Version, channel_path, message_path, problem_of
from canary.drivers.stream.client import as_members
from canary.drivers.stream.pacing import PacedEndpoint
from canary.drivers.stream.signals import EDIT_FIELD, member_key

NOT_ALLOWED = (17, 70)
"""The error codes of a missing permission."""
NOT_SUPPORTED = (18, 19)
"""The error codes of an event or a feature that the channel type has switched off."""
SWITCHED_OFF = re.compile(r"\bdisabled\b|\bnot (enabled|supported|allowed)\b", re.IGNORECASE)
"""The same in the message of an input error."""
FILE_TYPE = re.compile(r"\b(file type|content.type|mime|extensions?)\b", re.IGNORECASE)
"""What the message of an input error names if the application does not allow the type of an uploaded file."""
FILE_TYPE_REMEDY = "allow `.bin` and `application/octet-stream` in the application's `file_upload_config`"
PAGE = 25
"""The number of messages that Stream's clients read when they open a channel."""


@dataclass(frozen=True, slots=True)
class Actor:
    """The user that performs an action."""

    name: str
    team: Mapping[str, Any]
    """`canary.drivers.stream.client.team_of`."""
    watch: Mapping[str, str]
    """The query that names the user's open connection. Empty if it has none."""


@dataclass(frozen=True, slots=True)
class StreamRequest:
    """One call for an action, and what its answer means."""

    method: str
    path: str
    body: Callable[[Version], Mapping[str, Any] | bytes] | None = None
    query: Mapping[str, str] | None = None
    content_type: str = "application/json"
    key: str = ""
    """`Performed.key`."""
    read: Callable[[httpx.Response], Mapping[str, Any]] | None = None
    """Returns the other fields of `Performed` from a successful answer.

    None if the answer does not matter.
    """


@dataclass(frozen=True, slots=True)
class RestAction:
    """How an action is performed, and what it needs of the channel type."""

    request: Callable[[Any, Actor], StreamRequest]
    permission: str
    """The permission that the user's role needs, for the remedy if the chat refuses."""
    switch: str = ""
    """The setting of the channel type that must be on."""
    by_server: bool = False
    """Whether it only cleans up, so that the server's token is used if there is one."""
    endpoint: PacedEndpoint | None = None
    """The limit against which its calls are counted, if probes can reach it."""

    def refusal(self, action: Action, response: httpx.Response) -> FunctionOff | None:
        """Return the error if an answer says that the function is switched off or not permitted."""
        problem = problem_of(response)
        if (
            isinstance(action, probes.Upload)
            and problem.code == INVALID_INPUT
            and FILE_TYPE.search(problem.message)
        ):
            return FunctionOff(problem.text, FILE_TYPE_REMEDY)
        is_off = problem.code == INVALID_INPUT and self.switch and SWITCHED_OFF.search(problem.message)
        if is_off or problem.code in NOT_SUPPORTED:
            return switched_off(self.switch, action.channel, problem.text)
        if problem.code in NOT_ALLOWED:
            kind = action.channel.partition(":")[0]
            permissions = f"the permission `{self.permission}`"
            if isinstance(action, probes.Post) and action.file:
                permissions = f"the permissions `{self.permission}` and `create-attachment`"
            remedy = f"give the test clients' role {permissions} for the channel type `{kind}`"
            return FunctionOff(problem.text, remedy)
        return None


def switched_off(switch: str, channel: str, reason: str) -> FunctionOff:
    """Return the error for a function that the type of `channel` has switched off.

    `switch` is empty if it is unknown.
    """
    what = f"`{switch}`" if switch else "this function"
    return FunctionOff(reason, f"switch {what} on for the channel type `{channel.partition(':')[0]}`")


class _SearchResult(msgspec.Struct):
    message: StreamMessage | None = None


class _Results(msgspec.Struct):
    results: list[_SearchResult]


class _Uploaded(msgspec.Struct):
    file: str


def decode[T](response: httpx.Response, kind: type[T]) -> T:
    """Return the body of a successful answer as `kind`. Raises the errors of `Driver.send` otherwise."""
    return decode_acknowledgement(response, kind, CHAT, lambda response: problem_of(response).text)


def _found_probes(messages: list[StreamMessage]) -> dict[str, Any]:
    return {"found": frozenset(message.field(FIELD) for message in messages) - {""}}


def _acceptance_reader(name: str, text: str) -> Callable[[httpx.Response], Mapping[str, Any]]:
    def read(response: httpx.Response) -> Mapping[str, Any]:
        decode(response, MessageAnswer).message.require_accepted(name, text, response.status_code)
        return {"ref": name}

    return read


def _send(action: probes.Post | probes.Reply, **fields: Any) -> StreamRequest:
    def body(version: Version) -> dict[str, Any]:
        message = {"id": action.id, "text": action.text, **fields, **version.custom(FIELD, action.id)}
        return {"message": message, "skip_push": True, "skip_enrich_url": True}

    path = f"{channel_path(action.channel)}/message"
    return StreamRequest("POST", path, body, key=action.id, read=_acceptance_reader(action.id, action.text))


def _post(action: probes.Post, _: Actor) -> StreamRequest:
    if action.file:
        return _send(action, attachments=[{"type": "file", "asset_url": action.file}])
    return _send(action)


def _reply(action: probes.Reply, _: Actor) -> StreamRequest:
    return _send(action, parent_id=action.target)


def _open_direct(action: probes.PostDirect, actor: Actor) -> StreamRequest:
    # The chat derives the id from the members. `ref` is the conversation, to which a `Post` follows.
    def read(response: httpx.Response) -> dict[str, Any]:
        return {"ref": decode(response, ChannelState).channel.cid}

    query = {"data": {"members": as_members([actor.name, action.to.name]), **actor.team}, "state": False}
    type_path = channel_path(action.channel).rpartition("/")[0]
    return StreamRequest("POST", f"{type_path}/query", lambda _: query, read=read)


def _list_channels(action: probes.ListChannels, actor: Actor) -> StreamRequest:
    def read(response: httpx.Response) -> dict[str, Any]:
        return {"found": frozenset(state.channel.cid for state in decode(response, ChannelStates).channels)}

    # With the `cid`, the channel is on the first page however many the user has.
    conditions = {"members": {"$in": [actor.name]}, "cid": {"$in": [action.channel]}}
    query = {"filter_conditions": conditions, "state": True, "watch": False, "message_limit": 1}
    return StreamRequest("POST", "/channels", lambda _: query, read=read)


def _read_history(action: probes.ReadHistory, _: Actor) -> StreamRequest:
    return StreamRequest(
        "POST",
        f"{channel_path(action.channel)}/query",
        lambda _: {"state": True, "watch": False, "messages": {"limit": PAGE}},
        read=lambda answer: _found_probes(messages_in(decode(answer, ChannelState).messages)),
    )


def _search(action: probes.Search, _: Actor) -> StreamRequest:
    def read(response: httpx.Response) -> dict[str, Any]:
        return _found_probes(
            [result.message for result in decode(response, _Results).results if result.message]
        )

    payload = {"filter_conditions": {"cid": {"$in": [action.channel]}}, "query": action.word, "limit": PAGE}
    return StreamRequest(
        "GET", "/search", query={"payload": msgspec.json.encode(payload).decode()}, read=read
    )


def _edit(action: probes.Edit, _: Actor) -> StreamRequest:
    # A partial update names custom fields in the same way in both versions.
    body = {"set": {"text": action.text, EDIT_FIELD: action.id}, "skip_push": True, "skip_enrich_url": True}
    read = _acceptance_reader(action.target, action.text)
    return StreamRequest("PUT", message_path(action.target), lambda _: body, key=action.id, read=read)


def _delete(action: probes.Delete, _: Actor) -> StreamRequest:
    return StreamRequest("DELETE", message_path(action.target), query={"hard": "true"}, key=action.target)


def _react(action: probes.React, _: Actor) -> StreamRequest:
    def body(version: Version) -> dict[str, Any]:
        return {"reaction": {"type": "like", **version.custom(FIELD, action.id)}, "skip_push": True}

    return StreamRequest("POST", f"{message_path(action.target)}/reaction", body, key=action.id)


def _mark_read(action: probes.MarkRead, actor: Actor) -> StreamRequest:
    path = f"{channel_path(action.channel)}/read"
    key = member_key(action.channel, actor.name)
    return StreamRequest("POST", path, lambda _: {"message_id": action.target}, key=key)


def _typing(kind: str) -> Callable[[Action, Actor], StreamRequest]:
    def request(action: Action, actor: Actor) -> StreamRequest:
        path = f"{channel_path(action.channel)}/event"
        key = member_key(action.channel, actor.name)
        return StreamRequest("POST", path, lambda _: {"event": {"type": kind}}, key=key)

    return request


def _create_channel(action: probes.CreateChannel, actor: Actor) -> StreamRequest:
    invited = [member.name for member in action.members if member.name != actor.name]
    members = as_members([actor.name, *invited])

    def body(version: Version) -> dict[str, Any]:
        # A sweep deletes only a channel with the custom field.
        return {
            "data": {"members": members, **actor.team, **version.custom(FIELD, action.id)},
            "state": False,
        }

    return StreamRequest("POST", f"{channel_path(action.channel)}/query", body, key=action.channel)


def _delete_channel(action: probes.DeleteChannel, _: Actor) -> StreamRequest:
    return StreamRequest("DELETE", channel_path(action.channel), query={"hard_delete": "true"})


def _add_member(action: probes.AddMember, _: Actor) -> StreamRequest:
    body = {"add_members": as_members([action.member.name])}
    return StreamRequest("POST", channel_path(action.channel), lambda _: body, key=action.channel)


def _remove_member(action: probes.RemoveMember, _: Actor) -> StreamRequest:
    return StreamRequest(
        "POST", channel_path(action.channel), lambda _: {"remove_members": [action.member.name]}
    )


def _join(action: probes.Join, actor: Actor) -> StreamRequest:
    body = {"watch": bool(actor.watch), "state": False}
    return StreamRequest("POST", f"{channel_path(action.channel)}/query", lambda _: body, actor.watch)


@dataclass(frozen=True, slots=True)
class StopWatching(Action):
    """Undo `Join`. Only this driver has this action."""


def _stop_watching(action: StopWatching, actor: Actor) -> StreamRequest:
    return StreamRequest("POST", f"{channel_path(action.channel)}/stop-watching", lambda _: {}, actor.watch)


def _upload(action: probes.Upload, _: Actor) -> StreamRequest:
    boundary = blake2b(action.data, digest_size=16).hexdigest()  # the data cannot contain its own hash
    head = (
        f'--{boundary}\r\nContent-Disposition: form-data; name="file"; filename="{action.id}.bin"\r\n'
        "Content-Type: application/octet-stream\r\n\r\n"
    )
    body = head.encode() + action.data + f"\r\n--{boundary}--\r\n".encode()
    return StreamRequest(
        "POST",
        f"{channel_path(action.channel)}/file",
        lambda _: body,
        content_type=f"multipart/form-data; boundary={boundary}",
        read=lambda answer: {"ref": decode(answer, _Uploaded).file},
    )


def _delete_file(action: probes.DeleteFile, _: Actor) -> StreamRequest:
    return StreamRequest("DELETE", f"{channel_path(action.channel)}/file", query={"url": action.file})


REST_ACTIONS: Mapping[type[Action], RestAction] = {
    probes.ListChannels: RestAction(_list_channels, "read-channel"),
    probes.ReadHistory: RestAction(_read_history, "read-channel"),
    probes.Search: RestAction(_search, "read-channel", "search", endpoint=PacedEndpoint.SEARCH),
    probes.Post: RestAction(_post, "create-message"),
    probes.PostDirect: RestAction(_open_direct, "create-channel"),
    probes.Edit: RestAction(_edit, "update-message-owner"),
    probes.Delete: RestAction(_delete, "delete-message-owner"),
    probes.React: RestAction(_react, "create-reaction", "reactions"),
    probes.Reply: RestAction(_reply, "create-message", "replies"),
    probes.MarkRead: RestAction(_mark_read, "read-channel", "read_events"),
    probes.StartTyping: RestAction(_typing("typing.start"), "create-message", "typing_events"),
    probes.StopTyping: RestAction(_typing("typing.stop"), "create-message", "typing_events"),
    probes.CreateChannel: RestAction(_create_channel, "create-channel"),
    probes.DeleteChannel: RestAction(
        _delete_channel, "delete-channel-owner", by_server=True, endpoint=PacedEndpoint.DELETE_CHANNEL
    ),
    probes.AddMember: RestAction(
        _add_member, "update-channel-members-owner", endpoint=PacedEndpoint.UPDATE_CHANNEL
    ),
    probes.RemoveMember: RestAction(
        _remove_member, "update-channel-members-owner", endpoint=PacedEndpoint.UPDATE_CHANNEL
    ),
    probes.Join: RestAction(_join, "read-channel"),
    StopWatching: RestAction(_stop_watching, "read-channel"),
    probes.Upload: RestAction(_upload, "upload-attachment", "uploads"),
    probes.DeleteFile: RestAction(
        _delete_file, "delete-attachment-owner", by_server=True, endpoint=PacedEndpoint.DELETE_FILE
    ),
}
"""The actions that are calls of the REST API."""
