"""Stand-ins for the chats that have a recipe, each with three nodes.

docs/contributing/chats.md has the source of each path and frame.
"""

import json
import re
from base64 import b64decode
from collections import defaultdict, deque
from contextvars import ContextVar
from dataclasses import dataclass
from http import HTTPStatus
from itertools import count
from typing import Any

import httpx
import trio
from websockets.protocol import State

from tests.drivers.custom.chats import KEY, SECRET, ChatServer, Client

NODES = ("n1", "n2", "n3")
ROOM, ROOM_NAME = "grpr00m", "heartbeats"
NODE: ContextVar[str] = ContextVar("node")
"""The node that serves the present connection or request."""


@dataclass
class Message:
    id: str
    user: str
    text: str
    replies: int = 0


class Product(ChatServer):
    """The messages and logins that all nodes share, and the faults of single nodes."""

    cut_off = ""
    """A node that exchanges no live events with the others."""
    local_fanout = ""
    """A node that gets the events of the others, and passes its own only to its clients, as on 9 December."""
    login_s = 0.0
    """How long the hash of a password takes."""
    people: tuple[str, ...] = ()
    """The members of the room besides canary."""
    logins = 0
    """How often a password was presented."""
    password = SECRET

    def __init__(self) -> None:
        super().__init__()
        self.messages: dict[str, Message] = {}
        self.deleted: list[tuple[float, Message]] = []
        self.tokens: dict[str, str] = {}
        self.numbers = count(1)

    def is_password(self, given: str) -> bool:
        self.logins += 1
        return given == self.password

    def restart(self, node: str) -> None:
        for client in self.clients:
            if client.socket_id == node:
                client.outgoing.send_nowait(b"")

    def break_connections(self) -> None:
        """End all connections, as a NAT does that has lost its table."""
        for client in self.clients:
            client.outgoing.send_nowait(b"")

    def expire_logins(self) -> None:
        self.tokens.clear()

    def notify(self) -> None:
        """Send the notices that this chat's clients must handle."""
        raise NotImplementedError

    def new_token(self, user: str) -> str:
        token = f"token{next(self.numbers)}"
        self.tokens[token] = user
        return token

    def store(self, user: str, text: str) -> Message:
        message = Message(f"m{next(self.numbers):025}", user, text)
        self.messages[message.id] = message
        return message

    def remove(self, message: Message) -> None:
        self.deleted.append((trio.current_time(), self.messages.pop(message.id)))

    def newest(self, skipped: int, size: int) -> list[Message]:
        return list(self.messages.values())[::-1][skipped : skipped + size]

    def reached(self, topic: str) -> list[Client]:
        """Return the subscribers that get an event of the present node."""
        here = NODE.get(NODES[0])
        nodes = {here} if here in (self.cut_off, self.local_fanout) else set(NODES) - {self.cut_off}
        return [client for client in self.members(topic) if client.socket_id in nodes]

    def greet(self, client: Client) -> None:
        client.socket_id = NODE.get(NODES[0])

    def rest(self, request: httpx.Request) -> httpx.Response:
        """Answer an HTTP request. A chat that has only a websocket serves no path."""
        return httpx.Response(404)


