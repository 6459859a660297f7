"""A small Matrix homeserver in memory, for the tests of the Matrix driver."""

import hmac
import json
import re
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from urllib.parse import unquote

import httpx
import trio

from canary.config import Secret
from canary.drivers import Driver
from canary.drivers.matrix import CAPABILITIES, open_driver
from canary.drivers.network import Sockets
from canary.events import Canary
from tests.drivers.conftest import FLEET, SHARD

OPTIONS = {option.name: option.default or "" for option in CAPABILITIES.options}
CHAT = replace(SHARD, driver=CAPABILITIES, options=OPTIONS)


METHODS = {
    "GET": r"/account/whoami|/sync|/joined_rooms|/directory/room/.+"
    r"|/rooms/[^/]+/(messages|event/.+|state(/m.room.(canonical_alias|join_rules))?|joined_members)",
    "POST": r"/login|/refresh|/account/password|/createRoom|/join/.+|/rooms/[^/]+/invite",
    "PUT": r"/rooms/[^/]+/(send|state)/.+",
}
"""HTTP method -> the paths of the client-server API that it is for."""


def refused(status: int, code: str, **more: object) -> httpx.Response:
    return httpx.Response(status, json={"errcode": code, "error": "no", **more})


def at_path(part: str, answer: httpx.Response | None) -> Callable[[httpx.Request], httpx.Response | None]:
    """Return a function for `Homeserver.odd` that gives this answer to the requests whose path contains
    `part`.
    """
    return lambda request: answer if part in request.url.path else None


class Room(set[str]):
    """The users in a room, with the request that has created it. Its join rule follows from that."""

    def __init__(self, creator: str, creator_id: str, **request) -> None:
        super().__init__({creator})
        self.creator_id, self.invited = creator_id, set(request.get("invite", ()))
        is_public = request.get("preset") == "public_chat"
        self.state = {
            "m.room.create": {"room_version": "12", **request.get("creation_content", {})},
            "m.room.name": {"name": request.get("name")},
            "m.room.power_levels": {"invite": 50 if is_public else 0},
            "m.room.join_rules": {"join_rule": "public" if is_public else "invite"},
        } | {event["type"]: event["content"] for event in request.get("initial_state", ())}

    def admits(self, user: str, user_id: str, rooms: dict[str, Room]) -> bool:
        rule = self.state["m.room.join_rules"]
        has_key = any(user in rooms[one["room_id"]] for one in rule.get("allow", ()))
        return rule["join_rule"] == "public" or user in self or user_id in self.invited or has_key

    def answer(self, call: str, body: dict, user_id: str, server: str) -> httpx.Response:
        """Answer a member's call about the room's members or state."""
        kind = call.removeprefix("state/")
        if call == "invite" and (
            user_id == self.creator_id or not self.state["m.room.power_levels"]["invite"]
        ):
            self.invited.add(body["user_id"])
        elif call == "joined_members":
            return httpx.Response(200, json={"joined": {f"@{name}:{server}": {} for name in self}})
        elif call == "state":
            events = [{"type": k, "sender": self.creator_id, "content": c} for k, c in self.state.items()]
            return httpx.Response(200, json=events)
        elif not body:
            return httpx.Response(200, json=self.state[kind])
        elif user_id == self.creator_id:
            self.state[kind] = body
        else:
            return refused(403, "M_FORBIDDEN")
        return httpx.Response(200, json={})


