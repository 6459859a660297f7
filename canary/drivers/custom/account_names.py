"""Names the accounts to which the canaries of a described chat log in, without connecting."""

from collections.abc import Sequence

from canary.config import Shard
from canary.drivers.custom.accounts import SENDER_SUFFIX
from canary.drivers.custom.description import Description
from canary.drivers.custom.steps.users import Users
from canary.drivers.custom.templates import placeholders
from canary.events import Canary


def account_names(shard: Shard, canaries: Sequence[Canary]) -> list[str]:
    """Implement `Capabilities.account_names`."""
    description: Description = shard.driver.description
    names: list[str] = [canary.name for canary in canaries]
    if description.has_second_account:
        all_send = description.confirm == "probe"
        names += [one.name + SENDER_SUFFIX for one in canaries if one.member and (one.sends or all_send)]
    if description.accounts:
        return list(description.accounts)[: len(names)]
    if not shard.token_command and not _names_user(description):
        return []
    return list(map(Users(description, shard.secret).name, names))


def has_one_account(description: Description, uses_secret: bool, has_token_command: bool) -> bool:
    """Implement `Capabilities.has_one_account`. Clients without any login count as separate guests."""
    if description.accounts or has_token_command or _names_user(description):
        return not description.has_several_users
    return uses_secret


def accounts_max(description: Description, is_one_account: bool) -> int:
    """Implement `Capabilities.accounts_max`."""
    return len(description.accounts) or int(is_one_account)


def _names_user(description: Description) -> bool:
    logins = (*description.register, *description.login, *description.connect.hello)
    steps = (*logins, *description.subscribe, *description.send_steps)
    used = description.connect.placeholders.union(*(step.placeholders for step in steps))
    return "user" in used or "user" in placeholders(description.jwt)
