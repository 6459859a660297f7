"""The calls about users."""

from cluster.protocol import bad_input, not_allowed, not_found, section
from cluster.rest.call import Call, Document
from cluster.rest.filters import accepted_values


async def update_users(call: Call) -> Document:
    """Create or replace users."""
    users = section(call.body, "users")
    for user, details in users.items():
        if not isinstance(details, dict) or details.get("id") != user:
            raise bad_input(f"users.{user} must be an object with the same id")
        if not call.caller.is_server and user != call.caller.user:
            raise not_allowed(f"the token is for {call.caller.user!r}, not for {user!r}")
    stored = {
        user: await call.node.upsert_user(user, details, replaces=True) for user, details in users.items()
    }
    return {"users": stored, "membership_deletion_task_id": ""}


async def update_users_partly(call: Call) -> Document:
    """Set fields of users that exist, and keep their other fields."""
    if not call.caller.is_server:
        raise not_allowed("only a server token may update users in part")
    updates = call.body.get("users")
    if not isinstance(updates, list) or not all(isinstance(update, dict) for update in updates):
        raise bad_input("users must be a list of objects")
    await call.node.catch_up()
    stored = {}
    for update in updates:
        user = str(update.get("id"))
        if user not in call.node.view.users:
            raise not_found(f"user {user} does not exist")
        stored[user] = await call.node.upsert_user(user, section(update, "set"))
    return {"users": stored, "membership_deletion_task_id": ""}


async def query_users(call: Call) -> Document:
    """Return the users that a filter names by id, each with its presence."""
    ids = accepted_values("id", section(call.body, "filter_conditions").get("id"))
    await call.node.catch_up()
    known = sorted(ids & call.node.view.users.keys())
    return {"users": [{**call.node.view.users[user], "online": user in call.node.online} for user in known]}
