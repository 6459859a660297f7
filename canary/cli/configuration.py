"""Loads the plan that a command uses, or the addresses of the agents.

It ends the command if the configuration has errors.
"""

import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random

from canary.cli.console import exit_on_error
from canary.config import Config, listen_address, parse_agent
from canary.config.records import Metrics, OwnHealth
from canary.errors import UserError
from canary.loading.config_file import load_config, read_config_text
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

    Empty `regions` mean all. The same `seed` gives the same send times. `alter` changes the configuration
    before the plan is made. `instance` names the agent if its regions have several, and is empty for the
    first. For `alerts` see `load_config`.
    """
    with exit_on_error(config_path):
        config = alter(load_config(config_path, alerts=alerts))
        return make_plan(config, Random(seed), regions, outsiders, instance)


def load_agent_settings(config_path: str) -> tuple[OwnHealth, Metrics]:
    """Return the sections `[agent]` and `[metrics]`. If they have errors, print them and exit with code 2."""
    path = Path(config_path)
    with exit_on_error(config_path):
        return parse_agent(read_config_text(path), os.environ, str(path.parent.absolute()))


def configured_agents(config_path: str) -> tuple[list[str], ssl.SSLContext | None]:
    """Return the URLs of a configuration's agents, and TLS settings.

    These trust the certificate of its web configuration, if any.
    The URLs are those in `[agent] peers`, or else that of `[metrics] listen`, or else none. If the file has
    errors, print them and exit with code 2.
    """
    from canary.outputs.web.web_config import (
        served_certificate,  # here because only `canary status` needs it
        trusting,
    )

    agent, metrics = load_agent_settings(config_path)
    with exit_on_error(config_path):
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
    if ":" in host:
        host = f"[{host}]"
    scheme = "https" if tls else "http"
    return [f"{scheme}://{host}:{port}"], tls
