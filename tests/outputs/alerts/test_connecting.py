"""Alerts to a host whose first address loses all packets."""

import socket
from random import Random

import pytest
import trio

from canary.config import Destination, Secret
from canary.outputs.alerts.attempt import HttpSender
from canary.outputs.alerts.connecting import connect
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import Surroundings
from canary.outputs.alerts.receivers.apprise import Apprise
from canary.outputs.alerts.receivers.mail import send_mail
from tests.outputs.alerts.notices import told
from tests.outputs.mailbox import Mailbox
from tests.outputs.receiver import Receiver
from tests.support.proving import HANG_S

pytestmark = pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")  # Apprise imports it

OPENED = DueNotification(told(), "opened", None, 1)
FOR_EVER_S = 10 * HANG_S


@pytest.fixture
def dead(monkeypatch):
    """An address that answers no SYN, because its backlog is full. It is the first of `two.test`."""
    resolve = socket.getaddrinfo
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full:
        address = full.getsockname()

        def resolve_two(host, port, *arguments, **options):
            if host != "two.test":
                return resolve(host, port, *arguments, **options)
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", at) for at in (address, ("127.0.0.1", port))]

        monkeypatch.setattr(socket, "getaddrinfo", resolve_two)
        monkeypatch.setenv("no_proxy", "*")
        with socket.create_connection(address):
            yield address


def test_a_host_without_a_working_address_times_out(dead):
    with pytest.raises(TimeoutError):
        connect(*dead, 0.05)


async def test_email_does_not_wait_for_it(dead):
    with Mailbox() as mailbox, trio.fail_after(HANG_S):
        server = mailbox.address.replace("127.0.0.1", "two.test")
        destination = Destination("mail", "email", (), server=server, tls="none", sender="canary@example.com")
        result = await send_mail(destination, Secret("oncall@example.com"), OPENED, command_s=FOR_EVER_S)
    assert (result.status, len(mailbox.messages)) == ("accepted", 1)


async def test_apprise_does_not_wait_for_it(dead):
    with Receiver() as server, trio.fail_after(HANG_S):
        url = Secret(f"{server.url.replace('http://127.0.0.1', 'json://two.test')}/?cto={FOR_EVER_S}")
        receiver = Apprise(Destination("it", "apprise", (url,)), Surroundings(HttpSender(), Random(1), print))
        result = await receiver.send(url, OPENED)
    assert (result.status, len(server.requests)) == ("accepted", 1)
