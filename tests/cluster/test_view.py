"""How the view of a node combines stored events into users, channels and messages."""

import asyncio

import pytest

from cluster.protocol import ApiError, parse_rfc3339
from cluster.view import View, page

CID = "messaging:room"


def created(cid=CID, members=("alice", "bob")):
    return {
        "type": "channel.created",
        "cid": cid,
        "channel": {"name": "Room", "created_at": at(0), "updated_at": at(0)},
        "members": list(members),
        "user": {"id": "alice"},
        "created_at": at(0),
    }


def at(second: int) -> str:
    return f"2026-11-22T10:{second // 60:02d}:{second % 60:02d}Z"


def message(number: int, cid=CID, **fields):
    body = {
        "id": f"m{number}",
        "cid": cid,
        "text": str(number),
        "created_at": at(number),
        "user": {"id": "alice"},
    }
    return {
        "type": "message.new",
        "cid": cid,
        "message": body,
        "user": {"id": "alice"},
        "created_at": at(number),
        **fields,
    }


def change(kind, second, **fields):
    return {"type": kind, "cid": CID, "user": {"id": "alice"}, "created_at": at(second), **fields}


def view_of(*events, **options):
    view = View(**options)
    for sequence, event in enumerate(events, 1):
        view.apply(sequence, event)
    return view


def ids(documents):
    return [document["id"] for document in documents]


def ns(second: int) -> int:
    return parse_rfc3339(at(second))


def test_a_channel_created_twice_has_the_members_of_both_events():
    view = view_of(created(), created(members=("carol",)))
    state = view.state_document(view.channels[CID], "carol", [], 0)
    assert [member["user_id"] for member in state["members"]] == ["alice", "bob", "carol"]
    assert state["membership"]["user_id"] == "carol"
    assert state["channel"]["name"] == "Room"


def test_a_page_contains_the_latest_messages_or_those_next_to_an_id():
    channel = view_of(created(), *(message(n) for n in range(1, 8))).channels[CID]
    assert ids(page(channel, {}, 3)) == ["m5", "m6", "m7"]
    assert ids(page(channel, {"id_lt": "m4"}, 2)) == ["m2", "m3"]
    assert ids(page(channel, {"id_lte": "m4"}, 2)) == ["m3", "m4"]
    assert ids(page(channel, {"id_gt": "m4"}, 2)) == ["m5", "m6"]
    assert ids(page(channel, {"id_gte": "m4"}, 2)) == ["m4", "m5"]
    assert ids(page(channel, {"id_lt": "m1"}, 2)) == []
    with pytest.raises(ApiError, match="not in"):
        page(channel, {"id_lt": "m9"}, 2)


def test_a_replay_returns_the_events_after_a_time_in_order():
    view = view_of(created(), message(1), message(2), change("channel.truncated", 3), message(4))
    replayed = view.replay([CID], ns(1), "alice")
    assert [event["type"] for event in replayed] == ["message.new", "channel.truncated", "message.new"]
    assert replayed[0]["message"]["id"] == "m2"


def test_a_replay_of_more_than_a_thousand_events_is_refused():
    events = [message(n) for n in range(1, 1002)]
    assert len(view_of(created(), *events[:1000]).replay([CID], ns(0), None)) == 1000
    with pytest.raises(ApiError, match="Too many events to sync"):
        view_of(created(), *events).replay([CID], ns(0), None)


def test_the_limit_of_a_replay_applies_to_all_channels_together():
    rooms = [f"messaging:room{n}" for n in (1, 2)]
    events = [message(n + 1000 * k, cid=cid) for k, cid in enumerate(rooms) for n in range(1, 502)]
    view = view_of(*(created(cid) for cid in rooms), *events)
    assert len(view.replay(rooms[:1], ns(0), None)) == 501
    with pytest.raises(ApiError, match="Too many events to sync"):
        view.replay(rooms, ns(0), None)


def test_hiding_a_channel_is_replayed_only_to_the_user_who_hid_it():
    view = view_of(created(), change("channel.hidden", 1))
    assert [event["type"] for event in view.replay([CID], ns(0), "alice")] == ["channel.hidden"]
    assert view.replay([CID], ns(0), "bob") == []


def test_a_message_unhides_the_channel_unless_keep_channel_hidden_is_set():
    hidden = change("channel.hidden", 1)
    assert view_of(created(), hidden, message(2, keep_channel_hidden=True)).channels[CID].hidden_from == {
        "alice"
    }
    assert view_of(created(), hidden, message(2)).channels[CID].hidden_from == set()


def test_a_soft_delete_keeps_the_message_and_a_hard_delete_removes_it():
    gone = {**message(1)["message"], "type": "deleted"}
    soft = view_of(created(), message(1), change("message.deleted", 2, message=gone, hard_delete=False))
    assert soft.messages["m1"]["type"] == "deleted"
    hard = view_of(created(), message(1), change("message.deleted", 2, message=gone, hard_delete=True))
    assert hard.messages == hard.channels[CID].messages == {}


def test_a_channel_created_after_its_deletion_is_empty():
    view = view_of(created(), message(1), change("channel.deleted", 2))
    assert view.channel(CID) is None
    assert [event["type"] for event in view.replay([CID], ns(1), "alice")] == ["channel.deleted"]
    again = view_of(created(), message(1), change("channel.deleted", 2), created())
    assert again.channel(CID).messages == {}
    assert "m1" not in again.messages


def test_the_oldest_messages_are_dropped_when_the_limit_is_reached():
    view = view_of(created(), *(message(n) for n in range(1, 6)), messages_kept=3)
    assert list(view.messages) == list(view.channels[CID].messages) == ["m3", "m4", "m5"]


def test_unread_messages_count_only_in_the_channels_that_a_user_is_in_now():
    other = "messaging:other"
    before = (created(), created(other), message(1), message(2, other), message(3, other))
    assert view_of(*before).unread("bob") == {CID: 1, other: 2}
    for end in (change("member.removed", 4, user={"id": "bob"}), change("channel.deleted", 4)):
        assert view_of(*before, end).unread("bob") == {other: 2}
        assert view_of(*before, end, created(), message(5)).unread("bob") == {CID: 1, other: 2}


def test_a_limit_of_members_leaves_out_the_others_but_not_the_reader_or_their_number():
    view = view_of(created())
    state = view.state_document(view.channel(CID), "bob", [], 0, member_limit=1)
    assert [one["user"]["id"] for one in (*state["members"], *state["read"])] == ["alice", "alice"]
    assert (state["membership"]["user_id"], state["channel"]["member_count"]) == ("bob", 2)


def test_wait_for_returns_once_the_event_is_applied():
    async def check():
        view = view_of(created())
        await view.wait_for(1)
        waiting = asyncio.create_task(view.wait_for(3))
        await asyncio.sleep(0)
        view.apply(2, message(2))
        await asyncio.sleep(0)
        assert not waiting.done()
        view.apply(3, message(3))
        await waiting

    asyncio.run(check())


def test_an_unknown_event_type_fails_an_assertion():
    with pytest.raises(AssertionError, match=r"typing\.start"):
        view_of(created(), change("typing.start", 1))
