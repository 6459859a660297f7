"""Asks running agents for their state over HTTP, for `canary status`, the live page and shared alerts."""

import os
import re
import ssl
from netrc import NetrcParseError
from pathlib import Path

import httpx
import msgspec
import trio
from msgspec import Struct

import canary as package
from canary.config.proxies import UnusableProxy
from canary.config.table import is_url
from canary.http.body import read_body
from canary.outputs.availability import share_text
from canary.outputs.briefing import briefing
from canary.outputs.proxies import httpx_proxy, proxy_to, with_proxy
from canary.outputs.status.agent_status import AgentStatus
from canary.outputs.status.coordination import acknowledgement_text
from canary.outputs.status.limits import exceeded_limit
from canary.outputs.text import duration_text, moment_text, one_line, statistics_lines
from canary.outputs.web.causes import cause_text

ANSWER_S = 5.0
"""An agent that does not answer within this time is reported as silent."""
BYTES_MAX = 20_000_000
"""A longer answer is not read to its end. That of a fleet with a thousand nodes is shorter."""
QUOTED_MAX = 200
"""The most characters of a refusal that are shown."""
AT_ONCE = 50
"""Agents that are asked at the same time."""

CONNECTING = re.compile(r"^\[Errno -?\d+\] (Error connecting to .*: )?")
"""What Python writes before the reason of a failed connection. The address is shown anyway."""


class AgentAnswer(Struct, frozen=True):
    """The state of an agent, or the reason why it is missing."""

    url: str
    """The address without a password."""
    status: AgentStatus | None = None
    problem: str = ""


async def ask_agents(
    urls: list[str], tls: ssl.SSLContext | None = None, *, within_s: float = ANSWER_S
) -> list[AgentAnswer]:
    """Ask the agents at these URLs for their state, and return the answers in the same order.

    If an agent does not answer, its item contains the reason. Without `tls`, the authorities of the system
    are trusted. Each agent has `within_s` to answer.
    """
    answers: dict[int, AgentAnswer] = {}
    limit = trio.CapacityLimiter(AT_ONCE)

    async def ask(number: int, url: str) -> None:
        async with limit:
            answers[number] = await _ask(url, tls, within_s)

    async with trio.open_nursery() as nursery:
        for number, url in enumerate(urls):
            nursery.start_soon(ask, number, url)
    return [answer for _, answer in sorted(answers.items())]


async def _ask(url: str, tls: ssl.SSLContext | None, within_s: float) -> AgentAnswer:
    try:
        address = httpx.URL(f"{url.rstrip('/')}/api/status")
        shown = str(address.copy_with(username=None, password=None)).removesuffix("/api/status")
        if not is_url(str(address)):
            raise httpx.InvalidURL("its host or port is invalid")
    except httpx.InvalidURL:
        return AgentAnswer(url.rpartition("@")[2], problem="this is not a URL")
    try:
        proxy = proxy_to(str(address))
    except UnusableProxy as error:
        return AgentAnswer(shown, problem=str(error))
    try:
        with trio.fail_after(within_s):
            is_encrypted = address.scheme == "https"
            async with httpx.AsyncClient(
                verify=(tls or ssl.create_default_context()) if is_encrypted else False,
                timeout=within_s,
                proxy=httpx_proxy(proxy, None),
                trust_env=False,
                auth=_passwords(),
                headers={
                    "User-Agent": f"canary-fleet/{package.__version__} (status)",
                    "Accept-Encoding": "identity",
                },
            ) as client:
                answer = await _read(client, address, shown)
        if answer.status is not None:
            return answer
        problem = answer.problem
    except httpx.ProxyError as error:
        problem = f"the proxy answered {one_line(str(error))[:QUOTED_MAX]}"
    except trio.TooSlowError, httpx.TimeoutException:
        problem = f"no answer within {within_s:.0f} s"
    except (httpx.HTTPError, OSError) as error:
        problem = CONNECTING.sub("", cause_text(error))
    return AgentAnswer(shown, problem=with_proxy(problem, proxy))


async def _read(client: httpx.AsyncClient, address: httpx.URL, shown: str) -> AgentAnswer:
    async with client.stream("GET", address) as response:
        if response.status_code != 200:
            return AgentAnswer(shown, problem=await _refusal(response))
        body = await read_body(response, BYTES_MAX)
    if len(body) > BYTES_MAX:
        return AgentAnswer(shown, problem="the answer is too long for that of an agent")
    try:
        status = msgspec.json.decode(body, type=AgentStatus)
        if limit := exceeded_limit(status):
            return AgentAnswer(shown, problem=f"the answer is too large to be shown: it has {limit}")
        _texts_of(status)
    except msgspec.MsgspecError, ValueError, ArithmeticError, LookupError, OSError, RecursionError:
        return AgentAnswer(shown, problem="the answer is not that of an agent")
    return AgentAnswer(shown, status)


def _texts_of(status: AgentStatus) -> list[str]:
    # Raises for a value of the right type that cannot be shown, such as a time in the year 10**20. One such
    # answer must not hide those of the other agents.
    texts = [moment_text(status.wall), moment_text(status.started_wall), *status.notes]
    texts += [share_text(reach) for reach in (status.reach, *(pair.reach for pair in status.pairs))]
    texts += [share_text(pair.reach) for pair in status.region_pairs]
    texts += [share_text(function.availability) for function in status.functions]
    texts += map(acknowledgement_text, status.acknowledgements)
    texts += [moment_text(peer.silent_since_wall or 0.0) for peer in status.peers]
    for last in (message.last for message in status.messages if message.last):
        texts += [moment_text(last.sent_wall), moment_text(last.event_wall)]
    for incident in (*status.incidents, *status.ended_incidents):
        texts += [briefing(incident).text, *statistics_lines(incident), moment_text(incident.onset_wall)]
        texts.append(duration_text(incident.opened_wall - incident.onset_wall))
    return texts


async def _refusal(response: httpx.Response) -> str:
    code = response.status_code
    if code == 401:
        return f"a password is required; put it into {_netrc_path()}"
    if code == 404:
        return "HTTP 404; no agent has this address. Check its port and its path"
    # An agent gives no other status, so this is the answer of a proxy or of another program.
    detail = response.headers.get("location", "").partition("?")[0]
    if not detail and response.headers.get("content-type", "").startswith("text/plain"):
        detail = (await read_body(response, QUOTED_MAX)).decode(errors="replace")
    status = f"HTTP {code} {response.reason_phrase or httpx.codes.get_reason_phrase(code)}".strip()
    return one_line(f"{status}: {detail}" if detail.strip() else status)[:QUOTED_MAX]


def _netrc_path() -> str:
    # A service may have no home folder.
    return os.environ.get("NETRC") or "~/.netrc"


def _passwords() -> httpx.Auth | None:
    # A password in the URL takes precedence.
    file = Path(os.path.expanduser(_netrc_path()))  # `Path.expanduser` raises for a user without a home
    try:
        return httpx.NetRCAuth(str(file)) if file.is_file() else None
    except NetrcParseError, OSError:
        return None
