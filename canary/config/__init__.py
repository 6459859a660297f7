"""regions.toml: `parse` checks it and returns a `Config`, or raises `ConfigError` with every problem."""

from canary.config.addresses import ListenAddress, listen_address
from canary.config.document import keys, parse, parse_agent
from canary.config.quantities import seconds
from canary.config.records import (
    Alerts,
    Config,
    Destination,
    Detection,
    Entry,
    Heartbeats,
    Metrics,
    Objectives,
    OwnHealth,
    Probes,
    RecurringMaintenance,
    Region,
    Retention,
    Secret,
    Shard,
    Traces,
)
from canary.config.table import ConfigError, Key, Problem

__all__ = [
    "Alerts",
    "Config",
    "ConfigError",
    "Destination",
    "Detection",
    "Entry",
    "Heartbeats",
    "Key",
    "ListenAddress",
    "Metrics",
    "Objectives",
    "OwnHealth",
    "Probes",
    "Problem",
    "RecurringMaintenance",
    "Region",
    "Retention",
    "Secret",
    "Shard",
    "Traces",
    "keys",
    "listen_address",
    "parse",
    "parse_agent",
    "seconds",
]
