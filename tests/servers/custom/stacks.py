"""Small chats on real realtime libraries, each with its description for `driver = "custom"`.

Their code is in `apps/`.
"""

import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar

from tests.servers.fleet import watching
from tests.servers.on_redis import HTTP_PORT, NodesOnRedis
from tests.support.proving import ROOT

APPS = Path(__file__).parent / "apps"
RABBITMQ = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
EPMD_PORT = 4366


def installed(server: str) -> Path:
    folder = ROOT / ".servers" / server
    assert folder.exists(), f"there is no {server}: python tools/servers.py install {server}"
    return folder


class Stack(NodesOnRedis):
    description: ClassVar[str]
    """The lines of the shard's table that describe the chat."""

    def config(self) -> str:
        return watching("custom", self.urls, self.description)

    def environ(self, name: str) -> Mapping[str, str]:
        return {"CHAT_SECRET": self.secret, "HOST": self.host(name), "REDIS_URL": self.redis_url(name)}

    def _node_command(self, name: str, app: Path, server: str) -> list[str]:
        # Node.js looks for packages beside the program.
        if not (packages := self.place / "node_modules").exists():
            packages.symlink_to(installed(server) / "node_modules")
        program = shutil.copyfile(app, self.place / "app.mjs")
        return ["node", str(program), self.host(name), str(HTTP_PORT), self.redis_url(name)]


class SocketIo(Stack):
    """The app of `examples/socketio/`."""

    network = "127.0.61"
    names = ("n1", "n2", "n3")
    description = """
        preset = "socket.io"
        login = { post = "/api/login", json = { user = "{user}", password = "{secret}" }, take = { token = "token" } }
        connect.auth = { token = "{token}" }
        subscribe = { frame = ["join", "{room}"], expect = { ok = true } }
        send.frame = ["message", { room = "{room}", text = "{text}" }]
        send.expect = { ok = true }
        history.get = "/api/rooms/{room}/messages?limit={limit}"
        history.headers = { Authorization = "Bearer {token}" }
        history.list = "messages"
    """  # noqa: E501 - a line of another language
    page = """
        driver = "browser"
        secret_env = "CHAT_SECRET"
        login = [
            { fill = "#user", text = "{user}" },
            { fill = "#password", text = "{secret}" },
            { press = "Enter" },
        ]
        box = "#message"
    """
    """The lines of the shard's table for browsers."""

    def command(self, name: str) -> list[str]:
        shutil.copy(ROOT / "examples" / "socketio" / "index.html", self.place)
        return self._node_command(name, ROOT / "examples" / "socketio" / "app.js", "socketio")

    def environ(self, name: str) -> Mapping[str, str]:
        return {"CHAT_PASSWORD": self.secret}


class SimpleChats(Stack):
    """One node with a namespace for each simple chat."""

    network = "127.0.62"
    names = ("n1",)
    uses_redis = False

    def command(self, name: str) -> list[str]:
        return self._node_command(name, APPS / "simple_chats.js", "socketio")


class WebFaults(Stack):
    """A web page, and chats on other ports that it uses."""

    network = "127.0.76"
    names = ("n1",)
    uses_redis = False

    def command(self, name: str) -> list[str]:
        return self._node_command(name, APPS / "web_faults.js", "socketio")


class Channels(Stack):
    network = "127.0.63"
    description = """
        connect = { path = "/ws/chat/{room}/", query = { token = "{secret}" } }
        send.frame = { message = "{text}" }
    """

    def command(self, name: str) -> list[str]:
        daphne = installed("channels") / "bin" / "daphne"
        return [str(daphne), "-b", self.host(name), "-p", str(HTTP_PORT), "channels_chat:application"]

    def environ(self, name: str) -> Mapping[str, str]:
        return {**super().environ(name), "PYTHONPATH": str(APPS)}


