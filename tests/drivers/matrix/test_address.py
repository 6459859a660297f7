"""How the address of a Matrix homeserver is found from the name of its domain."""

import httpx
import pytest
from msgspec import structs

from canary.drivers import AttachError, WrongProtocol
from tests.drivers.conftest import CANARIES
from tests.drivers.matrixserver import Homeserver, at_path, open_on, prepare_on, refused

HOME = "https://matrix.acme.example"
CANARY = structs.replace(CANARIES[0], url="https://acme.example")


def website(request: httpx.Request) -> httpx.Response:
    return httpx.Response(404, content=b"<html>")


def domain(document: httpx.Response) -> Homeserver:
    """Return a web server that has this document and no other page."""
    return Homeserver(odd=lambda request: document if "well-known" in request.url.path else website(request))


async def prepare(site: Homeserver, url: str = CANARY.url) -> Homeserver:
    """Prepare a canary at the address of a domain, and return the homeserver at `HOME`."""
    home = Homeserver()
    await prepare_on(site, [structs.replace(CANARY, url=url)], others={"matrix.acme.example": home})
    return home


def naming(url: object) -> httpx.Response:
    return httpx.Response(200, json={"m.homeserver": {"base_url": url}})


async def test_a_domain_may_delegate_to_its_homeserver(beat, autojump_clock):
    site = domain(naming(f"{HOME}/"))
    async with open_on(site, {"matrix.acme.example": Homeserver()}) as driver:
        await driver.prepare([CANARY])
        async with driver.attach(CANARY) as session:
            await driver.send(CANARY, beat(CANARY))
            await anext(session.receipts())
    assert [request.url.path for request in site.requests] == [
        "/_matrix/client/versions",
        "/.well-known/matrix/client",
    ]


@pytest.mark.parametrize("place", ["https://www.acme.example/moved?file=client", "/moved?file=client"])
async def test_a_domain_may_redirect_to_its_document(place, autojump_clock):
    def moved(request: httpx.Request) -> httpx.Response:
        if request.url.path == "/again":
            return naming(HOME)
        to = {"Location": "again" if str(request.url).endswith(place) else place}
        return httpx.Response(302, headers=to)  # also to the question whether it is a homeserver

    assert (await prepare(Homeserver(odd=moved))).tokens


async def test_a_domain_without_tls_may_delegate_to_an_address_without_tls(autojump_clock):
    assert (await prepare(domain(naming("http://matrix.acme.example")), "http://acme.example")).tokens


@pytest.mark.parametrize("versions", [None, refused(404, "M_UNRECOGNIZED")])
async def test_an_address_that_is_a_homeserver_is_not_left(canaries, versions, autojump_clock):
    """A worker of Synapse may serve a document that leads to the load balancer."""
    homeserver = Homeserver(odd=at_path("/versions", versions))
    await prepare_on(homeserver, canaries)
    assert homeserver.asked("/.well-known/matrix/client") == []


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        (httpx.Response(404), "is no Matrix homeserver, and .*/client does not exist"),
        (httpx.Response(403), "cannot be read: HTTP 403"),
        (httpx.Response(200, content=b"<html>"), "is not a JSON object"),
        (httpx.Response(200, content=b"[]"), "is not a JSON object"),
        (httpx.Response(200, json={"m.homeserver": "x"}), "has no `base_url` in `m.homeserver`"),
        (naming(None), "has no `base_url` in `m.homeserver`"),
        (naming("matrix.acme.example"), "which is not a URL"),
        (naming("https://user:word@matrix.acme.example"), "which is not a URL"),
        (naming("http://matrix.acme.example"), "has no TLS"),
        (naming("https://other.example"), "which is no Matrix homeserver"),
        (httpx.Response(302, headers={"Location": "/.well-known/matrix/client"}), "redirects to"),
        (httpx.Response(302, headers={"Location": "http://acme.example/x"}), "redirects to http:"),
        (httpx.Response(302, headers={"Location": "ftp://acme.example/x"}), "redirects to ftp:"),
    ],
)
async def test_a_broken_document_is_reported_with_its_address(document, reason, autojump_clock):
    with pytest.raises(WrongProtocol, match=f"https://acme.example.*{reason}"):
        await prepare(domain(document))


@pytest.mark.parametrize("status", [429, 503])
async def test_a_web_server_in_trouble_is_asked_again(status, autojump_clock):
    with pytest.raises(AttachError, match=f"HTTP {status}") as caught:
        await prepare(domain(httpx.Response(status)))
    assert not isinstance(caught.value, WrongProtocol)


@pytest.mark.parametrize(
    "answer", [refused(500, "M_UNKNOWN"), httpx.Response(502), refused(429, "M_LIMIT_EXCEEDED")]
)
async def test_a_homeserver_in_trouble_is_not_replaced_by_the_address_in_the_document(answer, autojump_clock):
    site = Homeserver(odd=lambda request: answer if request.url.path.endswith("/versions") else naming(HOME))
    with pytest.raises(AttachError, match="gives no versions") as caught:
        await prepare(site)
    assert not isinstance(caught.value, WrongProtocol)
    assert len(site.requests) == 1
