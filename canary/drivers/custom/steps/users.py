"""Gives each canary the name and the secret of its account."""

from base64 import b32encode
from hashlib import blake2b

from canary.config import Secret
from canary.drivers import Unauthorized
from canary.drivers.custom.description import Description
from canary.drivers.custom.templates import fill_text


def short_name(canary: str) -> str:
    """Return 9 lower-case letters and digits for a canary's name, the first one a letter.

    Accounts exist under it, so it must not change.
    """
    return "c" + b32encode(blake2b(canary.encode(), digest_size=5).digest()).decode().lower()


class Users:
    """Fills in `user`, or hands out the listed `accounts` in the order in which canaries need them.

    `secret` is the shard's.
    """

    def __init__(self, description: Description, secret: Secret) -> None:
        self._description = description
        self._secret = secret
        self._names: dict[str, str] = {}

    def name(self, canary: str) -> str:
        """Return the user of a canary.

        Raises Unauthorized if no listed account is left, and canaries cannot share one.
        """
        if canary not in self._names:
            self._names[canary] = self._next_name(canary)
        return self._names[canary]

    def _next_name(self, canary: str) -> str:
        description, listed = self._description, list(self._description.accounts)
        if not listed:
            return fill_text(description.user, {"canary": canary, "short": short_name(canary)})
        if len(self._names) >= len(listed) and not description.may_share_accounts:
            each = "two" if description.has_second_account else "one"
            raise Unauthorized(
                f"no account is left for {canary}, which needs its own",
                f"list {each} for each test client in `accounts`",
            )
        return listed[len(self._names) % len(listed)]

    def secret(self, canary: str) -> Secret:
        return self._description.accounts.get(self.name(canary), self._secret)
