"""Finds the keys of a description that are each valid, and contradict each other."""

from canary.config.table import Table
from canary.drivers.custom.description import (
    Description,
)
from canary.drivers.custom.reading.step import ALWAYS, OF_RECIPIENT
from canary.drivers.custom.templates import placeholders


def report_conflicts(shard: Table, description: Description) -> None:
    has_own_accounts = description.has_several_users
    if description.of_recipient and not has_own_accounts:
        shard.problem(
            "user", "messages to a person need an account for each test client; put `{canary}` into it"
        )
    elif description.connect.overlap is False and not has_own_accounts:
        shard.problem(
            "user", "with `overlap = false`, each test client needs an account; put `{canary}` into it"
        )
    if description.accounts and description.framing.uses_secret:
        shard.problem(
            "accounts", "this preset signs with the shard's secret; give `user` in place of this list"
        )
    if description.history and description.history.each is not None and description.connect.overlap is False:
        shard.problem(
            "history", "`each` needs a second connection, which `overlap = false` forbids; remove this table"
        )
    if any(not step.method for step in description.register):
        before_login = {*ALWAYS, "traceparent", "random", *description.values}
        before_login |= description.connect.room_names
        for name in sorted(description.connect.placeholders - before_login):
            shard.problem(
                "register",
                f"its frames come before the login, and `connect` needs `{{{name}}}`; give a request",
            )
    needs_room_first = description.connect.is_for_one_room or description.framing.needs_subscription
    if description.room_list and description.room_list.rooms.step.frame is not None and needs_room_first:
        shard.problem("room_list", "this chat needs the room before it takes a frame; give a request")
    if description.old_messages and not description.deletes_by_id:
        shard.problem("old_messages", "has no effect without `events.delete` with `{target}`; add that")
    if description.events and (description.of_recipient or description.receive_id):
        shard.problem("events", "probes need a room whose deliveries have the text; remove this table")
    if description.of_recipient and not any(
        name.startswith(OF_RECIPIENT) for step in description.send_steps for name in step.placeholders
    ):
        shard.problem(
            "history", "names a recipient, and `send` does not; put `{to_user}` or the like into both"
        )
    if name := next(placeholders(list(description.rooms)), ""):
        shard.problem("rooms", f"cannot have the placeholder `{{{name}}}`; give the names of existing rooms")
