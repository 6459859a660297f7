"""Email about incidents, with a real SMTP server: its text, and that no message is lost by refusals and
outages.
"""

import smtplib
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from email.utils import mktime_tz, parsedate_tz
from functools import partial
from math import inf
from random import Random

import pytest
import trio

from canary.config import Alerts, ConfigError, Destination, Secret
from canary.events import Change
from canary.outputs.alerts.attempt import AttemptResult, HttpSender
from canary.outputs.alerts.notifications import notification_of_a_test
from canary.outputs.alerts.notifier import alert_notifier, send_tests
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import Surroundings
from canary.outputs.alerts.receivers import mail
from canary.outputs.alerts.receivers.mail import REFUSED_PAUSE_S, mail_of, send_mail
from canary.outputs.alerts.refusals import PLAIN_FROM
from tests.journal.journals import opened
from tests.outputs.alerts.notices import (
    AT,
    HERE,
    QUICK,
    OperatorMessages,
    blind,
    configured,
    told,
    told_widely,
)
from tests.outputs.mailbox import ACCEPT, Mailbox
from tests.outputs.receiver import loopback_tls
from tests.outputs.records import incident_changed
from tests.support.golden import assert_golden
from tests.support.proving import HANG_S

# aiosmtpd leaves the connections of clients that gave up to the garbage collector.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")

OPENED, RESOLVED = incident_changed(), incident_changed(Change.RESOLVED, at=160.0)


@pytest.fixture
def path(tmp_path):
    return tmp_path / "fleet.journal"


def destination(mailbox: Mailbox, *to: str, **more: object) -> Destination:
    settings = {"tls": "none", "sender": "canary@example.com"} | more
    return Destination(
        "mail", "email", (), server=mailbox.address, to=to or ("oncall@example.com",), **settings
    )


@asynccontextmanager
async def telling(path, *destinations, say=print):
    async with alert_notifier(path, Alerts(destinations), HERE, Random(1), say, times=QUICK):
        yield


async def until(mailbox: Mailbox, count: int) -> None:
    await trio.to_thread.run_sync(mailbox.wait, lambda one: len(one.messages) >= count)


def test_a_message_reads_well_as_plain_text():
    message = mail_of(told_widely(), "opened", "canary@example.com", "oncall@example.org")
    assert (message["From"], message["To"]) == ("canary@example.com", "oncall@example.org")
    assert message["Message-ID"].endswith("@example.com>")
    assert abs(mktime_tz(parsedate_tz(message["Date"])) - time.time()) < 60
    assert message["Auto-Submitted"] == "auto-generated"
    assert message["Subject"] == f"PAGE {told_widely().summary}"
    assert message.get_content_type() == "text/plain"
    assert told_widely().next_step in message.get_content().splitlines()
    assert_golden("alerts", "email", message.get_content())


def test_the_subject_begins_with_the_stage_and_a_text_without_links_has_no_gap():
    update = mail_of(told(), "updated", "canary@example.com", "a@example.com")
    assert update["Subject"] == f"UPDATE {told().summary}"
    test = mail_of(notification_of_a_test(HERE, AT), "opened", "canary@example.com", "a@example.com")
    assert test["Subject"].startswith("TEST ")
    assert "\n\n\n" not in test.get_content()


def test_messages_about_one_incident_are_a_thread_and_each_has_an_id_of_its_own():
    notices = (told(), told(Change.RESOLVED), blind(over=False))
    begun, over, other = (
        mail_of(notice, "opened", "canary@example.com", "a@example.com") for notice in notices
    )
    assert begun["References"] == begun["In-Reply-To"] == over["References"] != other["References"]
    again = mail_of(told(), "opened", "canary@example.com", "a@example.com")
    assert again["Message-ID"] == begun["Message-ID"] != other["Message-ID"]
    later = mail_of(replace(told(), at_wall=AT + 30), "updated", "canary@example.com", "a@example.com")
    assert later["References"] == begun["References"]
    copy = mail_of(told(), "opened", "canary@example.com", "b@example.com")
    assert len({message["Message-ID"] for message in (begun, later, copy)}) == 3


