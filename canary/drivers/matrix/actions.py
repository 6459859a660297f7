"""The request of each action of a probe, and what its answer means. Sends nothing.

The id of a message's action is its transaction id, and is also in the field `FIELD` of its content.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol
from urllib.parse import quote

import httpx
import msgspec

from canary.drivers import probes
from canary.drivers.matrix.errors import problem_of
from canary.drivers.matrix.homeserver import RETENTION, JoinedRooms, MatrixEvent
from canary.drivers.matrix.hooks import PUSH_PATH, SECRET
from canary.drivers.matrix.login import CLIENT
from canary.drivers.matrix.signals import invitation_key, probe_id, redaction_key, user_key
from canary.drivers.probes import FIELD, FunctionOff
from canary.events import Canary

PAGE = 30
"""The messages in the newest page of the history. It must hold those of all probes of a round."""
FILE_NAME = "canary-probe"
"""The name of every file that a probe uploads. A sweep deletes no other."""
TYPING_MS = 20_000
"""Synapse ends a typing indicator after this time, also if the agent was killed."""


@dataclass(frozen=True, slots=True)
class ActionContext:
    """What a request needs to know besides its action."""

    user: str
    """The id of the acting user."""
    room: str
    """The id of the action's room. Empty if the action needs none."""
    user_id: Callable[[Canary], str]
    """Returns the id of another user that the action names."""
    push_secret: str
    wall: float
    creation: Mapping[str, Any]
    """The `creation_content` of each new room."""


@dataclass(frozen=True, slots=True)
class MatrixRequest:
    """One request to the homeserver."""

    method: str
    path: str
    body: Mapping[str, Any] | bytes | None = None
    query: Mapping[str, str] | None = None
    key: str = ""
    """`Performed.key`, if that is not the action's id."""
    is_routed: bool = False
    """Whether only one process of a homeserver answers it, so that it goes to `router_url`."""
    off_remedy: str = ""
    """The remedy for status 400, if that status means that the function is switched off."""
    token: str = field(default="", repr=False)
    """The access token, if it is not the user's."""
    may_redirect: bool = False
    """Whether the answer may name another address, which is then asked once, without the access token."""


def in_room(room: str, *parts: str) -> str:
    """Return the path of a call about a room."""
    return f"{CLIENT}/rooms/" + "/".join(quote(part, safe="") for part in (room, *parts))


def media_path(file: str) -> str:
    """Return `SERVER/ID` of a file's address `mxc://SERVER/ID`, encoded for a path."""
    server, _, media = file.removeprefix("mxc://").partition("/")
    return f"{quote(server, safe='')}/{quote(media, safe='')}"


def _event(
    action: probes.Action, context: ActionContext, content: Mapping[str, Any], kind: str = "m.room.message"
) -> MatrixRequest:
    return MatrixRequest("PUT", in_room(context.room, "send", kind, action.id), {**content, FIELD: action.id})


def _text(text: str) -> dict[str, Any]:
    return {"msgtype": "m.text", "body": text}  # a notice would cause no push, and not count as unread


def _related(action: probes.OnMessage, relation: str, **more: str) -> dict[str, Any]:
    return {"m.relates_to": {"rel_type": relation, "event_id": action.target, **more}}


def _post(action: probes.Post, context: ActionContext) -> MatrixRequest:
    content = _text(action.text)
    if action.file:
        content |= {"msgtype": "m.file", "url": action.file}
    return _event(action, context, content)


def _post_direct(action: probes.PostDirect, context: ActionContext) -> MatrixRequest:
    return _event(action, context, _text(action.text))


def _delete(action: probes.Delete, context: ActionContext) -> MatrixRequest:
    # Only Synapse would pass on a field with the action's id.
    path = in_room(context.room, "redact", action.target, action.id)
    return MatrixRequest("PUT", path, {}, key=redaction_key(action.target))


def _react(action: probes.React, context: ActionContext) -> MatrixRequest:
    return _event(action, context, _related(action, "m.annotation", key=action.id), "m.reaction")