class Mattermost(Product):
    """Any account may delete any post, as an administrator may, so only canary protects those of others."""

    path = "/api/v4/websocket"
    extends_logins = False
    loud_posts = 0
    """The posts that may notify a member."""

    def notify(self) -> None:
        self.extends_logins = True
        for client in self.members(ROOM):
            self.emit(client, "config_changed", {})

    def handle(self, client: Client, frame: Any) -> None:
        if frame["action"] == "authentication_challenge":
            if frame["data"]["token"] not in self.tokens:
                client.protocol.send_close()
                return
            client.query["token"] = frame["data"]["token"]
            client.topics[ROOM] = count()
            hello = {"server_version": "11.9.0", "connection_id": "c", "server_hostname": client.socket_id}
            self.emit(client, "hello", hello)
        answer: Any = {"status": "OK"}
        if client.query.get("token") not in self.tokens:
            error = {"id": "api.web_socket_router.not_authenticated.app_error", "status_code": 401}
            answer = {"status": "FAIL", "error": error}
        client.send(answer | {"seq_reply": frame["seq"]})

    def emit(self, client: Client, event: str, data: Any) -> None:
        if client.query["token"] in self.tokens:  # an expired session stays open, and gets no events
            broadcast = {"channel_id": "" if event == "hello" else ROOM}
            client.send(
                {"event": event, "data": data, "broadcast": broadcast, "seq": next(client.topics[ROOM])}
            )

    def publish(self, event: str, message: Message) -> dict[str, Any]:
        post = self.document(message)
        for client in self.reached(ROOM):
            self.emit(client, event, {"post": json.dumps(post)})
        return post

    def document(self, message: Message) -> dict[str, Any]:
        post = {"id": message.id, "user_id": f"id-{message.user}", "channel_id": ROOM}
        return post | {"message": message.text, "reply_count": message.replies}

    def write(self, user: str, text: str) -> dict[str, Any]:
        return self.publish("posted", self.store(user, text))

    def rest(self, request: httpx.Request) -> httpx.Response:
        body, query = json.loads(request.content or "{}"), request.url.params
        path = request.url.path.removeprefix("/api/v4/").split("/")
        if "MMAUTHTOKEN" in request.headers.get("cookie", "") and request.method != "GET":
            return self.error(401, "The CSRF header is missing.")
        if path == ["users", "login"] and self.is_password(body["password"]):
            user = body["login_id"]
            return httpx.Response(200, json={"id": f"id-{user}"}, headers={"Token": self.new_token(user)})
        token = request.headers.get("authorization", "")[len("Bearer ") :]
        if not (user := self.tokens.get(token)):
            return self.error(401, "Invalid or expired session, please login again.")
        is_bot, is_silent = user == "bot", query.get("silent") == "true"
        match request.method, path:
            case "POST", ["users", "logout"]:
                del self.tokens[token]
                return httpx.Response(200, json={"status": "OK"})
            case "GET", ["users", "me"]:
                return httpx.Response(200, json={"id": f"id-{user}"} | ({"is_bot": True} if is_bot else {}))
            case "GET", ["users", "me", "channels"]:
                names = {ROOM: ROOM_NAME, "square1": "town-square", "square2": "town-square"}
                return httpx.Response(200, json=[{"id": key, "name": name} for key, name in names.items()])
            case "GET", ["users"] if query["in_channel"] == ROOM:
                members = [{"id": f"id-{name}", "username": name} for name in (user, *self.people)]
                return httpx.Response(200, json=members)
            case "POST", ["posts"] if body["channel_id"] == ROOM and (is_bot or not is_silent):
                self.loud_posts += not is_silent
                headers = {"Set-Cookie": "MMAUTHTOKEN=token; Path=/"} if self.extends_logins else {}
                return httpx.Response(201, json=self.write(user, body["message"]), headers=headers)
            case "GET", ["channels", room, "posts"] if room == ROOM:
                size = min(int(query.get("per_page", 60)), 200)
                page = self.newest(int(query.get("page", 0)) * size, size)
                posts = {message.id: self.document(message) for message in reversed(page)}
                if query.get("skipFetchThreads") != "true":
                    posts = {name: post | {"reply_count": 0} for name, post in posts.items()}
                return httpx.Response(200, json={"order": [one.id for one in page], "posts": posts})
            case "PUT", ["posts", name, "patch"] if name in self.messages:
                self.messages[name].text = body["message"]
                return httpx.Response(200, json=self.publish("post_edited", self.messages[name]))
            case "DELETE", ["posts", name] if name in self.messages:
                self.publish("post_deleted", self.messages[name])
                self.remove(self.messages[name])
                return httpx.Response(200, json={"status": "OK"})
        return self.error(403, "You do not have the appropriate permissions.")

    def error(self, status: int, text: str) -> httpx.Response:
        return httpx.Response(status, json={"id": "api.app_error", "message": text, "status_code": status})


