"""Loads a configuration file, with the drivers and the kinds of alert destination that are installed."""

import os
from collections.abc import Callable
from pathlib import Path

from canary.config import Config, ConfigError, Destination, Problem, parse
from canary.drivers.net.tls import warn_once
from canary.drivers.network import is_confidential
from canary.drivers.plugins import Drivers
from canary.loading.encoding import file_reader, read_text

SCHEMA_FILE = Path(__file__).with_name("regions.schema.json")
"""The JSON Schema of a configuration file, for editors. `make reference` generates it."""


def load_config(
    config_path: str, read_secret: Callable[[str], str] | None = None, alerts: bool = False
) -> Config:
    """Read a configuration file. Raises ConfigError if it is not valid.

    `read_secret` returns the content of a secret file for its path as written; by default the path is
    relative to the configuration's folder. Without `alerts`, the section `[alerts]` is ignored, so that its
    secrets need not be available.
    """
    path = Path(config_path)
    text = read_config_text(path)
    read = read_secret or file_reader(path.parent)
    config = parse(text, os.environ, read, Drivers(), alerts, str(path.parent.absolute()))
    for destination in config.alerts.destinations:
        _warn_of_eavesdroppers(destination)
    return config


def _warn_of_eavesdroppers(destination: Destination) -> None:
    # Plain HTTP is usual inside a cluster for a collector (the example `http://collector:4318` of
    # OpenTelemetry's `specification/protocol/exporter.md`) and for an Alertmanager (the default of `scheme`
    # in Prometheus), but not with a token.
    if destination.kind == "alertmanager" and destination.secret is None:
        return
    urls = (url.reveal() for url in destination.urls)  # those of Apprise have schemes of their own
    if any(url.lower().startswith("http:") and not is_confidential(url) for url in urls):
        warn_once(
            f"alerts.{destination.name}: its URL has no TLS, "
            "so an eavesdropper can read what is sent there; use https://"
        )


def read_config_text(path: Path) -> str:
    """Return the text of a configuration file. Raises ConfigError if it cannot be read."""
    try:
        return read_text(path)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        remedy = "give another with --config, or create one: canary init"
        raise ConfigError([Problem("", None, f"cannot be read: {reason}; {remedy}")]) from None
