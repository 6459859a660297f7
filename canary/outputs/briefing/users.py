"""The words of briefings for a failure that follows some accounts, whichever node they use."""

from canary.events import FailingUsers
from canary.lists import short_list_text
from canary.outputs.briefing.wordings import agreeing, in_tense, names_text
from canary.outputs.text import one_line

USERS_NAMED = 8

USERS_STEP = (
    "find what these users share, such as a partition of the user database; do not restart nodes for it"
)


def users_symptom(users: FailingUsers, is_over: bool) -> str:
    """Return the clause of a headline, such as `3 of 24 test users cannot send or receive, on every node`."""
    action = "send or receive"
    if users.can_send != users.can_receive:
        action = "receive" if users.can_send else "send"
    nodes = "on every node" if users.is_on_every_node else "on every node that was tried"
    return f"{len(users.names)} of {users.total} test users {in_tense('[cannot|could not]', is_over)} {action}, {nodes}"


def users_sentence(users: FailingUsers, is_over: bool) -> str:
    """Return their names, and that the nodes are not at fault."""
    subject = in_tense(agreeing("The user [is|was]", "The users [are|were]", users.names), is_over)
    names = short_list_text([one_line(name) for name in users.names], USERS_NAMED)
    untested = f" Canary no longer tests {names_text(users.untested)}." if users.untested else ""
    return f"{subject} {names}.{untested} {in_tense('Other users [work|worked] through the same nodes.', is_over)}"
