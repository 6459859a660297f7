"""Reads the tables about accounts and their logins."""

from collections.abc import Mapping, Sequence
from typing import Any

from canary.config import Secret
from canary.config.table import Table
from canary.drivers.custom.description import (
    DescribedStep,
)
from canary.drivers.custom.reading.step import StepReader, tables_at

SECRET_KEYS = ("secret", "secret_env", "secret_file")


def read_accounts(shard: Table) -> dict[str, Secret]:
    """Return the secret of each listed account: its own, or else the shard's."""
    accounts: dict[str, Secret] = {}
    for table in tables_at(shard, "accounts"):
        if (user := table.text("user")) in accounts:
            table.problem("user", "is listed twice")
        has_shards_secret = shard.any_of(*SECRET_KEYS) and not table.any_of(*SECRET_KEYS)
        accounts[user] = shard.secret("secret") if has_shards_secret else table.secret("secret")
        table.close()
    if shard.values.get("accounts") == []:
        shard.problem("accounts", "is empty")
    if accounts and shard.has("user"):
        shard.problem("user", "give either `user` or `accounts`, not both")
    return accounts


def read_register(reader: StepReader) -> tuple[DescribedStep, ...]:
    before = set(reader.available)
    tables = tables_at(reader.shard, "register")
    if any(table.has("frame") for table in tables):
        steps = tuple(reader.early_step(table, False, {"ref"}) for table in tables)
        if reader.framing.needs_subscription:
            tables[0].problem("frame", "this preset sends nothing before a subscription; give a request")
        elif not steps[-1].is_awaited:
            tables[-1].problem("expect", "missing: give the answer, because the login must wait for it")
    else:
        steps = tuple(reader.step(table, is_http=True) for table in tables)
    reader.available = before  # the chat may refuse to register a user who exists, and then nothing is taken
    return steps


def read_login(reader: StepReader) -> tuple[tuple[DescribedStep, ...], Mapping[str, Any] | None]:
    """Return the steps of the login, or else the claims of a token that canary signs itself."""
    reader.shard.known.add("login")
    if reader.shard.has("token_command"):
        reader.available.add("token")
    tables = tables_at(reader.shard, "login")
    if len(tables) != 1 or not tables[0].has("jwt"):
        return tuple(reader.step(table, is_http=True, extra={"room"}) for table in tables), None
    claims = reader.template(tables[0], "jwt", {"room"})
    if not isinstance(claims, dict):
        tables[0].problem("jwt", 'must be a table of claims, such as { sub = "{user}" }')
    tables[0].close()
    reader.available.add("token")
    return (), claims


def read_logout(reader: StepReader, login: Sequence[DescribedStep]) -> DescribedStep | None:
    """Return None if the step uses nothing that `login` takes. It would end a token of the operator."""
    table = reader.shard.section("logout")
    step = reader.step(table, is_http=True)
    if step.take:
        table.problem("take", "has no use here; remove it")
    if step.method and not step.placeholders:
        reader.shard.problem(
            "logout", "gets no cookies; `take` the token or cookie in `login`, and send it here"
        )
    return step if any(step.placeholders & one.take.keys() for one in login) else None
