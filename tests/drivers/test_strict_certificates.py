"""The remedy for an authority that only Python's strict check refuses."""

import re
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from canary.drivers.text import error_text
from canary.outputs.web.causes import cause_text


def shake_hands(place: Path, *extensions: str) -> None:
    """Check a server's certificate strictly, whose new authority has these extensions."""

    def issue(name: str, *options: str) -> None:
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} -keyout {name}.key -out {name}"
        subprocess.run([*command.split(), *options], cwd=place, check=True, capture_output=True)

    issue("ca", *(word for extension in extensions for word in ("-addext", extension)))
    issue("chat", "-CA", "ca", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE")
    trusting, serving = (
        ssl.create_default_context(cafile=place / "ca"),
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
    )
    serving.load_cert_chain(place / "chat", place / "chat.key")
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = trusting.wrap_bio(down, up, server_hostname="chat")
    for end in (client, serving.wrap_bio(up, down, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    client.do_handshake()


def test_the_error_names_an_extension_with_which_the_authority_is_accepted(tmp_path):
    with pytest.raises(ssl.SSLCertVerificationError) as caught:
        shake_hands(tmp_path)
    (extension,) = re.findall("`(.*?)`", error_text(caught.value))
    assert extension in cause_text(caught.value)
    shake_hands(tmp_path, extension)
