"""Tells installations apart by the chats that they watch. Staging and production may have equal names."""

from collections.abc import Iterable
from hashlib import blake2b

from canary.config.records import Shard


def chat_identity(shard: Shard) -> str:
    """Return a text that is equal for all agents that watch this shard. Keys of open alerts depend on it."""
    urls = sorted(entry.url for entry in shard.entries)
    application = shard.options.get(shard.driver.application_option, "")  # a hosted chat has one address
    return f"{urls}{application}{shard.kubernetes_service}"


def chat_digests(shards: Iterable[Shard]) -> dict[str, str]:
    """Return a short form of `chat_identity` by the name of each shard."""
    return {one.name: blake2b(chat_identity(one).encode(), digest_size=4).hexdigest() for one in shards}