def test_text_from_the_shard_adds_no_header():
    notice = told(shards=("a\nBcc: all@example.com",))
    message = mail_of(notice, "opened", "canary@example.com", "oncall@example.com")
    assert message["Bcc"] is None


async def test_each_recipient_gets_the_start_and_the_end(path):
    with Mailbox() as mailbox, opened(path) as journal:
        async with telling(path, destination(mailbox, "a@example.com", "b@example.com")):
            journal.append([OPENED])
            await until(mailbox, 2)
            journal.append([RESOLVED])
            await until(mailbox, 4)
        subjects = sorted((message["To"], message["Subject"].split()[0]) for message in mailbox.messages)
    expected = [(to, stage) for to in ("a@example.com", "b@example.com") for stage in ("PAGE", "RESOLVED")]
    assert subjects == expected


async def test_a_message_is_repeated_only_to_the_recipient_that_was_temporarily_refused(path, clock):
    refusals = ["450 greylisted", "550 unknown", "421 busy"]
    complaints = OperatorMessages()
    with Mailbox() as mailbox, opened(path) as journal:
        mailbox.answer_recipient = lambda to: refusals.pop() if to[0] == "b" and refusals else "250 OK"
        async with telling(path, destination(mailbox, "a@example.com", "b@example.com"), say=complaints):
            journal.append([OPENED])
            await complaints.wait(2)
            with trio.fail_after(HANG_S):  # the jump must not interrupt the other message
                while not journal.cursor("alerts.mail"):  # noqa: ASYNC110 - a file gives no signal
                    await trio.sleep(0.01)
            clock.jump(REFUSED_PAUSE_S)
            await until(mailbox, 2)
        assert sorted(mailbox.attempts) == ["a@example.com", "b@example.com"]
        assert journal.dropped() == {}
    assert 'SMTP 550, the server refuses the recipient: "unknown"); retrying until' in "".join(complaints)
    assert complaints[-1] == "alerts: mail/2 accepts notifications again"


async def test_a_page_that_the_server_refuses_is_repeated_and_at_last_sent_as_plain_text(path):
    with Mailbox() as mailbox, opened(path) as journal:
        mailbox.answer = lambda to, number: "554 no" if number < PLAIN_FROM else "250 OK"
        async with telling(path, destination(mailbox)):
            journal.append([OPENED])
            await until(mailbox, 1)
        assert journal.dropped() == {}
    (message,) = mailbox.messages
    assert message["Subject"].startswith("PAGE us-east")
    assert "The full message was refused" in message.get_content()


async def test_a_server_that_is_down_gets_the_message_when_it_is_back(path):
    mailbox, complaints = Mailbox(), OperatorMessages()
    with opened(path) as journal:
        async with telling(path, destination(mailbox), say=complaints):
            journal.append([OPENED])
            await complaints.wait()
            with mailbox:
                await until(mailbox, 1)
    assert complaints[0].startswith("alerts: mail did not accept a notification (the connection failed: ")
    assert len(mailbox.messages) == 1


async def test_a_server_that_hangs_delays_no_other_destination(path):
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")  # accepts connections, and sends nothing
    host, port = listeners[0].socket.getsockname()
    complaints = OperatorMessages()
    with Mailbox() as mailbox, opened(path) as journal:
        deaf = Destination(
            "deaf", "email", (), server=f"{host}:{port}", tls="none", sender="a@b.c", to=("a@b.c",)
        )
        async with telling(path, deaf, destination(mailbox), say=complaints):
            journal.append([OPENED])
            await until(mailbox, 1)
            assert complaints == []
            await listeners[0].aclose()
            await complaints.wait()
    assert complaints[0].startswith("alerts: deaf did not accept a notification (the connection failed: ")


