"""`canary config`: checks the configuration, and prints one screen about its plan, the details, or JSON."""

import time
from functools import partial
from pathlib import Path
from random import Random

import click
import msgspec

from canary.cli.actions.config_details import DIRECT, details, kept_s
from canary.cli.actions.config_screen import screen
from canary.cli.actions.costs import application_lines, budget_lines, questions_per_day
from canary.cli.actions.footprint import footprints
from canary.cli.actions.node_times import cut_off_lines, cut_off_times, nameless_warning, session_lines
from canary.cli.actions.pitfalls import pitfall_warnings, storage_warnings
from canary.cli.actions.routing import routing_fields
from canary.cli.configuration import load_plan
from canary.cli.console import exit_on_error, output_console, print_json
from canary.cli.options import SHIPPED_FILES
from canary.cli.preflight import check_listen, check_web_config
from canary.config import Shard
from canary.drivers.custom.recipe import Recipe
from canary.drivers.network import Sockets
from canary.judge.detector.promise import promises
from canary.judge.incident.maintenance import coming_windows
from canary.judge.probes.delays import function_delays
from canary.loading.config_file import SCHEMA_FILE
from canary.outputs.console.summary import not_judged_lines
from canary.plan import Plan, make_plan, of_shards
from canary.recipes import RECIPES
from canary.usage import usage_of

NO_DESTINATION = "No alert destination is set, so an incident is only logged. Add a table [alerts.NAME]."
NO_CONTROL = (
    "If this machine's own network fails, canary reports that as a failure of the chat. "
    'To prevent that, name a server that always answers: [agent] control = ["https://..."].'
)


def config(
    example: bool,
    regions: tuple[str, ...],
    config_path: str,
    as_json: bool,
    instance: str = "",
    shards: tuple[str, ...] = (),
    with_details: bool = False,
    recipe: str | None = None,
    schema: bool = False,
) -> None:
    """Run `canary config`. The arguments are its options."""
    if recipe:
        click.echo(Recipe(RECIPES[recipe]).as_description(), nl=False)
        return
    if example or schema:
        file = SCHEMA_FILE if schema else SHIPPED_FILES / "regions.toml"
        click.echo(file.read_text(encoding="utf-8"), nl=False)
        return
    plan = load_plan(
        config_path, regions, alter=partial(of_shards, shards=shards), alerts=True, instance=instance
    )
    with exit_on_error(config_path):
        ways, further = _ways(plan), _further_agents(plan, regions)
        check_web_config(plan.config)
        warnings = _warnings(plan)
    # With a fixed seed a configuration always gives the same figures.
    promised = promises(plan, Random(0))
    usage = usage_of([plan, *further])
    warnings += storage_warnings(plan.config, usage)
    created = footprints([plan, *further], regions, Path(config_path))
    if as_json:
        windows = coming_windows(plan.config.maintenance, [], time.time())
        print_json(
            {
                "canaries": msgspec.to_builtins(plan.canaries),
                "routes": msgspec.to_builtins(plan.routes),
                "remote_senders": msgspec.to_builtins(plan.remote_senders),
                "spare_users": msgspec.to_builtins(plan.spare_users),
                "loads": msgspec.to_builtins(plan.loads),
                "usage": msgspec.to_builtins(usage),
                "footprint": msgspec.to_builtins(list(created)),
                "promises": msgspec.to_builtins(promised),
                "cut_off_times": msgspec.to_builtins(cut_off_times(plan, promised)),
                "function_delays": msgspec.to_builtins(function_delays(plan)),
                "questions_per_day": questions_per_day(plan),
                "false_alarms": _budgets(plan),
                "control": list(plan.config.agent.control),
                "ways": ways,
                "not_judged": {shard.name: shard.driver.not_judged for shard in _watched(plan)},
                "heartbeats_kept_s": round(kept_s(plan)),
                "maintenance": msgspec.to_builtins(windows),
                "alerts": routing_fields(plan.config),
                "instance": instance,
                "instances": [beside.instance for beside in further],
                "warnings": warnings,
            }
        )
        return
    console = output_console()
    parts = [*screen(plan, further, usage, promised, warnings), ""]
    if with_details:
        parts += cut_off_lines(plan, promised)
        parts += session_lines(plan)
        parts += details(plan, further, regions, usage, promised, ways, created)
    else:
        parts.append("Limits, smaller losses and more: canary config --details")
    for part in parts:
        console.print(part)


def _watched(plan: Plan) -> list[Shard]:
    return [plan.config.shard(load.shard) for load in plan.loads]


def _warnings(plan: Plan) -> list[str]:
    """Return what the operator should change or know.

    Raises UserError if the agent cannot listen on its address.
    """
    warnings = [
        "" if plan.config.alerts.destinations else NO_DESTINATION,
        *pitfall_warnings(plan, plan.config.metrics.listen),
        *dict.fromkeys(shard.driver.caution for shard in _watched(plan)),
        *budget_lines(plan.config),
        *application_lines(plan, only_excess=True),
        "" if plan.config.agent.control else NO_CONTROL,
        nameless_warning(plan),
        *not_judged_lines(_watched(plan)),
        check_listen(plan.config),
    ]
    return [warning for warning in warnings if warning]


def _further_agents(plan: Plan, regions: tuple[str, ...]) -> list[Plan]:
    """Return the plans of the agents that run beside the first one in these regions.

    Empty `regions` mean all. The result is empty if `plan` is not that of the first agent.
    """
    having: dict[str, list[str]] = {}
    for region in plan.config.regions if not plan.instance else ():
        for name in region.instances if region.name in (regions or (region.name,)) else ():
            having.setdefault(name, []).append(region.name)
    return [make_plan(plan.config, Random(0), tuple(found), instance=name) for name, found in having.items()]


def _ways(plan: Plan) -> dict[str, dict[str, str]]:
    """Return, by shard and URL, how the canaries connect: `direct`, or the URLs of forward proxies.

    Raises UserError if a proxy or a TLS file cannot be used.
    """
    network, ways = Sockets(), {}
    for load in plan.loads:
        shard = plan.config.shard(load.shard)
        own = network.for_shard(shard)
        ways[shard.name] = {url: ", ".join(map(str, own.proxies_to(url))) or DIRECT for url in shard.urls}
    return ways


def _budgets(plan: Plan) -> dict[str, float]:
    # The mean time between two false alarms, for each severity.
    detection = plan.config.detection
    return {"suspect_every_s": detection.suspect_budget_s, "page_every_s": detection.page_budget_s}
