"""A chat with a page and a websocket, in threads of the test. Tests change its attributes to break it."""

import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random

import trio
from websockets.exceptions import ConnectionClosed
from websockets.sync.server import serve

from canary.config import parse
from canary.drivers.browser import open_driver
from canary.drivers.plugins import Drivers
from canary.events import Heartbeat, Shape
from canary.plan import make_plan
from tests.support.proving import HANG_S

SEQUENCE = count()

PASSWORD = "open sesame&7"

PAGE = """<!doctype html><meta charset="utf-8">
<form id="login" hidden><input name="user"><input type="password"><button>Log in</button></form>
<form id="chat" hidden><input id="message"></form><div id="log"></div>
<script src="/app.js?key=private"></script>
"""

SCRIPT = """
const add = (text, to = log) => to.append(Object.assign(document.createElement("p"), { textContent: text }));
function enter() {
  const socket = new WebSocket("/live");
  socket.onmessage = ({ data }) => { if (data) { SHOW } else chat.hidden = false; };
  chat.onsubmit = () => { add(message.value); socket.send(message.value); return false; };
}
login.onsubmit = async (event) => {
  event.preventDefault();
  login.hidden = (await fetch("/login", { headers: { password: login[1].value } })).ok;
  if (login.hidden) enter();
};
if (document.cookie) enter(); else login.hidden = false;
"""

LOGIN = """login = [
    { fill = "[name=user]", text = "{user}" },
    { fill = "[type=password]", text = "{secret}" },
    { click = "text=Log in" },
]"""


class SmallChat:
    """Its page shows the user's own message at once, without an answer of the server."""

    def __init__(self) -> None:
        self.url = ""
        self.pages = {"/": PAGE}
        self.script = SCRIPT
        self.websocket_status = 101
        self.asked: list[str] = []
        self.user_agents: set[str] = set()
        self.show = "add(data)"
        """The JavaScript that shows a received message."""
        self.delivers = self.stores = True
        self.echoes = False
        self.logins = 0
        self.history: list[str] = []
        self.clients = set()

    def config(self, keys: str = LOGIN, secret: bool = True) -> str:
        shard = f'[shards.chat]\ndriver = "browser"\nurl = "{self.url}"\nbox = "#message"\n'
        shard += f"min_nodes = 1\n{keys}\n"
        return f'{shard}secret_env = "CHAT_SECRET"\n' if secret else shard

    def answer(self, connection, request):
        path = request.path.partition("?")[0]
        self.asked.append(path)
        self.user_agents.add(request.headers["User-Agent"])
        if path == "/live":
            return None if self.websocket_status == 101 else connection.respond(self.websocket_status, "")
        if path.startswith("/preview/") or (path == "/app.js" and not self.script):
            return connection.respond(404, "")
        if path == "/login":
            self.logins += 1
            if request.headers["password"] != PASSWORD:
                return connection.respond(401, "")
        is_script = path == "/app.js"
        text = self.script.replace("SHOW", self.show) if is_script else self.pages.get(path, "")
        response = connection.respond(200, text)
        del response.headers["Content-Type"]
        response.headers["Content-Type"] = "text/javascript" if is_script else "text/html"
        response.headers.update(
            {"Set-Cookie": "in=1"} if path == "/login" else {"Cache-Control": "max-age=999"}
        )
        return response

    def talk(self, client) -> None:
        self.clients.add(client)
        with suppress(ConnectionClosed):
            for text in [*self.history, ""]:
                client.send(text)
            for text in client:
                if self.stores:
                    self.history.append(text)
                if self.echoes:
                    client.send(text)
                for other in self.clients - {client} if self.delivers else ():
                    with suppress(ConnectionClosed):
                        other.send(text)
        self.clients.discard(client)


@contextmanager
def small_chat(tls: ssl.SSLContext | None = None) -> Iterator[SmallChat]:
    chat = SmallChat()
    with serve(chat.talk, "127.0.0.1", 0, process_request=chat.answer, ssl=tls) as server:
        chat.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.socket.getsockname()[1]}/"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield chat


@asynccontextmanager
async def browsing(text):
    """Yield the driver of a configuration, and its two canaries."""
    config = parse(text, {"CHAT_SECRET": PASSWORD}, lambda path: Path(path).read_text(), Drivers())
    with trio.fail_after(2 * HANG_S):
        async with open_driver(config.shards[0], "test", 3.0) as driver:
            yield driver, *make_plan(config, Random()).canaries


def heartbeat_of(sender):
    seq, now = next(SEQUENCE), trio.current_time()
    return Heartbeat(f"1.{sender.name}.{seq}", sender.name, "chat", seq, now, time.time(), Shape())


async def next_receipt(session):
    receipts = session.receipts()
    try:
        return await anext(receipts)
    finally:
        await receipts.aclose()