@dataclass
class Homeserver:
    """A homeserver with the calls that the driver uses.

    It has several processes, some of which may have old data.
    """

    name: str = "canary.test"
    secret: str = field(default_factory=SHARD.secret.reveal)
    passwords: dict[str, str] = field(default_factory=dict)
    tokens: dict[str, str] = field(default_factory=dict)
    """User -> its valid token."""
    rooms: dict[str, Room] = field(default_factory=dict)
    """Alias of a room, which is also its id -> the users in it."""
    events: list[dict] = field(default_factory=list)
    deaf: dict[str, int] = field(default_factory=dict)
    """Host of a process -> the number of events that it has."""
    requests: list[httpx.Request] = field(default_factory=list)
    odd: Callable[[httpx.Request], httpx.Response | None] = lambda _: None
    """May return an answer in place of the homeserver's."""
    headers: dict[str, str] = field(default_factory=lambda: {"server": "Synapse/1.2.3 (x)"})
    """The headers of every answer."""
    sent: trio.Event = field(default_factory=trio.Event)
    """Is set, and replaced, when a message is sent."""

    async def answer(self, request: httpx.Request) -> httpx.Response:
        self.requests.append(request)
        if (odd := self.odd(request)) is not None:
            return odd
        path = unquote(request.url.path).removeprefix("/_matrix/client/v3")
        if path == "/_matrix/client/versions":
            return httpx.Response(200, json={"versions": ["v1.12"]})
        if request.method != "GET" and not request.content:
            return refused(400, "M_NOT_JSON")
        body = json.loads(request.content or "{}")
        if path == "/_synapse/admin/v1/register":
            return (
                self.register(body) if request.method == "POST" else httpx.Response(200, json={"nonce": "n1"})
            )
        if not re.fullmatch(METHODS[request.method], path):
            return refused(405, "M_UNRECOGNIZED")
        if path == "/login":
            return (
                self.let_in(body["identifier"]["user"]) if self.knows(body) else refused(403, "M_FORBIDDEN")
            )
        user = next(
            (
                user
                for user, token in self.tokens.items()
                if f"Bearer {token}" == request.headers["authorization"]
            ),
            "",
        )
        if user and path == "/account/password":
            if not self.knows(body["auth"]):
                return refused(403, "M_FORBIDDEN")
            self.passwords[user] = body["new_password"]
            return httpx.Response(200, json={})
        return await self.serve(request, path, body, user) if user else refused(401, "M_UNKNOWN_TOKEN")

    async def serve(self, request: httpx.Request, path: str, body: dict, user: str) -> httpx.Response:
        known = self.events[: self.deaf.get(request.url.host)]
        if path == "/account/whoami":
            return httpx.Response(200, json={"user_id": f"@{user}:{self.name}"})
        if path == "/createRoom":
            self.rooms[f"#{body['room_alias_name']}:{self.name}"] = Room(user, f"@{user}:{self.name}", **body)
            return httpx.Response(200, json={"room_id": f"#{body['room_alias_name']}:{self.name}"})
        if path.startswith("/join/"):
            if (alias := path.removeprefix("/join/")) not in self.rooms:
                return refused(404, "M_NOT_FOUND")
            if not self.rooms[alias].admits(user, f"@{user}:{self.name}", self.rooms):
                return refused(403, "M_FORBIDDEN")
            self.rooms[alias].add(user)
            return httpx.Response(200, json={"room_id": alias})
        if path == "/joined_rooms":
            joined = [alias for alias, members in self.rooms.items() if user in members]
            return httpx.Response(200, json={"joined_rooms": joined})
        if path.startswith("/directory/room/"):
            alias = path.removeprefix("/directory/room/")
            return (
                httpx.Response(200, json={"room_id": alias})
                if alias in self.rooms
                else refused(404, "M_NOT_FOUND")
            )
        if path.endswith("/state/m.room.canonical_alias"):
            return httpx.Response(200, json={"alias": path.split("/")[2]})
        if call := re.fullmatch(r"/rooms/([^/]+)/(invite|joined_members|state.*)", path):
            if user not in self.rooms[call[1]]:
                return refused(403, "M_FORBIDDEN")
            return self.rooms[call[1]].answer(call[2], body, f"@{user}:{self.name}", self.name)
        if path == "/sync":
            return httpx.Response(200, json=await self.sync(request, user))
        room = re.fullmatch(r"/rooms/([^/]+)/(send|messages|event)/?(.*)", path)
        assert room is not None, path
        if room[2] == "send":
            event = {
                "type": "m.room.message",
                "sender": f"@{user}:{self.name}",
                "content": body,
                "room": room[1],
            }
            self.events.append({**event, "event_id": f"${len(self.events)}"})
            self.sent.set()
            self.sent = trio.Event()
            return httpx.Response(200, json={"event_id": self.events[-1]["event_id"]})
        if room[2] == "event":  # read from the database, which all processes share
            found = [
                event for event in self.events if (event["room"], event["event_id"]) == (room[1], room[3])
            ]
            return httpx.Response(200, json=found[0]) if found else refused(404, "M_NOT_FOUND")
        return httpx.Response(200, json=messages(known, room[1], request.url.params))

    async def sync(self, request: httpx.Request, user: str) -> dict:
        wanted = json.loads(request.url.params["filter"])["room"]
        asked, names_rooms = wanted["timeline"], "m.room.create" in wanted["state"]["types"]
        since, host = request.url.params.get("since"), request.url.host
        with trio.move_on_after(int(request.url.params["timeout"]) / 1000):
            while since is not None and len(self.events[: self.deaf.get(host)]) <= int(since):
                await self.sent.wait()
        known = self.events[: self.deaf.get(host)]
        new = known[int(since) :] if since else known
        joined = {}
        for room in (alias for alias, members in self.rooms.items() if user in members):
            here = [event for event in new if fits(event, room, asked)]
            fit = here[-asked["limit"] :]
            if here or (since is None and names_rooms):
                start = str(known.index(fit[0])) if fit else ""
                limited = len(here) > len(fit)
                joined[room] = {"timeline": {"events": fit, "limited": limited, "prev_batch": start}}
        return {"next_batch": str(len(known)), "rooms": {"join": joined}}

    def knows(self, proof: dict) -> bool:
        user = proof["identifier"]
        assert (proof["type"], user["type"]) == ("m.login.password", "m.id.user")
        return self.passwords.get(user["user"]) == proof["password"]

    def register(self, body: dict) -> httpx.Response:
        role = "admin" if body["admin"] else "notadmin"
        vouched = "\0".join([body["nonce"], body["username"], body["password"], role])
        if hmac.new(self.secret.encode(), vouched.encode(), "sha1").hexdigest() != body["mac"]:
            return refused(403, "M_UNKNOWN")
        if body["username"] in self.passwords:
            return refused(400, "M_USER_IN_USE")
        self.passwords[body["username"]] = body["password"]
        return self.let_in(body["username"])

    def let_in(self, user: str) -> httpx.Response:
        self.tokens[user] = f"syt_{user}_{len(self.requests)}"
        return httpx.Response(
            200, json={"user_id": f"@{user}:{self.name}", "access_token": self.tokens[user]}
        )

    def asked(self, path: str) -> list[httpx.Request]:
        return [request for request in self.requests if unquote(request.url.path).endswith(path)]


