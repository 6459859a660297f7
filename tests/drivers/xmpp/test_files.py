"""The addresses that an XMPP server, or another user, names for a file."""

from dataclasses import replace
from xml.etree.ElementTree import Element, fromstring

import httpx
import pytest

from canary.drivers import SendRefused, SendUnanswered
from canary.drivers.calls import ANSWER_BYTES_MAX
from canary.drivers.net.reuse import FOREIGN
from canary.drivers.xmpp.extensions import DISCOVERY
from canary.drivers.xmpp.files import UPLOAD, Files

ELSEWHERE = "https://files.example/a/b.bin?signature=secret"


class Slots:
    """A stream whose server gives slots at `url`."""

    def __init__(self, url: str) -> None:
        self._url = url

    async def ask(self, kind: str, to: str, question: str) -> Element:
        headers = '<header name="Authorization">Bearer x</header><header name="Host">other</header>'
        slot = f'<slot xmlns="{UPLOAD}"><put url="{self._url}">{headers}</put><get url="{self._url}"/></slot>'
        return fromstring(f'<iq><feature xmlns="{DISCOVERY}" var="{UPLOAD}"/>{slot}</iq>')


@pytest.fixture
def files(shard, odd):
    return Files(replace(shard, options={"domain": "chat.example"}), odd)


@pytest.mark.parametrize(("url", "is_foreign"), [(ELSEWHERE, True), ("http://127.1.0.1:5280/a", False)])
async def test_an_upload_has_only_the_permitted_headers(files, odd, canaries, url, is_foreign):
    assert await files.upload(Slots(url), canaries[0], "p1", b"data") == url
    [request] = odd.requests
    assert (request.method, str(request.url), request.content) == ("PUT", url, b"data")
    assert (request.headers["Authorization"], request.headers["Host"]) == ("Bearer x", url.split("/")[2])
    assert request.extensions[FOREIGN] is is_foreign


@pytest.mark.parametrize("url", ["", "ftp://files.example/a", "https://", "https://[files/a"])
async def test_a_slot_without_a_web_address_is_refused(files, odd, canaries, url):
    with pytest.raises(SendRefused, match="no http or https URL"):
        await files.upload(Slots(url), canaries[0], "p1", b"data")
    assert odd.requests == []


async def test_only_an_uploaded_file_is_downloaded(files, odd, canaries):
    with pytest.raises(SendRefused, match="another address"):
        await files.download(canaries[0], ELSEWHERE)
    assert odd.requests == []


@pytest.mark.parametrize(
    ("status", "size", "failure", "words"),
    [(404, 0, SendRefused, "HTTP 404"), (200, ANSWER_BYTES_MAX + 1, SendUnanswered, "larger than")],
)
async def test_the_error_of_a_download_lacks_its_signature(
    files, odd, canaries, status, size, failure, words
):
    await files.upload(Slots(ELSEWHERE), canaries[0], "p1", b"data")
    odd.rest = lambda _: httpx.Response(status, content=bytes(size))
    with pytest.raises(failure, match=words) as raised:
        await files.download(canaries[0], ELSEWHERE)
    assert "secret" not in str(raised.value)