class RocketChat(Product):
    """Unless `has_bots`, each node allows 10 calls a minute for each route, as a new installation does."""

    path = "/websocket"
    has_bots = True
    has_read_receipts = False

    def __init__(self) -> None:
        super().__init__()
        self._called_at: defaultdict[tuple[str, str], deque[float]] = defaultdict(deque)

    def expire_logins(self) -> None:
        super().expire_logins()
        self.break_connections()

    def notify(self) -> None:
        self.has_read_receipts = True
        for client in self.clients:
            while client.topics:
                client.send({"msg": "nosub", "id": client.topics.popitem()[1]})

    def handle(self, client: Client, frame: Any) -> None:
        match frame:
            case {"msg": "connect", "version": "1"}:
                client.send({"msg": "connected", "session": "s"})
                client.send({"msg": "ping"})
            case {"msg": "ping"}:
                client.send({"msg": "pong"})
            case {"msg": "method", "method": "login", "params": [{"resume": token}]}:
                answer: Any = {"error": {"error": 403, "reason": "You've been logged out by the server."}}
                if token in self.tokens:
                    client.query["token"] = token
                    user_id, expires = f"id-{self.tokens[token]}", {"$date": 2**42}
                    answer = {"result": {"id": user_id, "token": token, "tokenExpires": expires}}
                client.send({"msg": "result", "id": frame["id"], **answer})
                client.send({"msg": "updated", "methods": [frame["id"]]})
            case {"msg": "sub", "name": stream, "params": [key, _]}:
                if "token" in client.query and key.partition("/")[0] == ROOM:
                    client.topics[f"{stream} {key}"] = frame["id"]
                    client.send({"msg": "ready", "subs": [frame["id"]]})
                else:
                    client.send({"msg": "nosub", "id": frame["id"], "error": {"error": "not-allowed"}})

    def emit(self, stream: str, key: str, argument: Any) -> None:
        fields = {"eventName": key, "args": [argument]}
        for client in self.reached(f"{stream} {key}"):
            client.send({"msg": "changed", "collection": stream, "id": "id", "fields": fields})

    def publish(self, message: Message, **more: Any) -> dict[str, Any]:
        """Send a new or a changed message. Both take the same stream."""
        self.emit("stream-room-messages", ROOM, document := self.document(message) | more)
        return document

    def document(self, message: Message) -> dict[str, Any]:
        author = {"_id": f"id-{message.user}", "username": message.user}
        thread = {"tcount": message.replies} if message.replies else {}
        return {"_id": message.id, "rid": ROOM, "msg": message.text, "u": author, **thread}

    def write(self, user: str, text: str) -> dict[str, Any]:
        message = self.store(user, text)
        if self.has_read_receipts:
            self.publish(message, unread=True)
        return self.publish(message)

    def rest(self, request: httpx.Request) -> httpx.Response:
        route, now = request.url.path.removeprefix("/api/v1/"), trio.current_time()
        headers, is_limited = {"X-Instance-ID": NODE.get(NODES[0])}, False
        if route == "login" or not self.has_bots:
            headers["X-RateLimit-Limit"] = "10"
            called_at = self._called_at[headers["X-Instance-ID"], route]
            while called_at and called_at[0] < now - 60:
                called_at.popleft()
            called_at.append(now)
            is_limited = len(called_at) > 10
        slow_down = 429, {"error": "Error, too many requests. Please slow down."}
        status, answer = slow_down if is_limited else self.answer(route, request)
        return httpx.Response(status, json={**answer, "success": status == 200}, headers=headers)

    def answer(self, route: str, request: httpx.Request) -> tuple[int, dict[str, Any]]:
        body, query = json.loads(request.content or "{}"), request.url.params
        if route == "login" and (token := body.get("resume")) in self.tokens:
            login = {"userId": f"id-{self.tokens[token]}", "authToken": token}
            return 200, {"status": "success", "data": login}
        if route == "login" and body.keys() == {"user", "password"} and self.is_password(body["password"]):
            login = {"userId": f"id-{body['user']}", "authToken": self.new_token(body["user"])}
            return 200, {"status": "success", "data": login}
        user = self.tokens.get(request.headers.get("x-auth-token", ""), "")
        if not user or request.headers.get("x-user-id") != f"id-{user}":
            return 401, {"status": "error", "message": "You must be logged in to do this."}
        message = self.messages.get(body.get("msgId")) if body.get("roomId") == ROOM else None
        match request.method, route:
            case "POST", "chat.sendMessage" if body["message"]["rid"] == ROOM:
                return 200, {"message": self.write(user, body["message"]["msg"])}
            case "POST", "logout":
                del self.tokens[request.headers["x-auth-token"]]
                return 200, {"status": "success"}
            case "GET", "rooms.get":
                return 200, {"update": [{"_id": ROOM, "name": ROOM_NAME}]}
            case "GET", "groups.members" if query["roomId"] == ROOM:
                members = [{"_id": f"id-{name}", "username": name} for name in (user, *self.people)]
                return 200, {"members": members}
            case "GET", "groups.history" if query["roomId"] == ROOM:
                page = self.newest(int(query.get("offset", 0)), min(int(query["count"]), 100))
                return 200, {"messages": list(map(self.document, page))}
            case "POST", "chat.update" if message:
                message.text = body["text"]
                return 200, {"message": self.publish(message, editedAt={"$date": 1})}
            case "POST", "chat.delete" if message:
                self.remove(message)
                self.emit("stream-notify-room", f"{ROOM}/deleteMessage", {"_id": message.id})
                return 200, {"_id": message.id}
        return 400, {"error": "error-not-allowed"}