async def test_a_password_is_sent_encrypted_and_renewed_after_a_refusal(path, monkeypatch):
    authority, server = loopback_tls()
    passwords, complaints = ["expired"], OperatorMessages()
    with (
        Mailbox(server, "renewed") as mailbox,
        opened(path) as journal,
        authority.cert_pem.tempfile() as trusted,
    ):
        monkeypatch.setenv("SSL_CERT_FILE", trusted)
        password = Secret("expired", lambda: passwords[0])
        secured = destination(mailbox, tls="starttls", user="canary", secret=password)
        async with telling(path, secured, say=complaints):
            journal.append([OPENED])
            await trio.to_thread.run_sync(mailbox.wait, lambda one: one.logins)
            passwords[0] = "renewed"
            await until(mailbox, 1)
    assert 'SMTP 535, the server refuses user or password: "5.7.8 ' in complaints[0]


async def test_a_refused_password_is_tried_once_for_all_recipients_and_again_after_a_long_pause(
    monkeypatch, mock_clock
):
    authority, server = loopback_tls()
    due = DueNotification(told(), "opened", None, 1)
    with Mailbox(server, "right") as mailbox, authority.cert_pem.tempfile() as trusted:
        monkeypatch.setenv("SSL_CERT_FILE", trusted)
        secured = destination(
            mailbox, "a@b.c", "d@e.f", tls="starttls", user="canary", secret=Secret("wrong")
        )
        receiver = mail.Mail(secured, Surroundings(HttpSender(), Random(1), print))
        await receiver.send(Secret("a@b.c"), due)
        one_attempt = len(mailbox.logins)
        for after_s, attempts in ((0, 1), (290, 1), (610, 2), (1200, 2), (1820, 3)):
            mock_clock.jump(after_s - trio.current_time())
            async with trio.open_nursery() as nursery:
                for address in receiver.addresses().values():
                    nursery.start_soon(receiver.send, address, due)
            assert len(mailbox.logins) == attempts * one_attempt


async def test_the_reason_of_the_server_is_quoted_as_one_line_without_the_password():
    secured = Destination("mail", "email", (), Secret("hush"), "me")
    said = b"5.7.8 \x1b[31mno\nAG1lAGh1c2g= aHVzaA== hush \xff" + b"x" * 1000
    why = mail._refusal(secured, "user or password", 535, said).why
    assert why.isprintable()
    assert len(why) < 400
    assert "no ******** ******** ******** " in why


@pytest.mark.parametrize(
    ("written", "name"),
    [
        ("Canary <canary@example.com>", "Canary"),
        ('"Chat, on call" <canary@example.com>', "Chat, on call"),
        ("Überwachung (EU) <canary@example.com>", "Überwachung (EU)"),
        ("<canary@example.com>", ""),
    ],
)
async def test_sender_and_recipients_can_have_names(written: str, name: str):
    with Mailbox() as mailbox:
        settings = {"server": mailbox.address, "tls": "none", "sender": written, "to": [written]}
        senders = []
        mailbox.answer_sender = lambda sender: senders.append(sender) or ACCEPT
        assert await send_tests(Alerts((configured("email", **settings),)), HERE) == {"it": ""}
    (message,) = mailbox.messages
    assert senders == mailbox.attempts == ["canary@example.com"]
    for header in ("From", "To"):
        assert [(one.display_name, one.addr_spec) for one in message[header].addresses] == [
            (name, senders[0])
        ]
    assert message["Message-ID"].endswith("@example.com>")


@pytest.mark.parametrize("written", ["Canary", "a@b.c, Ann <d@e.f>", "Ann <>", "Ann\nBcc: x <a@b.c>"])
def test_a_name_needs_one_address(written: str):
    with pytest.raises(ConfigError, match="is not an address"):
        configured("email", server="a:25", sender=written, to=["a@b.c"])


