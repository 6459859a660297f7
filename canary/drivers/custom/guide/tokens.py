"""Finds the token in the answer to a login, and the way in which a connection must pass it."""

import re
from collections.abc import Iterator
from dataclasses import replace

import httpx
import trio

from canary.capabilities import Draft, DraftKey
from canary.drivers import AttachError, Unreachable, WrongProtocol
from canary.drivers.codes import http_code
from canary.drivers.custom.clients import Clients
from canary.drivers.custom.framings.framing import from_json_or_text
from canary.drivers.custom.guide.questions import BEARER, TOKEN_USES, token_key
from canary.drivers.custom.guide.testbed import FLEET, SETTLE_S, Testbed, parts_of, with_keys, without_keys

TOKEN_WORDS = ("access", "jwt", "bearer", "token", "auth", "session", "ticket", "key", "sid")
"""What the name of a token may contain, the most likely first."""
OTHER_WORDS = re.compile("refresh|csrf|xsrf|type|expir|scope|cookie|control|authenticated|author$")
LIKE_A_JWT = re.compile(r"eyJ[\w-]+\.[\w-]+\.[\w-]*")
TOKEN_CHARS_MIN = 6

USUAL_NAMES = ("token", *BEARER, "access_token")
"""The names under which connections usually get a token. Each wrong one costs a refused connection."""


async def find_token(testbed: Testbed) -> None:
    """Replace the keys about the token that the questions have only guessed. Raises DriverError."""
    guesses = {key.name: key for key in testbed.draft.keys if key.is_guess}
    if (take := guesses.pop("login.take", None)) is None:
        return
    response = await _login_answer(testbed, take)
    source = _token_source(response)
    if not source and "set-cookie" not in response.headers:
        source = testbed.ask("Field of the login's answer that has the token")
    if source:
        testbed.set(take.name, {**take.value, "token": source}, take.means)
        testbed.say(f"The answer to the login has the token in `{source}`.")
        if passing := next((name for name in guesses if name.startswith("connect.")), None):
            await _find_passing(testbed, without_keys(testbed.draft, passing))
        return
    draft = without_keys(testbed.draft, take.name, *guesses, *TOKEN_USES)
    if any("{token}" in str(key.value) for key in draft.keys if key.is_used):
        raise WrongProtocol("the answer to the step `login` has no token; remove `{token}` from your answers")
    others = {name: source for name, source in take.value.items() if name != "token"}
    testbed.use(with_keys(draft, replace(take, value=others)) if others else draft)
    testbed.say("The answer to the login has no token, so canary passes only its cookies.")


async def _login_answer(testbed: Testbed, take: DraftKey) -> httpx.Response:
    # A field that is missing would count as a wrong password, and pause the logins.
    shard, _ = testbed.read(with_keys(testbed.draft, replace(take, value={**take.value, "token": "."})))
    clients = Clients(shard, FLEET, testbed.network, ())
    try:
        await clients.register([testbed.canary], testbed.canary.url)
        with clients.without_secrets():
            await clients.accounts.values(testbed.canary)
        return testbed.responses[-1]
    finally:
        with trio.CancelScope(shield=True):
            await clients.aclose()


def _token_source(response: httpx.Response) -> str:
    """Return where an answer has its token, as a value of `take`. Empty if it seems to have none."""
    headers = ((f"header:{name}", value) for name, value in response.headers.items())
    texts = {
        source: value
        for source, value in (*parts_of(from_json_or_text(response.content)), *headers)
        if isinstance(value, str) and len(value) >= TOKEN_CHARS_MIN and " " not in value
        if not OTHER_WORDS.search(source.lower())
    }
    named = (source for word in TOKEN_WORDS for source in texts if word in source.lower())
    signed = (source for source, value in texts.items() if LIKE_A_JWT.fullmatch(value))
    return next(named, "") or next(signed, "")


async def _find_passing(testbed: Testbed, draft: Draft) -> None:
    """Use the first way with which a session stays open. Without one, the guess stays and fails later."""
    for name in _names(testbed):
        key = token_key(testbed.description.framing, name)
        if (stays_open := await _stays_open(testbed, with_keys(draft, key))) is None:
            return
        if stays_open:
            testbed.use(with_keys(draft, key))
            testbed.say(f"A connection passes the token as `{key.name}.{name}`.")
            return


def _names(testbed: Testbed) -> Iterator[str]:
    yield from USUAL_NAMES
    if name := testbed.ask("Name under which a connection passes the token"):
        yield name


async def _stays_open(testbed: Testbed, draft: Draft) -> bool | None:
    """Return False if the chat refuses or closes a connection, and None if its path is wrong.

    Raises Unreachable and LoginHeld.
    """
    shard, _ = testbed.read(testbed.unconfirmed(draft))
    description = replace(shard.driver.description, subscribe=(), confirm="open")
    shard = replace(shard, driver=replace(shard.driver, description=description))
    clients = Clients(shard, FLEET, testbed.network, [description.room_of(shard.channels[0])])
    testbed.share_logins(clients.accounts)
    try:
        async with clients.attach(testbed.canary, clients.rooms) as session:
            await trio.sleep(SETTLE_S)
            return session.is_open and session.complaint() is None
    except Unreachable:
        raise
    except AttachError as error:
        return None if error.code == http_code(404) else False
    finally:
        with trio.CancelScope(shield=True):
            await clients.aclose()
