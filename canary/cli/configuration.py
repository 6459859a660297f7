"""Loads the configuration and the plan that a command uses."""

import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random

from canary.cli.console import exit_on_error
from canary.cli.encoding import file_reader, read_text
from canary.config import Config, ConfigError, Destination, Problem, listen_address, parse, parse_agent
from canary.drivers.net.tls import warn_once
from canary.drivers.network import is_confidential
from canary.drivers.plugins import Drivers
from canary.errors import UserError
from canary.outputs.alerts.receivers import RECEIVERS
from canary.plan import Plan, make_plan


def load_plan(
    config_path: str,
    regions: tuple[str, ...] = (),
    seed: int | None = None,
    alter: Callable[[Config], Config] = lambda config: config,
    outsiders: bool = True,
    alerts: bool = False,
    instance: str = "",
) -> Plan:
    """Read a configuration file and return its plan. If it has errors, print them and exit with code 2.

    Empty `regions` mean all. The same `seed` gives the same send times. `alter` changes the configuration before the plan is
    made. `instance` names the agent if its regions have several, and is empty for the first. For `alerts` see `load_config`.
    """
    with exit_on_error(config_path):
        config = alter(load_config(config_path, alerts=alerts))
        return make_plan(config, Random(seed), regions, outsiders, instance)


def load_config(
    config_path: str, read_secret: Callable[[str], str] | None = None, alerts: bool = False
) -> Config:
    """Read a configuration file. Raises ConfigError if it is not valid.

    `read_secret` returns the content of a secret file for its path as written; by default the path is relative to the
    configuration's folder. Without `alerts`, the section `[alerts]` is ignored, so that its secrets need not be available.
    """
    path = Path(config_path)
    text = _read(path)
    read = read_secret or file_reader(path.parent)
    config = parse(text, os.environ, read, Drivers(), alerts, str(path.parent.absolute()), RECEIVERS)
    for destination in config.alerts.destinations:
        _warn_of_eavesdroppers(destination)
    return config


def _warn_of_eavesdroppers(destination: Destination) -> None:
    # Plain HTTP is usual inside a cluster for a collector (the example `http://collector:4318` of OpenTelemetry's
    # `specification/protocol/exporter.md`) and for an Alertmanager (the default of `scheme` in Prometheus), but not with a token.
    if destination.kind == "alertmanager" and destination.secret is None:
        return
    urls = (url.reveal() for url in destination.urls)  # those of Apprise have schemes of their own
    if any(url.lower().startswith("http:") and not is_confidential(url) for url in urls):
        warn_once(
            f"alerts.{destination.name}: its URL has no TLS, so an eavesdropper can read what is sent there; use https://"
        )


def agent_addresses(config_path: str) -> list[str]:
    """Return the URLs in `[agent] peers` of a configuration, or else that of `[metrics] listen`, or else an empty list.

    If the file has errors, print them and exit with code 2.
    """
    return configured_agents(config_path)[0]


def configured_agents(config_path: str) -> tuple[list[str], ssl.SSLContext | None]:
    """Return `agent_addresses`, and TLS settings that trust the certificate in the web configuration, if there is one."""
    from canary.outputs.web.web_config import (
        served_certificate,  # here because only `canary status` needs it
        trusting,
    )

    path = Path(config_path)
    with exit_on_error(config_path):
        agent, metrics = parse_agent(_read(path), os.environ, str(path.parent.absolute()))
        web_config = Path(metrics.web_config_file)
        if agent.peers or not metrics.listen:
            with suppress(UserError):  # this may be a machine without an agent and its files
                if metrics.web_config_file and (certificate := served_certificate(web_config)):
                    return list(agent.peers), trusting(certificate, is_only=False)
            return list(agent.peers), None
        certificate = served_certificate(web_config) if metrics.web_config_file else None
        tls = trusting(certificate, is_only=True) if certificate else None
    host, port = listen_address(metrics.listen)
    host = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1"}.get(host, host)
    return [f"{'https' if tls else 'http'}://{f'[{host}]' if ':' in host else host}:{port}"], tls


def _read(path: Path) -> str:
    try:
        return read_text(path)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        remedy = "give another with --config, or create one: canary init"
        raise ConfigError([Problem("", None, f"cannot be read: {reason}; {remedy}")]) from None
