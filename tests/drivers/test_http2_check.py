"""When a failed call is blamed on HTTP/2. `tests/servers/test_http2.py` has the requests on a real proxy."""

from itertools import cycle

import httpx
import pytest
import trio

from canary.drivers.http2_check import Http2Check, Http2Fails
from canary.drivers.net.http_connection import HTTP_VERSION
from canary.events import ErrorClass, ErrorCode

BAD_GATEWAY = httpx.Response(502)


class Check(Http2Check):
    """Its requests get these results in turn."""

    def __init__(self, *results: bool | None) -> None:
        super().__init__(None, None, dict)
        self.results, self.asked = cycle(results), []

    async def _is_answered(self, url: httpx.URL, protocol: str) -> bool | None:
        self.asked.append((str(url), protocol))
        return next(self.results)

    async def blames(self, result: httpx.Response | Exception, version: str = "2") -> ErrorCode | None:
        request = httpx.Request("POST", "https://chat/send?token=secret", extensions={HTTP_VERSION: version})
        try:
            self.note(request, result)
        except Http2Fails as error:
            return error.error_code
        finally:
            await trio.sleep(1)
        return None


@pytest.mark.parametrize(
    ("result", "code"),
    [
        (BAD_GATEWAY, ErrorCode(ErrorClass.HTTP_STATUS, 502, only_http2=True)),
        (trio.TooSlowError(), ErrorCode(ErrorClass.TIMEOUT, only_http2=True)),
        (httpx.RemoteProtocolError("reset"), ErrorCode(ErrorClass.CLOSED, only_http2=True)),
    ],
)
async def test_http2_is_blamed_from_the_comparison_until_a_call_works(result, code, autojump_clock):
    check = Check(False, True, True, True, False)
    assert [await check.blames(result) for _ in range(40)] == [None] + [code] * 39
    assert [await check.blames(one) for one in (httpx.Response(404), result)] == [None, None]
    assert {url for url, _ in check.asked} == {"https://chat/send"}


@pytest.mark.parametrize(
    "results",
    [[False], [True], [False, True], [False, True, True, True, True], [None]],
    ids=["all is down", "only the call fails", "one of two nodes", "an outage ends", "no connection"],
)
async def test_http2_is_not_blamed_for_another_fault_and_the_chat_gets_few_requests(results, autojump_clock):
    check = Check(*results)
    assert not any([await check.blames(BAD_GATEWAY) for _ in range(15)])
    assert 1 <= len(check.asked) <= 5


async def test_a_call_over_http1_causes_no_comparison(autojump_clock):
    check = Check(False)
    assert (await check.blames(BAD_GATEWAY, "1.1"), check.asked) == (None, [])
