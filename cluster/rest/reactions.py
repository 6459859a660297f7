"""The calls about reactions. A user has at most one reaction of each type on a message."""

from cluster.protocol import bad_input, not_found, section, user_in, whole_number
from cluster.rest.call import Call, Document
from cluster.view import after_reaction


async def send_reaction(call: Call) -> Document:
    """Add a reaction, or replace the user's reaction of the same type."""
    given = section(call.body, "reaction")
    if not isinstance(given.get("type"), str) or not given["type"]:
        raise bad_input("reaction.type must be a string")
    user = call.user(user_in(given))
    score = whole_number(given, "score", 1, 1_000_000)
    await call.node.catch_up()
    message = call.message()
    at = call.node.timestamps()[0]
    reaction = {
        **given,
        "message_id": message["id"],
        "user_id": user,
        "user": call.node.view.user_document(user),
        "score": score,
        "created_at": at,
        "updated_at": at,
    }
    is_new = _reaction_of(message, user, given["type"]) is None
    return await _change(call, "reaction.new" if is_new else "reaction.updated", message, reaction)


async def delete_reaction(call: Call) -> Document:
    user = call.user()
    await call.node.catch_up()
    message = call.message()
    reaction = _reaction_of(message, user, call.path["reaction"])
    if reaction is None:
        raise not_found(f"{user!r} has no reaction {call.path['reaction']!r} on message {message['id']}")
    return await _change(call, "reaction.deleted", message, reaction)


async def get_reactions(call: Call) -> Document:
    await call.node.catch_up()
    message = call.message()
    call.channel(message["cid"])  # raises ApiError if the caller may not see it
    return {"reactions": message["latest_reactions"]}


def _reaction_of(message: Document, user: str, kind: str) -> Document | None:
    reactions: list[Document] = message["latest_reactions"]
    for reaction in reactions:
        if reaction["user_id"] == user and reaction["type"] == kind:
            return reaction
    return None


async def _change(call: Call, kind: str, message: Document, reaction: Document) -> Document:
    answer = {"message": after_reaction(message, kind, reaction), "reaction": reaction}
    await call.change(
        call.channel(message["cid"]), kind, **answer, message_id=message["id"], user=reaction["user"]
    )
    return answer
