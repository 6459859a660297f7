"""Keeps a running agent from using a changed `secret_file` before the shard has accepted it.

Drivers that sign tokens use the secret for every call, so a typing error in the file would page about a
healthy chat within seconds. Other drivers use it only to log in, and get a changed file at once: a chat may
ban an address that tries a wrong password repeatedly.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace

from canary.config import Secret, Shard
from canary.plan import Plan

CHECK_S = 1.0
"""Pause between two reads of the files.

A rejected secret is tried again as often, because the chat may change after the file.
"""

CheckPlan = Callable[[Plan, Plan], Awaitable[None]]
"""Gets a new plan and that of the running agent, and raises UserError if the new one must not replace it."""


class _TriedSecret(Secret):
    """The secret of a shard, with the value that was last tried. Two are equal if these values are.

    With `is_held`, it reveals that value, and otherwise the present one of `source`.
    """

    __slots__ = ("is_held", "source", "tried")

    def __init__(self, source: Secret, is_held: bool) -> None:
        self.source = source
        self.tried = source.reveal()
        self.is_held = is_held
        super().__init__(self.tried, lambda: self.tried if is_held else source.reveal())

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _TriedSecret) and self.tried == other.tried

    __hash__ = Secret.__hash__


def with_tried_secrets(plan: Plan) -> Plan:
    """Return the same plan, in which the secrets that sign tokens change only through `try_new_secrets`."""
    for shard in plan.config.shards:
        plan = _with_secret(plan, shard, _TriedSecret(shard.secret, is_held=bool(shard.driver.user_claim)))
    return plan


async def try_new_secrets(plan: Plan, check: CheckPlan) -> list[Exception]:
    """Put each changed secret of a plan from `with_tried_secrets` into effect if `check` accepts it.

    Return the errors of the others.
    """
    errors = []
    for shard in plan.config.shards:
        secret = shard.secret
        if not (isinstance(secret, _TriedSecret) and secret.is_held):
            continue
        value = secret.source.reveal()
        if value == secret.tried:
            continue
        candidate = _with_secret(plan, shard, _TriedSecret(Secret(value), is_held=True))
        try:
            await check(candidate, plan)
        except Exception as error:  # noqa: BLE001 - a bug that the new secret triggers must not keep the other shards from theirs
            errors.append(error)
        else:
            secret.tried = value
    return errors


def _with_secret(plan: Plan, shard: Shard, secret: Secret) -> Plan:
    shards = tuple(
        replace(other, secret=secret) if other.name == shard.name else other for other in plan.config.shards
    )
    return replace(plan, config=replace(plan.config, shards=shards))
