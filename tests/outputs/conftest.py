"""Fixtures for the tests of all outputs."""

import pytest
import trio.testing


@pytest.fixture
def clock() -> trio.testing.MockClock:
    """Trio's clock. It runs in real time, for threads and processes, and `jump` skips a pause."""
    return trio.testing.MockClock(rate=1.0)
