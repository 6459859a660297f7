"""Which rooms count as those of another server.

`tests/servers/test_xmpp_federation.py` lets that server fail.
"""

import pytest

from canary.drivers.xmpp.extensions import is_on_other_server


@pytest.mark.parametrize(
    ("rooms", "domain", "expected"),
    [
        ("", "example.org", False),
        ("conference.example.org", "Example.org", False),
        ("conference.example.org", "chat.example.org", False),
        ("conference.example.net", "example.org", True),
        ("rooms.org", "example.org", True),
        ("conference.badexample.org", "example.org", True),
    ],
)
def test_rooms_are_on_another_server_unless_they_are_below_or_beside_the_domain(rooms, domain, expected):
    assert is_on_other_server(rooms, domain) is expected
