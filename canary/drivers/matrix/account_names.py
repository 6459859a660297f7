"""Names the accounts to which the canaries log in on a homeserver, without connecting."""

import re
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import suppress

from canary.config import Shard
from canary.drivers.matrix.login import TOKENS, listed_token
from canary.events import Canary

SYNAPSE_TOKEN = re.compile(r"syt_(?P<user>[A-Za-z0-9+/]+)_[A-Za-z]{20}_\w+")
"""An access token of Synapse has the name of its user in Base64: `generate_access_token` in its source."""


def account_names(shard: Shard, canaries: Sequence[Canary]) -> Iterator[str]:
    """Implement `Capabilities.account_names`. A listed token may belong to a user of any name."""
    has_list = shard.options["login"] == TOKENS and not shard.token_command
    for canary in canaries:
        name, token = listed_token(shard, canary.name) if has_list else (canary.name, "")
        yield _user_of(token) or name


def listed_users(shard: Shard) -> Iterator[str]:
    """Yield the users of all tokens in the shard's secret that name theirs."""
    return filter(None, map(_user_of, shard.secret.reveal().split()))


def _user_of(token: str) -> str:
    if parts := SYNAPSE_TOKEN.fullmatch(token):
        with suppress(ValueError):
            return b64decode(parts["user"] + "==").decode()
    return ""
