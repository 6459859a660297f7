"""Version 2 of the REST API.

The calls are the same as in version 1, with other JSON shapes. Both versions use the same store, so a message
that was sent with one can be read with the other. In version 2, the custom fields of a message or reaction
are under `custom`, unknown fields beside them are dropped, and times in answers are nanoseconds since 1970. A
request may have such times or those of version 1. The websocket is the same in both versions.
"""

from dataclasses import replace
from typing import Any

from cluster import rest
from cluster.protocol import parse_rfc3339, rfc3339, section
from cluster.rest import Call, Document, Endpoint, EndpointSpec

PREFIX = "/api/v2"
OUTSIDE_CHAT = ("/app", "/rate_limits", "/users")
"""The paths that all products of Stream share. The others get `/chat` after the prefix."""

REQUEST_FIELDS = frozenset(
    {
        "id",
        "text",
        "type",
        "silent",
        "attachments",
        "mentioned_users",
        "user",
        "user_id",
        "parent_id",
        "show_in_channel",
    }
)
"""The fields of a message that a client may set."""
RESPONSE_FIELDS = REQUEST_FIELDS | {
    *(
        "cid",
        "html",
        "latest_reactions",
        "own_reactions",
        "reaction_counts",
        "reaction_scores",
        "reply_count",
    ),
    *("shadowed", "pinned", "created_at", "updated_at", "deleted_at", "message_text_updated_at", "channel"),
}
"""The fields of a message in an answer, besides `custom`."""
REACTION_FIELDS = frozenset({"type", "score", "user", "user_id", "message_id", "created_at", "updated_at"})
"""The fields of a reaction, besides `custom`."""


def in_version_2(endpoint: Endpoint) -> Endpoint:
    """Wrap an endpoint of version 1 so that it accepts and returns the JSON of version 2."""

    async def serve(call: Call) -> Document:
        converted: Document = _to_version_2(await endpoint(replace(call, body=_to_version_1(call.body))))
        return converted

    return serve


def _to_version_1(body: Document) -> Document:
    """Convert the body of a request from version 2 to version 1."""
    converted = dict(body)
    for key, fields in (("message", REQUEST_FIELDS), ("reaction", REACTION_FIELDS)):
        if key in body:
            given = section(body, key)
            converted[key] = {
                **section(given, "custom"),
                **{name: given[name] for name in given.keys() & fields},
            }
    for key in body.keys() & {"event", "data"}:
        converted[key] = _flat(body[key])
    if isinstance(members := body.get("add_members"), list):
        converted["add_members"] = [_flat(member) for member in members]
    for key in ("last_sync_at", "truncated_at"):
        if isinstance(body.get(key), int):
            converted[key] = rfc3339(body[key])
    return converted


def _flat(value: Any) -> Any:
    """Return an object with the fields of its `custom` beside the others."""
    if not isinstance(value, dict):
        return value
    return {**section(value, "custom"), **{name: part for name, part in value.items() if name != "custom"}}


def _to_version_2(value: Any) -> Any:
    """Convert the body of an answer, or a part of it, from version 1 to version 2."""
    if isinstance(value, list):
        return [_to_version_2(part) for part in value]
    if not isinstance(value, dict):
        return value
    converted = {
        name: parse_rfc3339(part) if name.endswith("_at") and isinstance(part, str) else _to_version_2(part)
        for name, part in value.items()
    }
    # Only messages have `html`, and only reactions have `score`.
    fields = RESPONSE_FIELDS if "html" in value else REACTION_FIELDS if "score" in value else None
    if fields is None:
        return converted
    custom = {name: value[name] for name in value.keys() - fields}
    return {**{name: converted[name] for name in converted.keys() & fields}, "custom": custom}


ENDPOINTS: tuple[EndpointSpec, ...] = tuple(
    (
        name,
        method,
        f"{PREFIX}{'' if path in OUTSIDE_CHAT else '/chat'}{path}",
        in_version_2(endpoint),
    )
    for name, method, path, endpoint in rest.ENDPOINTS
)
