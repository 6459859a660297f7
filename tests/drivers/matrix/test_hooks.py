"""What a request of an unknown sender may cost the readers of Matrix's hooks."""

import tracemalloc

import pytest

from canary.drivers.matrix.hooks import UNVERIFIED_MAX, read_push, read_transaction
from canary.drivers.probes import HookRequest

MANY_OBJECTS = b'{"canary_probe":"p1","more":[' + b"{}," * 300_000 + b"{}]}"


@pytest.mark.parametrize(
    ("read", "body"),
    [
        (read_push, b'{"notification":{"content":%b}}' % MANY_OBJECTS),
        (read_transaction, b'{"events":[{"content":%b}]}' % MANY_OBJECTS),
    ],
    ids=["push", "transaction"],
)
def test_a_large_request_without_the_secret_is_not_parsed(read, body):
    tracemalloc.start()
    try:
        signals = read(HookRequest("PUT", "/", {}, body, 1.0), "secret").signals
        assert tracemalloc.get_traced_memory()[1] < len(body)
    finally:
        tracemalloc.stop()
    assert not any(signal.intact for signal in signals)


def test_a_transaction_without_the_token_gives_a_limited_number_of_signals():
    request = HookRequest("PUT", "/", {}, b'"canary_probe": "p1",' * 10_000, 1.0)
    assert len(read_transaction(request, "secret").signals) == UNVERIFIED_MAX
