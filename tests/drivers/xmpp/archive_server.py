"""An XMPP server with an archive, for tests."""

from collections.abc import Iterator
from xml.etree.ElementTree import Element

import trio
from trio.testing import memory_stream_pair

from tests.drivers.xmpp.accounts import CANARY, PASSWORD
from tests.drivers.xmppserver import Connection, XmppServer

MAM, RSM, DATA = "{urn:xmpp:mam:2}", "{http://jabber.org/protocol/rsm}", "{jabber:x:data}"
ARCHIVE, DISCO = "urn:xmpp:mam:2", "{http://jabber.org/protocol/disco#info}"
SUPPORT = '<iq xmlns="jabber:client" type="result" id="{name}"><query xmlns="http://jabber.org/protocol/disco#info">{features}</query></iq>'
RESULT = (
    '<message xmlns="jabber:client"><result xmlns="urn:xmpp:mam:2" queryid="{query}" id="{number}">'
    '<forwarded xmlns="urn:xmpp:forward:0">{message}</forwarded></result></message>'
)
PREFERENCES = (
    '<iq xmlns="jabber:client" type="result" id="{name}"><prefs xmlns="urn:xmpp:mam:2" '
    'default="{default}"/></iq>'
)
LAST = '<set xmlns="http://jabber.org/protocol/rsm"><last>&lt;&amp;{last}</last></set>'
ANSWER = (
    '<iq xmlns="jabber:client" type="result" id="{name}"><fin xmlns="urn:xmpp:mam:2" '
    "{complete}>{last}</fin></iq>"
)


class ServerWithArchive(XmppServer):
    """A server that archives every message.

    It returns `page` messages at a time, `search_s` seconds after the request.
    """

    def __init__(self, nursery: trio.Nursery) -> None:
        super().__init__(nursery)
        self.passwords[CANARY.name] = PASSWORD
        self.archive: list[str] = []
        self.page = 100
        self.search_s = 0.0
        self.complete = "true"
        """How the last page of an answer is marked: an XML boolean."""
        self.refusal = ""
        """The error condition with which searches are refused, if they are."""
        self.not_archived: set[str] = set()
        """The rooms that do not announce an archive among their features."""
        self.archives: list[str] = []
        """The address of each archive that was searched."""
        self.default: str | None = "always"
        """Which messages are archived. None: the server does not answer this question."""
        self.searches: list[tuple[float, str]] = []
        """The time of each request, and the time from which on it asked for messages."""

    async def dial(self, host: str, port: int) -> trio.abc.HalfCloseableStream:
        near, far = memory_stream_pair()
        self.connections.append(ArchiveConnection(self, far, len(self.connections) + 1))
        self._nursery.start_soon(self.connections[-1].serve)
        return near


class ArchiveConnection(Connection):
    _server: ServerWithArchive

    def _message(self, frame: Element) -> Iterator[str]:
        self._server.archive.append(self._server.heard[-1])
        return super()._message(frame)

    def _iq(self, frame: Element) -> Iterator[str]:
        (question,) = frame
        if question.tag == f"{MAM}prefs" and self._server.default is not None:
            yield PREFERENCES.format(name=frame.get("id"), default=self._server.default)
            return
        if question.tag == f"{DISCO}query":
            features = "" if frame.get("to") in self._server.not_archived else f'<feature var="{ARCHIVE}"/>'
            yield SUPPORT.format(name=frame.get("id"), features=features)
            return
        if question.tag != f"{MAM}query":
            yield from super()._iq(frame)
            return
        server = self._server
        if server.refusal:
            error = f"<error><{server.refusal}/></error>"
            yield f'<iq xmlns="jabber:client" type="error" id="{frame.get("id")}">{error}</iq>'
            return
        server.archives.append(frame.get("to", ""))
        since = question.findtext(f"{DATA}x/{DATA}field[@var='start']/{DATA}value")
        server.searches.append((trio.current_time(), since))
        first = int(question.findtext(f"{RSM}set/{RSM}after", "<&0").removeprefix("<&"))
        answers = [
            RESULT.format(query=question.get("queryid"), number=number, message=message)
            for number, message in enumerate(server.archive[first : first + server.page], first + 1)
        ]
        last = first + len(answers)
        complete = f'complete="{server.complete}"' if last == len(server.archive) else ""
        answers.append(ANSWER.format(name=frame.get("id"), complete=complete, last=LAST.format(last=last)))
        server._nursery.start_soon(self._answer_later, answers)

    async def _answer_later(self, answers: list[str]) -> None:
        await trio.sleep(self._server.search_s)
        await self.say(*answers)
