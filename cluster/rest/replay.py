"""The call that replays stored events."""

import time

from cluster.protocol import CIDS_PER_SYNC_MAX, SYNC_AGE_MAX_S, bad_input, parse_rfc3339, text_list
from cluster.rest.call import Call, Document
from cluster.rest.channels import watch_if_asked

SYNC_TOO_OLD = "Too old last_sync_at time, please have last_sync_at argument no later than 30 days ago"


async def sync(call: Call) -> Document:
    """Return every stored event of some channels since a time. Clients ask for it after an interruption."""
    cids = text_list(call.body, "channel_cids")
    if not 1 <= len(cids) <= CIDS_PER_SYNC_MAX:
        raise bad_input(f"channel_cids must hold 1 to {CIDS_PER_SYNC_MAX} channels")
    since_ns = parse_rfc3339(call.body.get("last_sync_at"))
    if since_ns < time.time_ns() - SYNC_AGE_MAX_S * 1_000_000_000:
        raise bad_input(SYNC_TOO_OLD)
    await call.node.catch_up()
    readable = []
    inaccessible = []
    for cid in dict.fromkeys(cids):
        channel = call.node.view.channels.get(cid)
        if channel is not None and call.may_see(channel):
            readable.append(cid)
        else:
            inaccessible.append(cid)
    await watch_if_asked(call, readable)
    stored = call.node.view.replay(readable, since_ns, call.reader())
    answer: Document = {"events": [event for event in stored if call.node.is_replayed(event)]}
    if inaccessible:
        answer["inaccessible_cids"] = inaccessible
    return answer
