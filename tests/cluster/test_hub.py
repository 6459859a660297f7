"""The websockets of a node, tested without a network."""

import asyncio
import json

from cluster.hub import OUTBOUND_EVENTS_MAX, Hub, LiveEvent
from tests.support.proving import HANG_S

CID = "messaging:room"


def live(number=1, members=()):
    return LiveEvent({"type": "message.new", "cid": CID, "message": {"id": f"m{number}"}}, tuple(members))


def queued(socket):
    return [json.loads(socket.outbound.get_nowait().text) for _ in range(socket.outbound.qsize())]


def run_with_hub(check):
    """Call `check(hub, first, second, bob)` with a hub and three sockets: two of Alice and one of Bob."""

    async def go():
        hub = Hub()
        sockets = [hub.attach(f"c{n}", user) for n, user in enumerate(("alice", "alice", "bob"))]
        result = check(hub, *sockets)
        return await result if asyncio.iscoroutine(result) else result

    return asyncio.run(go())


def test_watchers_receive_the_event_and_other_members_a_notification():
    def check(hub, first, second, bob):
        hub.watch(first, CID)
        assert hub.deliver(live(members=("alice", "bob")), {"cid": CID}) == 3
        assert [event["type"] for event in queued(first)] == ["message.new"]
        for socket in (second, bob):
            assert [(event["type"], event["channel"]) for event in queued(socket)] == [
                ("notification.message_new", {"cid": CID})
            ]

    run_with_hub(check)


def test_a_detached_or_unwatched_socket_receives_nothing():
    def check(hub, first, second, bob):
        for socket in (first, second):
            hub.watch(socket, CID)
        hub.unwatch(first, CID)
        hub.detach(second)
        assert hub.deliver(live(), None) == 0
        assert hub.watcher_count(CID) == 0
        assert hub.find("c1", "alice") is None

    run_with_hub(check)


def test_a_socket_is_found_for_its_user_and_for_a_server_token():
    def check(hub, first, second, bob):
        assert hub.find("c2", "bob") is hub.find("c2", None) is bob
        assert hub.find("c2", "alice") is None

    run_with_hub(check)


def test_a_full_queue_closes_the_socket_and_drops_later_events():
    def check(hub, first, second, bob):
        hub.watch(bob, CID)
        for number in range(OUTBOUND_EVENTS_MAX):
            hub.deliver(live(number), None)
        assert not bob.closing.done()
        hub.deliver(live(1000), None)
        assert bob.closing.result() == 1013
        queued(bob)
        hub.deliver(live(1001), None)
        assert queued(bob) == [], "after a gap, a further event would make the connection look healthy"

    run_with_hub(check)


def test_a_drain_waits_until_queued_events_are_sent():
    async def check(hub, first, second, bob):
        hub.watch(bob, CID)
        hub.deliver(live(), None)
        draining = asyncio.create_task(hub.drain(timeout_s=HANG_S))
        await asyncio.sleep(0.01)
        assert not bob.closing.done()
        assert len(queued(bob)) == 1
        bob.outbound.task_done()
        await draining
        assert [socket.closing.result() for socket in (first, second, bob)] == [1001] * 3

    run_with_hub(check)


def test_a_drain_closes_the_sockets_after_its_timeout():
    async def check(hub, first, second, bob):
        hub.watch(bob, CID)
        hub.deliver(live(), None)
        await hub.drain(timeout_s=0.01)
        assert bob.closing.result() == 1001

    run_with_hub(check)
