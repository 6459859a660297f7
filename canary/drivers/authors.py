"""Recognises the messages of canaries that the configuration no longer has, as after a region was renamed.

Any user can copy a message with its id, but only the chat sets the author. So the two are compared.
"""

import re

from canary.functions import Role

ROLE = re.compile(f"(?=-(?:at|user|{'|'.join(role.value for role in Role)})-)")
"""Follows the region in the names `REGION-ROLE-ENTRY`."""
NAME_CHARS_MAX = 255


def regions_of(user: str) -> set[str]:
    """Return the regions in which a canary could have this name. A region may itself contain `-at-`."""
    return {user[: role.start()] for role in ROLE.finditer(user[:NAME_CHARS_MAX])}


def is_by_canary(author: str, message_id: object) -> bool:
    """Return whether a heartbeat or a probe with the id `EPOCH.SENDER.…` has a canary as its author.

    The author may be another canary of the sender's region: spare users send in place of a sender.
    """
    if not isinstance(message_id, str):
        return False
    sender = message_id.partition(".")[2].partition(".")[0]
    return bool(regions_of(author) & regions_of(sender))
