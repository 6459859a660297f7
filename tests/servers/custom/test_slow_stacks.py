"""The presets `stomp` and `signalr`, each on one real node.

Their servers are large, so they run only with `CANARY_SERVERS=full`.
"""

import pytest

from tests.servers.custom.drills import NO_STORE, OneNode
from tests.servers.custom.stacks import RabbitMq, SignalR
from tests.servers.fleet import FULL

pytestmark = [
    pytest.mark.servers,
    pytest.mark.long,
    pytest.mark.skipif(not FULL, reason="needs CANARY_SERVERS=full"),
]


class TestRabbitMq(OneNode):
    kind = RabbitMq
    unshown = NO_STORE | {"outsiders"}


class TestSignalR(OneNode):
    kind = SignalR
    unshown = NO_STORE