async def test_each_recipient_continues_where_it_was_whatever_its_place_in_the_list(path):
    ann, bob, new = "ann@example.com", "bob@example.com", "new@example.com"

    async def run(*to: str, messages: int) -> list[tuple[str, str]]:
        before = len(mailbox.messages)
        async with telling(path, destination(mailbox, *to)):
            await until(mailbox, before + messages)
        return sorted(
            (one["To"].addresses[0].addr_spec, one["Subject"].split()[0]) for one in mailbox.messages[before:]
        )

    with Mailbox() as mailbox, opened(path) as journal:
        journal.append([OPENED])
        mailbox.answer_recipient = lambda to: "450 later" if to == bob else ACCEPT
        assert await run(ann, bob, messages=1) == [(ann, "PAGE")]
        mailbox.answer_recipient = lambda to: ACCEPT
        assert await run(bob, f"Ann <{ann}>", messages=1) == [(bob, "PAGE")]
        assert await run(new, bob, messages=1) == [(new, "PAGE")]
        journal.append([RESOLVED])
        assert await run(bob, messages=1) == [(bob, "RESOLVED")]
        assert journal.waiting() == {"alerts.mail/2": 0}


async def test_recipients_continue_at_the_numbered_cursors_of_an_earlier_version(path):
    with Mailbox() as mailbox, opened(path) as journal:
        journal.append([OPENED])
        journal.start_cursor("alerts.mail", "transitions", 1)
        journal.start_cursor("alerts.mail/2", "transitions", 0)
        async with telling(path, destination(mailbox, "a@example.com", "b@example.com")):
            await until(mailbox, 1)
    assert mailbox.attempts == ["b@example.com"]


async def test_no_password_is_sent_to_a_server_without_encryption():
    with Mailbox() as mailbox:
        secured = destination(mailbox, tls="starttls", user="canary", secret=Secret("hush"))
        assert await send_tests(Alerts((secured,)), HERE) == {
            "mail": "the server does not offer STARTTLS or a login"
        }
        plain = destination(mailbox, user="canary", secret=Secret("hush"))
        assert (await sent(plain)).why == "the server does not offer a login"


@pytest.mark.parametrize("tls", ["starttls", "tls"])
async def test_a_password_is_sent_only_to_a_server_with_a_trusted_certificate(monkeypatch, tls: str):
    authority, server = loopback_tls()
    with Mailbox(server, "hush", encrypted_from_start=tls == "tls") as mailbox:
        secured = destination(mailbox, tls=tls, user="canary", secret=Secret("hush"))
        assert "CERTIFICATE_VERIFY_FAILED" in (await sent(secured)).why
        assert mailbox.logins == []
        with authority.cert_pem.tempfile() as trusted:
            monkeypatch.setenv("SSL_CERT_FILE", trusted)
            foreign = replace(secured, secret=Secret("hüsh"))
            assert (await sent(foreign)).why == "the login must be of ASCII letters and signs"
            assert await sent(secured) == AttemptResult()
        assert len(mailbox.messages) == 1


# --- one attempt --------------------------------------------------------------------------------------------


async def sent(to: Destination, **options: float) -> AttemptResult:
    return await send_mail(
        to, Secret("oncall@example.com"), DueNotification(told(), "opened", None, 1), **options
    )


@pytest.mark.parametrize(
    ("command", "answer", "result"),
    [
        ("sender", "451 later", AttemptResult("retry", 'SMTP 451, the server refuses the sender: "later"')),
        (
            "sender",
            "550 no",
            AttemptResult("retry", 'SMTP 550, the server refuses the sender: "no"', REFUSED_PAUSE_S),
        ),
        (
            "recipient",
            "450 later",
            AttemptResult("retry", 'SMTP 450, the server refuses the recipient: "later"'),
        ),
        (
            "recipient",
            "500 no",
            AttemptResult("retry", 'SMTP 500, the server refuses the recipient: "no"', REFUSED_PAUSE_S),
        ),
        ("message", "451 later", AttemptResult("retry", 'SMTP 451, the server refuses the message: "later"')),
        ("message", "500 no", AttemptResult("refused", 'SMTP 500, the server refuses the message: "no"')),
    ],
)
async def test_only_a_refused_message_is_discarded_and_a_refused_address_is_tried_after_a_pause(
    command: str, answer: str, result: AttemptResult
):
    with Mailbox() as mailbox:
        if command == "message":
            mailbox.answer = lambda *_: answer
        else:
            setattr(mailbox, f"answer_{command}", lambda _: answer)
        assert await sent(destination(mailbox)) == result


