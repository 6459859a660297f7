"""`canary status`: asks running agents for their state."""

import filecmp
import os
import ssl
import sys
from functools import partial
from pathlib import Path

import httpx
import msgspec

from canary.cli.configuration import configured_agents, load_agent_settings
from canary.cli.console import exit_with, output_console, print_json, run_main
from canary.judge.spotcheck import Health
from canary.outputs.console.status import status_parts
from canary.outputs.console.terminal import WrappedText
from canary.outputs.functions import OK, PAGE, SUSPECT, TICKET
from canary.outputs.status.client import AgentAnswer, ask_agents
from canary.outputs.text import one_line
from canary.outputs.web.ports import fallback_ports


def status(urls: tuple[str, ...], config_path: str, as_json: bool) -> None:
    """Ask running agents for their state, print it, and exit."""
    given = [url if "://" in url else f"http://{url}" for url in urls]
    asked, tls = (given, None) if given else configured_agents(config_path)
    if not asked:
        exit_with(
            f"{config_path}: no agent is configured; give its URL, "
            "or set `[agent] peers` or `[metrics] listen`"
        )
    answers = run_main(partial(ask_agents, asked, tls))
    if not given:
        answers = _of_own_file(answers, Path(config_path), tls)
    if as_json:
        print_json([msgspec.to_builtins(answer) for answer in answers])
    else:
        console = output_console()
        for part in status_parts(answers, console.width):
            console.print(part, soft_wrap=isinstance(part, WrappedText))
    sys.exit(health_of(answers).value)


def _of_own_file(answers: list[AgentAnswer], config: Path, tls: ssl.SSLContext | None) -> list[AgentAnswer]:
    """Return the answers of the agents that run `config`. Another one may have the configured port."""
    agent, metrics = load_agent_settings(str(config))
    if agent.peers:
        return answers
    (usual,) = answers
    ports = fallback_ports(config) if metrics.port_fallback else []
    urls = [str(httpx.URL(usual.url).copy_with(port=port)) for port in ports]
    found = [usual, *run_main(partial(ask_agents, urls, tls))]
    if own := [one for one in found if one.status and _is_same_file(one.status.config, config)]:
        return own
    if usual.status is None or not _has_other_content(usual.status.config, config):
        return answers  # an agent of a copy, or in a container
    problem = f"this is the agent of {one_line(usual.status.config)}; give the URL of the one that you mean"
    return [AgentAnswer(usual.url, problem=problem)]


def _is_same_file(path: str, config: Path) -> bool:
    return os.path.isfile(path) and config.samefile(path)


def _has_other_content(path: str, config: Path) -> bool:
    try:
        return os.path.isfile(path) and not filecmp.cmp(path, config, shallow=False)
    except OSError:
        return True


def health_of(answers: list[AgentAnswer]) -> Health:
    """Return FAILING if an agent reports a failure, INCONCLUSIVE if one cannot judge, else HEALTHY.

    An agent that did not answer counts as one that cannot judge. So does one whose last probes failed without
    an incident, and one with a part that a bug has interrupted.
    """
    statuses = [answer.status for answer in answers if answer.status is not None]
    failures = [one for status in statuses for one in status.incidents if not one.is_about_setup]
    if failures or any(status.state == PAGE for status in statuses):
        return Health.FAILING
    if len(statuses) < len(answers):
        return Health.INCONCLUSIVE
    for status in statuses:
        functions_work = all(function.state == OK for function in status.functions)
        is_complete = functions_work and not (status.failing_parts or status.lacks_nodes)
        states = {status.state}
        if status.state == TICKET and status.incidents and all(one.people for one in status.incidents):
            states = {shard.state for shard in status.shards}
        if not (states <= {OK, SUSPECT} and is_complete):
            return Health.INCONCLUSIVE
    return Health.HEALTHY
