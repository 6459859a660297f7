"""Reads the section `[alerts]`. The keys of each destination are read by the receiver of its `kind`."""

import warnings
from collections.abc import Mapping
from dataclasses import replace
from functools import cache
from typing import Protocol

from canary.config.headers import header_value
from canary.config.records import Alerts, Config, Destination, Secret
from canary.config.table import Table, suggestion


class ReadsKeys(Protocol):
    """The part of an alert receiver that the configuration needs."""

    def read(self, table: Table, /) -> Destination:
        """Return the destination that a table `[alerts.NAME]` describes, and report its problems there."""


Receivers = Mapping[str, ReadsKeys]
"""`kind` -> its receiver."""

ENTRY_POINTS = "canary.receivers"
"""The group of entry points with which canary and other packages install `Receivers`."""


def read_alerts(table: Table, receivers: Receivers | None) -> Alerts:
    """Return the section `[alerts]`. Without `receivers`, the kinds of destination are the installed ones."""
    runbook = table.exact_url("runbook") if table.has("runbook") else ""
    destinations = []
    for name in table:
        if name not in table.known:
            table.check_name(name)
            destination = table.section(name)
            if table.is_table(name):
                kinds = installed_receivers() if receivers is None else receivers
                destinations.append(_destination(destination, kinds))
    return Alerts(tuple(destinations), runbook)


@cache
def installed_receivers() -> Receivers:
    """Return the receivers of all packages. One that cannot be imported is left out with a warning."""
    from importlib.metadata import (
        entry_points,  # imported here because it would slow the start of every command
    )

    receivers: dict[str, ReadsKeys] = {}
    for entry_point in entry_points(group=ENTRY_POINTS):
        try:
            receivers.update(entry_point.load())
        except Exception as error:  # noqa: BLE001 - another package must not stop the alerts
            problem = f"the alert receivers {entry_point.value} cannot be loaded ({error!r})"
            warnings.warn(f"{problem}; repair or remove their package", stacklevel=1)
    if not receivers:
        raise ImportError(
            f"no entry point of the group {ENTRY_POINTS} is installed; install canary again with pip"
        )
    return receivers


def _destination(table: Table, receivers: Receivers) -> Destination:
    kind = table.choice("kind", tuple(receivers))
    after_s, min_regions = table.duration("after", 0.0), table.count("min_regions", 1)
    shards = table.texts("shards", (), "a list of shards")
    if table.values.get("shards") == []:
        table.problem("shards", "is empty; remove the key if you mean every shard")
    if kind not in receivers:
        return Destination(table.key, kind, ())  # without the kind the other keys cannot be checked
    destination = receivers[kind].read(table)
    table.close()
    if destination.gets_alerts:
        return replace(destination, after_s=after_s, min_regions=min_regions, shards=shards)
    for key in filter(table.has, ("after", "min_regions", "shards")):
        table.problem(key, "a heartbeat gets no alerts, only a sign that the agent works; remove the key")
    return destination


def read_credentials(table: Table, key: str) -> tuple[Secret | None, str]:
    """Return the secret `key` and the `user`: a bearer token, or a password with its user.

    Both are optional.
    """
    user = table.text("user", "")
    if not table.any_of(key, f"{key}_env", f"{key}_file"):
        if user:
            table.problem("user", f"needs its password: give `{key}_env` or `{key}_file`")
        return None, user
    return table.secret(key, header_value), user


def check_routed_shards(top: Table, config: Config) -> None:
    """Report each name in the `shards` of a destination that is no shard."""
    shards = [shard.name for shard in config.shards]
    for destination in config.alerts.destinations:
        for name in sorted(set(destination.shards).difference(shards)):
            problem = f"there is no shard `{name}`{suggestion(name, shards)}"
            top.problem(f"alerts.{destination.name}.shards", problem)


def check_intervals(top: Table, config: Config) -> None:
    """Report each URL that would be requested more often than the agent has a new result."""
    period_s = config.heartbeat.slowest(shard.name for shard in config.shards).period_s
    for destination in config.alerts.destinations:
        if destination.kind == "heartbeat" and destination.interval_s < period_s:
            top.problem(
                f"alerts.{destination.name}.interval", "must not be shorter than the period of heartbeats"
            )