@pytest.fixture
def clients(monkeypatch) -> list[smtplib.SMTP]:
    """All SMTP clients that the test has made."""
    made = []

    connect = smtplib.SMTP.connect

    def recording_connect(client, *arguments):
        made.append(client)
        return connect(client, *arguments)

    monkeypatch.setattr(smtplib.SMTP, "connect", recording_connect)
    return made


@pytest.mark.parametrize(("answer", "user"), [(ACCEPT, None), ("554 no", None), (ACCEPT, Secret("hush"))])
async def test_the_connection_is_closed_whatever_the_server_answers(clients, answer: str, user):
    with Mailbox() as mailbox:
        mailbox.answer = lambda *_: answer
        await sent(destination(mailbox, user="canary", secret=user))  # this server offers no login
    assert [client.sock for client in clients] == [None]
    assert mailbox.quits == (user is None)


async def test_a_server_that_has_accepted_the_message_is_not_waited_for(clients):
    with Mailbox() as mailbox:
        mailbox.quit_s = 2 * HANG_S
        with trio.fail_after(HANG_S / 4):
            assert await sent(destination(mailbox)) == AttemptResult()
    assert [client.sock for client in clients] == [None]


async def test_a_server_that_refuses_the_connection_is_tried_again(nursery):
    async def refuse(stream: trio.SocketStream) -> None:
        await stream.send_all(b"554 no\r\n")

    (listener,) = await nursery.start(partial(trio.serve_tcp, refuse, 0, host="127.0.0.1"))
    port = listener.socket.getsockname()[1]
    server = Destination("mail", "email", (), server=f"127.0.0.1:{port}", tls="none", sender="a@b.c")
    assert await sent(server) == AttemptResult("retry", 'SMTP 554, the server refuses the connection: "no"')


async def test_a_server_has_more_time_to_accept_the_whole_message():
    """It may have accepted the message when the client gives up, and would then get it twice."""
    with Mailbox() as mailbox:
        mailbox.answer = lambda *_: time.sleep(3.3) or ACCEPT
        assert await sent(destination(mailbox), command_s=3.0) == AttemptResult()


@pytest.mark.parametrize(
    ("options", "autojump_s", "why"),
    [({"command_s": 0.1}, inf, "the connection failed: timed out"), ({}, 0.05, "not sent within 120 s")],
    ids=["timeout of a command", "limit of the attempt"],
)
async def test_an_attempt_ends_if_the_server_does_not_answer(mock_clock, options, autojump_s, why):
    mock_clock.autojump_threshold = autojump_s
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")  # accepts connections, and sends nothing
    async with listener:
        port = listener.socket.getsockname()[1]
        slow = Destination("mail", "email", (), server=f"127.0.0.1:{port}", tls="none", sender="a@b.c")
        assert await sent(slow, **options) == AttemptResult("retry", why)


async def test_a_server_can_have_an_ipv6_address():
    with Mailbox(host="::1") as mailbox:
        assert mailbox.address.startswith("[::1]:")
        assert await sent(destination(mailbox)) == AttemptResult()


async def test_a_server_whose_greeting_has_no_end_is_not_read_without_a_limit(nursery):
    async def greet(stream):
        with suppress(trio.BrokenResourceError):
            await stream.send_all(b"220-more follows\r\n" * (mail.ANSWERS_BYTES_MAX // 10))
            await trio.sleep_forever()

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, greet, [listener])
    server = f"127.0.0.1:{listener.socket.getsockname()[1]}"
    result = await sent(
        Destination("mail", "email", (), server=server, tls="none", sender="a@b", to=("c@d",))
    )
    assert result.status == "retry"
    assert result.why.endswith(f"longer than {mail.ANSWERS_BYTES_MAX} bytes")