class Lines(Product):
    """A chat whose frames are plain text."""

    def decode(self, data: bytes) -> Any:
        return data.decode()

    def write_line(self, client: Client, line: str) -> None:
        if client.protocol.state is State.OPEN:
            client.protocol.send_text(line.encode())
            client.flush()


class OpenWebUi(Lines):
    """A connection gets the events of its account's channels after `user-join`."""

    path = "/ws/socket.io/"

    def greet(self, client: Client) -> None:
        super().greet(client)
        self.write_line(client, '0{"sid":"e","upgrades":[],"pingInterval":25000,"pingTimeout":20000}')

    def handle(self, client: Client, frame: Any) -> None:
        if frame.startswith("40"):
            self.write_line(client, '40{"sid":"s"}')
        elif joining := re.fullmatch(r'42(\d+)\["user-join",(.*)]', frame):
            answer = []
            if user := self.tokens.get(json.loads(joining[2])["auth"]["token"]):
                client.topics[ROOM], answer = None, [{"id": f"id-{user}"}]
            self.write_line(client, f"43{joining[1]}{json.dumps(answer)}")

    def notify(self) -> None:
        for client in self.clients:
            self.write_line(client, '42["events:channel",{"data":{"type":"channel:created"}}]')

    def document(self, message: Message) -> dict[str, Any]:
        fields = {"id": message.id, "user_id": f"id-{message.user}", "content": message.text}
        return fields | {"data": {"sent_by": "canary"}, "reply_count": message.replies}

    def publish(self, kind: str, message: Message) -> httpx.Response:
        event = {"message_id": message.id, "data": {"type": kind, "data": self.document(message)}}
        for client in self.reached(ROOM):
            self.write_line(client, f"42{json.dumps(['events:channel', event])}")
        return httpx.Response(200, json=self.document(message))

    def rest(self, request: httpx.Request) -> httpx.Response:
        body, query = json.loads(request.content or "{}"), request.url.params
        path = request.url.path.removeprefix(f"/api/v1/channels/{ROOM}/")
        if path == "/api/v1/auths/signin" and self.is_password(body["password"]):
            user = body["email"]
            return httpx.Response(200, json={"id": f"id-{user}", "token": self.new_token(user)})
        if not (user := self.tokens.get(request.headers.get("authorization", "").removeprefix("Bearer "))):
            return httpx.Response(401, json={"detail": "Invalid token"})
        match path.split("/"):
            case [*_, "channels", ""]:
                return httpx.Response(200, json=[{"id": ROOM, "name": ROOM_NAME}])
            case ["members"]:
                members = [{"id": f"id-{name}", "name": name} for name in (user, *self.people)]
                return httpx.Response(200, json={"users": members})
            case ["messages"]:
                page = self.newest(int(query.get("skip", 0)), int(query["limit"]))
                return httpx.Response(200, json=list(map(self.document, page)))
            case ["messages", "post"]:
                return self.publish("message", self.store(user, body["content"]))
            case ["messages", name, "update"]:
                self.messages[name].text = body["content"]
                return self.publish("message:update", self.messages[name])
            case ["messages", name, "delete"]:
                self.remove(message := self.messages[name])
                return self.publish("message:delete", message)
        return httpx.Response(404, json={"detail": "Not found"})