def fits(event: dict, room: str, asked: dict) -> bool:
    return event["room"] == room and event["sender"] in asked.get("senders", [event["sender"]])


def messages(known: list[dict], room: str, query: httpx.QueryParams) -> dict:
    """Return one page of messages, newest first."""
    assert query["dir"] == "b"
    newest, oldest = int(query.get("from", len(known))), int(query.get("to", 0))
    asked = json.loads(query["filter"])
    here = [
        (place, event)
        for place, event in enumerate(known)
        if oldest <= place < newest and fits(event, room, asked)
    ]
    page = here[::-1][: int(query["limit"])]
    more = {"end": str(page[-1][0])} if len(page) < len(here) else {}
    return {"chunk": [event for _, event in page], **more}


class InMemory(Sockets):
    """A network that leads to homeservers by host name; `*` is for all other hosts."""

    def __init__(self, homeservers: dict[str, Homeserver]) -> None:
        super().__init__()
        self._homeservers = homeservers

    def transport(self) -> httpx.AsyncBaseTransport:
        async def answer(request: httpx.Request) -> httpx.Response:
            homeserver = self._homeservers.get(request.url.host) or self._homeservers["*"]
            response = await homeserver.answer(request)
            response.headers.update(homeserver.headers)
            return response

        return httpx.MockTransport(answer)


def open_on(
    homeserver: Homeserver,
    others: dict[str, Homeserver] | None = None,
    secret: Secret = SHARD.secret,
    token_command: tuple[str, ...] = (),
    **options: str,
) -> AbstractAsyncContextManager[Driver]:
    """Open a driver whose network leads to this homeserver, with some of the shard's options changed.

    `others` are further homeservers by host name.
    """
    shard = replace(CHAT, options=OPTIONS | options, secret=secret, token_command=token_command)
    return open_driver(shard, FLEET, 1.0, InMemory({"*": homeserver, **(others or {})}))


async def prepare_on(homeserver: Homeserver, canaries: Sequence[Canary], **options) -> None:
    """Open a driver as `open_on` does, prepare the canaries, and close the driver."""
    async with open_on(homeserver, **options) as driver:
        await driver.prepare(canaries)