def _reply(action: probes.Reply, context: ActionContext) -> MatrixRequest:
    return _event(action, context, _text(action.text) | _related(action, "m.thread"))


def _edit(action: probes.Edit, context: ActionContext) -> MatrixRequest:
    new = {"m.new_content": {**_text(action.text), FIELD: action.id}}
    return _event(action, context, _text(f"* {action.text}") | new | _related(action, "m.replace"))


def _history(_: probes.ReadHistory, context: ActionContext) -> MatrixRequest:
    query = {"dir": "b", "limit": str(PAGE), "filter": '{"types":["m.room.message"]}'}
    return MatrixRequest("GET", in_room(context.room, "messages"), query=query)


def _search(action: probes.Search, context: ActionContext) -> MatrixRequest:
    asked = {"search_term": action.word, "order_by": "recent", "filter": {"rooms": [context.room]}}
    body = {"search_categories": {"room_events": asked}}
    return MatrixRequest("POST", f"{CLIENT}/search", body, off_remedy="set `enable_search: true` in Synapse")


def _mark_read(action: probes.MarkRead, context: ActionContext) -> MatrixRequest:
    path = in_room(context.room, "receipt", "m.read", action.target)
    return MatrixRequest("POST", path, {}, key=user_key(action.target, context.user), is_routed=True)


def _typing(context: ActionContext, **body: object) -> MatrixRequest:
    path = in_room(context.room, "typing", context.user)
    return MatrixRequest("PUT", path, body, key=user_key(context.room, context.user), is_routed=True)


def presence_path(user: str) -> str:
    return f"{CLIENT}/presence/{quote(user, safe='')}/status"


def _create(action: probes.CreateChannel, context: ActionContext) -> MatrixRequest:
    room = {
        "name": f"Probe of test clients: {action.channel}",
        "preset": "private_chat",
        "invite": [context.user_id(member) for member in action.members],
        "initial_state": [RETENTION],
        "creation_content": {**context.creation, FIELD: int(context.wall)},  # a sweep finds it by `FIELD`
    }
    return MatrixRequest("POST", f"{CLIENT}/createRoom", room)


def _invite(action: probes.AddMember, context: ActionContext) -> MatrixRequest:
    body = {"user_id": context.user_id(action.member), "reason": action.id}
    return MatrixRequest("POST", in_room(context.room, "invite"), body, key=invitation_key(context.room))


def kick(room: str, user: str) -> MatrixRequest:
    return MatrixRequest("POST", in_room(room, "kick"), {"user_id": user})


def _set_pusher(context: ActionContext, **pusher: object) -> MatrixRequest:
    # With the same key, a new pusher replaces one that a killed agent has left.
    body = {"app_id": "canary-fleet", "pushkey": context.user, **pusher}
    remedy = "write `url` in [probes] without a path"
    return MatrixRequest("POST", f"{CLIENT}/pushers/set", body, is_routed=True, off_remedy=remedy)


def _enable_push(action: probes.EnablePush, context: ActionContext) -> MatrixRequest:
    data = {"url": action.url + PUSH_PATH, FIELD: action.post, SECRET: context.push_secret}
    names = {"app_display_name": "canary", "device_display_name": "canary", "lang": "en"}
    return _set_pusher(context, kind="http", data=data, **names)


def _appear(action: probes.Appear, context: ActionContext) -> MatrixRequest:
    return MatrixRequest("PUT", presence_path(context.user), {"presence": "online", "status_msg": action.id})


def _upload(action: probes.Upload, _: ActionContext) -> MatrixRequest:
    return MatrixRequest(
        "POST", "/_matrix/media/v3/upload", action.data, {"filename": FILE_NAME}, is_routed=True
    )


def _download(action: probes.Download, _: ActionContext) -> MatrixRequest:
    path = f"/_matrix/client/v1/media/download/{media_path(action.file)}"
    return MatrixRequest("GET", path, is_routed=True, may_redirect=True)