class Ergo(Lines):
    """A nickname has one connection, which does not get its own messages."""

    path = "/"

    def __init__(self) -> None:
        super().__init__()
        self._kept_nicks: set[str | None] = set()

    def _nicks(self) -> set[str | None]:
        return self._kept_nicks | {client.query.get("nick") for client in self.clients}

    def break_connections(self) -> None:
        self._kept_nicks = self._nicks()
        super().break_connections()

    def notify(self) -> None:
        for client in self.clients:
            self.write_line(client, ":ergo NOTICE * :Maintenance at noon")
            if client.topics:
                channel, _ = client.topics.popitem()
                self.write_line(client, f":ada!~u@host KICK {channel} {client.query['nick']} ada")

    def handle(self, client: Client, frame: Any) -> None:
        nick = client.query.get("nick")
        match frame.split(" ", 2):
            case "NICK", name if name not in self._nicks():
                client.query["nick"] = name
            case "USER", *_:
                self.write_line(client, f":ergo 001 {nick} :Welcome" if nick else ":ergo 433 * :In use")
            case "JOIN", channel:
                client.topics[channel] = None
                self.write_line(client, f":ergo 366 {nick} {channel} :End of NAMES list")
            case "PING", token:
                self.write_line(client, f":ergo PONG ergo {token}")
            case "PRIVMSG", channel, _:
                for member in self.reached(channel):
                    if member is not client:
                        self.write_line(member, f":{nick}!~u@host {frame}"[:510])


class Nakama(Product):
    """The content of a message is a JSON object in a string."""

    path = "/ws"

    def __init__(self) -> None:
        super().__init__()
        self._stored: defaultdict[str, list[Any]] = defaultdict(list)
        self.removed: list[Any] = []

    def notify(self) -> None:
        for client in self.clients:
            client.send({"notifications": {"notifications": [{"subject": "Maintenance at noon"}]}})

    def refusal(self, client: Client) -> int:
        return 0 if client.query.get("token") in self.tokens else 401

    def handle(self, client: Client, frame: Any) -> None:
        match frame:
            case {"channel_join": {"target": room, "type": 1}}:
                client.topics[f"2...{room}"] = None
                client.send({"cid": frame["cid"], "channel": {"id": f"2...{room}"}})
            case {"channel_message_send": {"channel_id": channel, "content": content} as message}:
                assert isinstance(json.loads(content), dict)
                number = len(self.removed) + sum(map(len, self._stored.values()))
                message |= {"message_id": f"m{number}", "code": 0, "sender_id": self._user_of(client)}
                self._stored[channel].insert(0, message)
                self._announce(client, frame["cid"], message)
            case {"channel_message_remove": {"channel_id": channel, "message_id": name}}:
                (message,) = (one for one in self._stored[channel] if one["message_id"] == name)
                assert message["sender_id"] == self._user_of(client)
                self._stored[channel].remove(message)
                self.removed.append(message)
                self._announce(client, frame["cid"], message | {"code": 2, "content": "{}"})

    def _user_of(self, client: Client) -> str:
        return self.tokens.get(client.query["token"], "")

    def _announce(self, client: Client, cid: str, message: Any) -> None:
        ack = {key: message[key] for key in ("channel_id", "message_id", "code")}
        client.send({"cid": cid, "channel_message_ack": ack})
        for member in self.reached(message["channel_id"]):
            member.send({"channel_message": message})

    def _is_server_key(self, credentials: str) -> bool:
        key, password = _basic(credentials)
        return self.is_password(key) and not password

    def rest(self, request: httpx.Request) -> httpx.Response:
        match request.url.path.split("/")[2:], request.headers["authorization"].split():
            case ["account", "authenticate", "custom"], ["Basic", key] if self._is_server_key(key):
                return httpx.Response(200, json={"token": self.new_token(json.loads(request.content)["id"])})
            case ["channel", channel], ["Bearer", token] if token in self.tokens:
                page = self._stored[channel][: int(request.url.params["limit"])]
                return httpx.Response(200, json={"messages": page} if page else {})
        return httpx.Response(401, json={"code": 16, "message": "Server key invalid"})


