"""A described chat whose logins can expire, be limited or be refused."""

import json
from collections import Counter
from math import inf

import httpx
import trio
from websockets.protocol import State

from tests.drivers.custom.chats import SECRET, ChatServer

LOGIN = (
    'login = { post = "/login", json = { user = "{user}", password = "{secret}" }, '
    'take = { token = "token" } }\n'
)
FORM = LOGIN.replace('take = { token = "token" }', 'take = { token = "cookie:session" }')
SESSION = """\
connect = { path = "/ws", query = { token = "{token}" } }
subscribe = { frame = { type = "join", room = "{room}" }, expect = { type = "ok" } }
"""
POST = (
    'send = { post = "/say", json = { token = "{token}", room = "{room}", text = "{text}" }, '
    'expect = { type = "ok" } }\n'
)
FRAME = (
    'send = { frame = { type = "say", room = "{room}", text = "{text}" }, expect = { type = "ok" }, '
    'refused = { type = "no" } }\n'
)
HISTORY = 'history = { get = "/history?token={token}", list = "messages" }\n'
OK, NO = {"type": "ok"}, {"type": "no"}
WINDOW_S = 25
"""The chat allows `logins_max` logins in this time.

A canary that has no session for so long would page otherwise.
"""


class Chat(ChatServer):
    """`refusal_form` is the answer to a send with an expired login, and to each send while `is_broken`."""

    path = "/ws"

    def __init__(self, refusal_form=None, life_s=inf):
        super().__init__()
        self.refusal_form, self.life_s, self.is_broken = refusal_form, life_s, False
        self.password, self.wrong_passwords = SECRET, Counter()
        self.wrong_password_form = lambda: httpx.Response(401)
        self.logins_max, self.login_times, self.limited = inf, [], 0
        self.retry_after = None
        """If set, every login is refused with this header."""
        self.expiries, self.texts = {}, Counter()

    def is_valid(self, token):
        return trio.current_time() < self.expiries.get(token, -inf)

    def refusal(self, client):
        return 0 if self.is_valid(client.query["token"]) else 401

    def handle(self, client, frame):
        if frame["type"] == "join":
            client.topics[frame["room"]] = None
        elif not self.publish(client.query["token"], frame):
            return self.refusal_form(client)
        return client.send(OK)

    def publish(self, token, message):
        self.texts[message["text"]] += 1
        if self.is_broken or not self.is_valid(token):
            return False
        for member in self.members(message["room"]):
            member.send({"text": message["text"]})
        return True

    def rest(self, request):
        body, now = json.loads(request.content), trio.current_time()
        if request.url.path == "/say":
            return httpx.Response(200, json=OK) if self.publish(body["token"], body) else self.refusal_form()
        if self.retry_after is not None:
            self.limited += 1
            return httpx.Response(429, headers={"Retry-After": self.retry_after})
        recent = [at for at in self.login_times if at > now - WINDOW_S]
        if len(recent) >= self.logins_max:
            self.limited += 1
            return httpx.Response(429, headers={"Retry-After": str(int(recent[0] + WINDOW_S + 1 - now))})
        self.login_times.append(now)
        if body["password"] != self.password:
            self.wrong_passwords[body["user"]] += 1
            return self.wrong_password_form()
        token = f"token{len(self.expiries)}"
        self.expiries[token] = now + self.life_s
        return httpx.Response(200, json={"token": token}, headers={"Set-Cookie": f"session={token}"})

    def change_password(self, password):
        self.password = password
        self.expiries = dict.fromkeys(self.expiries, -inf)
        for client in self.clients:
            close(client, 1001)


def close(client, code):
    if client.protocol.state is State.OPEN:
        client.protocol.send_close(code)
        client.flush()