REQUESTS: Mapping[type[probes.Action], Callable[[Any, ActionContext], MatrixRequest]] = {
    probes.ListChannels: lambda _, context: MatrixRequest("GET", f"{CLIENT}/joined_rooms"),
    probes.ReadHistory: _history,
    probes.Search: _search,
    probes.Post: _post,
    probes.PostDirect: _post_direct,
    probes.Edit: _edit,
    probes.Delete: _delete,
    probes.React: _react,
    probes.Reply: _reply,
    probes.MarkRead: _mark_read,
    probes.StartTyping: lambda _, context: _typing(context, typing=True, timeout=TYPING_MS),
    probes.StopTyping: lambda _, context: _typing(context, typing=False),
    probes.Appear: _appear,
    probes.CreateChannel: _create,
    probes.AddMember: _invite,
    probes.Join: lambda _, context: MatrixRequest("POST", in_room(context.room, "join"), {}),
    probes.Upload: _upload,
    probes.Download: _download,
    probes.EnablePush: _enable_push,
    probes.DisablePush: lambda _, context: _set_pusher(context, kind=None),
}
"""The other actions take no request or several: see `MatrixProbes`."""


# --- answers ------------------------------------------------------------------------------------------------


class _SentEvent(msgspec.Struct):
    event_id: str


class _UploadedMedia(msgspec.Struct):
    content_uri: str


class _Created(msgspec.Struct):
    room_id: str


class _EventPage(msgspec.Struct):
    chunk: list[MatrixEvent]


class _Hit(msgspec.Struct):
    result: MatrixEvent


class _Hits(msgspec.Struct):
    results: list[_Hit] = []


class _Categories(msgspec.Struct):
    room_events: _Hits


class _Searched(msgspec.Struct):
    search_categories: _Categories


def _probe_ids(events: Iterable[MatrixEvent]) -> frozenset[str]:
    return frozenset(probe_id(event.content) for event in events) - {""}


class Decodable(Protocol):
    """A successful answer of the homeserver."""

    def decoded[T](self, kind: type[T]) -> T: ...


def result_of(action: probes.Action, context: ActionContext, answer: Decodable) -> dict[str, Any]:
    """Return the fields of `Performed` that follow from the JSON answer to an action.

    Raises as `answer.decoded` does.
    """
    match action:
        case probes.Post() | probes.PostDirect() | probes.Reply():
            return {"ref": answer.decoded(_SentEvent).event_id}
        case probes.ListChannels():
            is_listed = context.room in answer.decoded(JoinedRooms).joined_rooms
            return {"found": frozenset([action.channel] if is_listed else [])}
        case probes.ReadHistory():
            return {"found": _probe_ids(answer.decoded(_EventPage).chunk)}
        case probes.Search():
            hits = answer.decoded(_Searched).search_categories.room_events.results
            return {"found": _probe_ids(hit.result for hit in hits)}
        case probes.CreateChannel():
            room = answer.decoded(_Created).room_id
            return {"ref": room, "key": invitation_key(room)}
        case probes.Upload():
            return {"ref": answer.decoded(_UploadedMedia).content_uri}
    answer.decoded(dict)  # the answer must be JSON, although nothing in it is needed
    return {}


def switched_off(response: httpx.Response, request: MatrixRequest) -> FunctionOff | None:
    """Return the error for an answer by which the homeserver does not offer or permit a call.

    None for any other answer.
    """
    problem = problem_of(response)
    if problem.status == 400 and request.off_remedy:
        return FunctionOff(problem.text, request.off_remedy)
    if problem.status == 501 and problem.code:  # Dendrite's search
        return FunctionOff(problem.text, "switch the function on in the homeserver")
    if problem.status in (404, 405) and problem.code in ("", "M_UNRECOGNIZED"):
        remedy = (
            "switch the function on, or set `router_url` to an address that routes this call to its worker"
        )
        return FunctionOff(f"{response.request.url.host} does not offer the call: {problem.text}", remedy)
    if problem.status == 403:
        return FunctionOff(problem.text, "permit this call to the users of the probes")
    return None
