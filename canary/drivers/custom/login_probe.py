"""Repeats the login of a described chat, and decides whether that is harmless enough to be the default.

A login may leave a session in the chat, or end the other sessions of its account. The operator vouches for it
with a step `logout`, with `limits.login_period`, or by listing `login` in `functions`. Otherwise only the
probes' own accounts repeat it, and only if it gives the same token again, or a JSON Web Token.
"""

import re

from msgspec.structs import replace

from canary.config import Shard
from canary.drivers import AttachError, LoginHeld, SendRefused
from canary.drivers.custom.accounts import connects_with_secret
from canary.drivers.custom.clients import Clients
from canary.drivers.custom.description import Description
from canary.drivers.custom.templates import Values
from canary.drivers.probes import FunctionOff, StaleSetting
from canary.events import Canary

WEB_TOKEN = re.compile(r"eyJ[\w-]+\.[\w-]+\.[\w-]*")

LEAVES_SESSIONS = (
    "each login may leave a session in the chat, so the test clients log in only when they must; "
    "describe `logout`, or add `login` to `functions`"
)


def login_gap(description: Description) -> str:
    """Implement `Capabilities.login_gap`."""
    if not description.login:
        return "" if connects_with_secret(description) else "the description has no requests in `login`"
    if description.accounts and not description.may_share_accounts:
        return "that needs a further account for each node; list them, and add `login` to `functions`"
    takes = [source for step in description.login for source in step.take.values()]
    keeps_cookie = not takes or any(source.startswith("cookie:") for source in takes)
    may_try = description.names_each_user and not keeps_cookie
    return "" if may_try or _is_vouched_for(description) else LEAVES_SESSIONS


def _is_vouched_for(description: Description) -> bool:
    return description.logout is not None or description.login_period_s > 0


class LoginProbe:
    def __init__(self, shard: Shard, description: Description, clients: Clients) -> None:
        self._description = description
        self._clients = clients
        is_default = any(function.is_default for function in shard.functions)
        self._is_on_trial = is_default and not _is_vouched_for(description)
        self._may_lack_accounts = is_default and description.names_each_user and not shard.listed_functions
        """True if the operator has not asked for probes, and so may not have created their accounts."""
        self._leaves_sessions = False
        self._logged_in: set[str] = set()

    async def log_in(self, user: Canary) -> None:
        """Log in anew. Raises SendRefused, LoginHeld and OwnFault."""
        accounts = self._clients.accounts
        if self._may_lack_accounts:
            accounts.keep_apart(user)
        try:
            with self._clients.without_secrets():
                if not self._leaves_sessions:
                    await self._repeat_login(user)
        except (AttachError, LoginHeld) as error:
            if self._may_lack_accounts and user.name not in self._logged_in and accounts.was_refused(user):
                remedy = f"the chat refuses the account {accounts.user(user)}; create it"
                raise FunctionOff(str(error), remedy) from error
            if isinstance(error, LoginHeld):
                raise
            raise SendRefused(str(error)) from error
        if self._leaves_sessions:
            raise StaleSetting("each login gives another token", LEAVES_SESSIONS)
        self._logged_in.add(user.name)

    async def _repeat_login(self, user: Canary) -> None:
        accounts = self._clients.accounts
        before = await accounts.values(user)
        if not accounts.needs_session_as_proof(user):  # otherwise `values` has just logged in
            await accounts.try_login(user)
        if accounts.needs_session_as_proof(user):
            # Otherwise a wrong password would count as a success, and be repeated until the account locks.
            async with self._clients.attach(replace(user, member=False, sends=False), self._clients.rooms):
                pass
        if self._is_on_trial and self._is_new_session(before, await accounts.values(user)):
            self._leaves_sessions = True

    def _is_new_session(self, before: Values, after: Values) -> bool:
        taken = {name for step in self._description.login for name in step.take}
        changed = (after.get(name) for name in taken if after.get(name) != before.get(name))
        return not all(WEB_TOKEN.search(str(value)) for value in changed)