class GraphqlWs(Stack):
    network = "127.0.64"
    description = """
        preset = "graphql-ws"
        connect.auth = { token = "{secret}" }
        subscribe.frame.query = "subscription($room: ID!) { messages(room: $room) { id text } }"
        subscribe.frame.variables = { room = "{room}" }
        send.frame.query = "mutation($room: ID!, $text: String!) { post(room: $room, text: $text) { id text } }"
        send.frame.variables = { room = "{room}", text = "{text}" }
    """  # noqa: E501 - a line of another language

    def command(self, name: str) -> list[str]:
        return self._node_command(name, APPS / "graphql_ws" / "app.js", "graphql-ws")


class ActionCable(Stack):
    network = "127.0.65"
    description = """
        preset = "actioncable"
        connect.query = { token = "{secret}" }
        subscribe.frame = { channel = "ChatChannel", room = "{room}" }
        send.frame = { action = "speak", text = "{text}" }
    """

    def command(self, name: str) -> list[str]:
        assert shutil.which("puma"), "there is no puma: python tools/servers.py install actioncable"
        address = f"tcp://{self.host(name)}:{HTTP_PORT}"
        return ["puma", "-e", "production", "-b", address, str(APPS / "actioncable.ru")]


class RabbitMq(Stack):
    network = "127.0.66"
    names = ("n1",)
    uses_redis = False
    description = """
        preset = "stomp"
        user = "monitor"
        connect.auth = { login = "{user}", passcode = "{secret}" }
        subscribe.frame = { destination = "/topic/{room}" }
        send.frame = { destination = "/topic/{room}", body = { text = "{text}" } }
    """

    def command(self, name: str) -> list[str]:
        assert RABBITMQ.exists(), "there is no RabbitMQ: python tools/servers.py install rabbitmq"
        # Otherwise the node starts this daemon itself, which would outlive the test.
        self.run("epmd", ["epmd"], self.host(name), EPMD_PORT, self.environ(name))
        (self.place / "plugins").write_text("[rabbitmq_web_stomp].")
        (self.place / "rabbitmq.conf").write_text(
            "listeners.tcp = none\nstomp.listeners.tcp = none\ndistribution.listener.interface = 127.0.0.1\n"
            f"web_stomp.tcp.ip = {self.host(name)}\nweb_stomp.tcp.port = {HTTP_PORT}\n"
            f"default_user = monitor\ndefault_pass = {self.secret}\n"
        )
        return [str(RABBITMQ)]

    def environ(self, name: str) -> Mapping[str, str]:
        return {
            "HOME": str(self.place),
            "ERL_EPMD_ADDRESS": self.host(name),
            "ERL_EPMD_PORT": str(EPMD_PORT),
            "RABBITMQ_NODENAME": "canary@localhost",
            "RABBITMQ_CONFIG_FILE": str(self.place / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.place / "plugins"),
            "RABBITMQ_MNESIA_BASE": str(self.place / "data"),
            "RABBITMQ_LOG_BASE": str(self.place),
            # The script then replaces itself by the server, so that a kill reaches it.
            "RUNNING_UNDER_SYSTEMD": "true",
        }


class SignalR(Stack):
    network = "127.0.67"
    names = ("n1",)
    uses_redis = False
    description = """
        preset = "signalr"
        connect = { path = "/hub", query = { access_token = "{secret}" } }
        subscribe.frame = ["Join", "{room}"]
        send.frame = ["Send", "{room}", "{text}"]
    """

    def command(self, name: str) -> list[str]:
        dotnet, project = installed("dotnet") / "lib" / "dotnet" / "dotnet", self.place / "project"
        shutil.copytree(APPS / "signalr", project)
        build = [dotnet, "build", "--disable-build-servers", "--output", self.place / "built", project]
        subprocess.run(build, env={**os.environ, **self.environ(name)}, check=True)
        return [str(dotnet), str(self.place / "built" / "Chat.dll"), "--urls", self.urls[name]]

    def environ(self, name: str) -> Mapping[str, str]:
        return {
            "CHAT_SECRET": self.secret,
            "HOME": str(self.place),
            "DOTNET_CLI_TELEMETRY_OPTOUT": "1",
            "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE": "1",
            "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1",
        }