class Tinode(Product):
    """Each request is a frame, which a frame `ctrl` answers."""

    path = "/v0/channels"
    needs_email = False
    overtaken_s = 0.1
    """In a cluster, the answer to a read arrives before the messages."""

    def __init__(self) -> None:
        super().__init__()
        self._logins: set[str] = set()
        self._joined: set[str] = set()

    def restart(self, node: str) -> None:
        self.notify()
        super().restart(node)

    def notify(self) -> None:
        for client in self.members(ROOM):
            del client.topics[ROOM]
            client.send({"pres": {"topic": "me", "src": ROOM, "what": "term"}})

    def refusal(self, client: Client) -> int:
        return 0 if client.query.get("apikey") == KEY else 403

    def handle(self, client: Client, frame: Any) -> None:
        ((kind, request),) = frame.items()
        if kind == "sub" and request["topic"] == "me":
            self.list_topics(client, request["id"])
        elif kind != "get" or request["topic"] not in client.topics:
            code = self.perform(client, kind, request)
            client.send({"ctrl": {"id": request["id"], "code": code, "text": HTTPStatus(code).phrase}})
        elif request["what"] == "sub":
            members = [{"acs": {"mode": "JRWPS"}}, *({"public": {"fn": name}} for name in self.people)]
            client.send({"meta": {"id": request["id"], "sub": members}})
        else:
            page = self.newest(0, request["data"]["limit"])
            client.send({"ctrl": {"id": request["id"], "code": 208, "params": {"count": len(page)}}})
            client.nursery.start_soon(self.send_page, client, page)

    def list_topics(self, client: Client, request_id: str) -> None:
        client.send({"ctrl": {"id": request_id, "code": 200, "text": "ok"}})
        if client.query["user"] in self._joined:
            topics = [{"topic": topic, "public": {"fn": ROOM_NAME}} for topic in (ROOM, "usrNamesake")]
            client.send({"meta": {"id": request_id, "sub": topics}})
        else:
            client.send({"ctrl": {"id": request_id, "code": 204, "text": "no content"}})

    async def send_page(self, client: Client, page: list[Message]) -> None:
        await trio.sleep(self.overtaken_s)
        for message in page:
            client.send({"data": {"topic": ROOM, "content": message.text}})

    def perform(self, client: Client, kind: str, request: Any) -> int:
        match kind:
            case "hi":
                return 201
            case "acc" if self.needs_email:
                return 422
            case "acc":
                is_new = request["secret"] not in self._logins
                self._logins.add(request["secret"])
                return 201 if is_new else 409
            case "login" if request["secret"] in self._logins:
                self.logins += 1
                client.query["user"] = _basic(request["secret"])[0]
                return 200
            case "sub" if "user" in client.query and request["topic"] == ROOM:
                client.topics[ROOM] = None
                self._joined.add(client.query["user"])
                return 200
            case "pub" if request["topic"] in client.topics:
                self.store(client.query["user"], request["content"])
                for member in self.reached(ROOM):
                    member.send({"data": {"topic": ROOM, "content": request["content"]}})
                return 202
            case "pub":
                return 409
        return 403


def _basic(credentials: str) -> list[str]:
    return b64decode(credentials).decode().split(":")


STAND_INS: dict[str, type[Product]] = {
    "open-webui": OpenWebUi,
    **{kind.__name__.lower(): kind for kind in (Mattermost, RocketChat, Ergo, Nakama, Tinode)},
}
"""By the name of the recipe."""
