"""`canary alerts`: lists the alert destinations and sends them test alerts."""

import sys
from functools import partial

from canary.agent import origin
from canary.cli.configuration import load_plan
from canary.cli.console import exit_with, print_json, run_main
from canary.config import Alerts
from canary.outputs.alerts.notifier import routes_of_tests, send_tests


def alerts(test: bool, config_path: str, as_json: bool) -> None:
    """Print the configured alert destinations or, with `test`, send a test alert to each of them."""
    plan = load_plan(config_path, alerts=True)
    configured = plan.config.alerts
    if not configured.destinations:
        exit_with(f"{config_path}: no alert destination is configured; add a table [alerts.NAME]")
    if not test:
        _list(configured, as_json)
        return
    refusals = run_main(partial(send_tests, configured, origin(plan)))
    routes = run_main(partial(routes_of_tests, configured, origin(plan)))
    results = [(name, why, "" if why else routes[name]) for name, why in sorted(refusals.items())]
    if as_json:
        print_json(
            [
                {"name": name, "accepted": not why, "why": why} | ({"route": route} if route else {})
                for name, why, route in results
            ]
        )
    else:
        for name, why, route in results:
            print(f"{name}: {f'not accepted: {why}' if why else 'accepted'}{route and f', {route}'}")
    sys.exit(1 if any(refusals.values()) else 0)


def _list(configured: Alerts, as_json: bool) -> None:
    # URLs are not printed, because they may contain secrets.
    if as_json:
        print_json(
            [{"name": one.name, "kind": one.kind, "urls": len(one.urls)} for one in configured.destinations]
        )
        return
    for one in configured.destinations:
        print(f"{one.name}: {one.kind}{f', {len(one.urls)} URLs' if len(one.urls) > 1 else ''}")
