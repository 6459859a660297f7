"""Addresses to listen on, and host names."""

import pytest

from canary.config import listen_address
from canary.config.addresses import is_host, is_loopback


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1:9464", ("127.0.0.1", 9464)),
        ("localhost:0", ("localhost", 0)),
        ("[::1]:65535", ("::1", 65535)),
        ("[FE80::1%eth0]:9464", ("FE80::1%eth0", 9464)),
        ("0.0.0.0:9464", ("0.0.0.0", 9464)),
    ],
)
def test_an_address_is_split_into_host_and_port(text, address):
    assert listen_address(text) == address


@pytest.mark.parametrize("text", [":9464", "[::]:9464", "[0:0:0:0:0:0:0:0]:9464", ":::9464", "9464"])
def test_every_way_to_write_all_addresses_has_the_same_result(text):
    assert listen_address(text) == ("", 9464)


@pytest.mark.parametrize(
    "text",
    [
        "",
        ":",
        "localhost",
        "localhost:",
        "a:http",
        "a:65536",
        "a:-1",
        "a:9²",
        "a:\u0663",
        "a b:1",
        "a..b:1",
        "a\0:1",
        "[::g]:1",
    ],
)
def test_an_invalid_listen_address_is_one_error_with_an_example(text):
    with pytest.raises(ValueError, match=r'is not an address to listen on; write it like "127.0.0.1:9464"'):
        listen_address(text)


@pytest.mark.parametrize(
    "name", ["example.com", "chat.", "my_chat", "bücher-laden.example", "XN--BCHER-KVA.example", "::1"]
)
def test_a_host_is_an_address_or_a_name_in_any_language(name):
    assert is_host(name)


@pytest.mark.parametrize(
    "name",
    [
        None,
        "",
        "a..b",
        "a" * 64,
        "a." * 128,
        "a.<host>",
        "a%2eb",
        "a\\b",
        "a b",
        "*.b",
        "::g",
        "XN--a.b",
        "\U0001f426.b",
        "a\u200bb",
    ],
)
def test_a_name_that_no_http_client_accepts_is_no_host(name):
    assert not is_host(name)


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST.", "a.localhost", "127.0.0.9", "::ffff:127.0.0.1"])
def test_these_hosts_are_this_machine(host):
    assert is_loopback(host)


@pytest.mark.parametrize("host", ["chat.localhost.example.com", "localhost.example.com", "10.0.0.1", ""])
def test_these_hosts_may_be_another_machine(host):
    assert not is_loopback(host)
