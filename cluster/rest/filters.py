"""The filters by which a query or a search selects channels."""

import operator

from cluster.protocol import bad_input, parse_rfc3339, section
from cluster.rest.call import Call, Document
from cluster.view import Channel

COMPARISONS = {"$lt": operator.lt, "$lte": operator.le, "$gt": operator.gt, "$gte": operator.ge}


def visible_channels(call: Call) -> list[Channel]:
    """Return the channels that the caller may see and that pass the `filter_conditions` of the request."""
    conditions = section(call.body, "filter_conditions")
    return [
        channel
        for channel in call.node.view.channels.values()
        if not channel.is_deleted and call.may_see(channel) and matches(channel, conditions)
    ]


def matches(channel: Channel, wanted: Document) -> bool:
    """Return whether a channel passes a filter that consists of equalities and of bounds for `created_at`.

    Raises ApiError for any other condition.
    """
    fields: dict[str, set[str]] = {
        "cid": {channel.cid},
        "id": {channel.id},
        "type": {channel.type},
        "members": set(channel.members),
        "created_by_id": {channel.created_by},
    }
    for key, condition in wanted.items():
        if key == "created_at":
            passes = _is_within(channel.data["created_at"], section(wanted, key))
        elif key in fields:
            passes = bool(fields[key] & accepted_values(key, condition))
        else:
            raise bad_input(f"cannot filter by {key!r}: only by {', '.join(fields)}, created_at")
        if not passes:
            return False
    return True


def _is_within(at: str, bounds: Document) -> bool:
    if not bounds.keys() <= COMPARISONS.keys():
        raise bad_input(f"cannot filter a time by {bounds!r}: only by {', '.join(COMPARISONS)}")
    return all(COMPARISONS[name](parse_rfc3339(at), parse_rfc3339(bound)) for name, bound in bounds.items())


def accepted_values(key: str, condition: object) -> set[str]:
    """Return the values that a filter condition accepts. Raises ApiError for an unsupported condition."""
    match condition:
        case str(value) | {"$eq": str(value)}:
            return {value}
        case {"$in": [*values]}:
            return {str(value) for value in values}
    raise bad_input(f"cannot filter {key!r} by {condition!r}: only a value, $eq or $in")
