"""Fits the periods that `canary init` writes to a budget of calls.

It prints what that costs in time until an alert.
"""

from collections.abc import Iterator, Sequence
from math import ceil, inf
from pathlib import Path
from random import Random

from canary.cli.actions.alert_times import alert_times
from canary.cli.actions.costs import included_calls, millions, periods_text
from canary.cli.chat import Chat, configuration_text, parse_chat
from canary.cli.console import exit_on_error, exit_with, say
from canary.judge.detector.promise import promises
from canary.plan import Plan, make_plan
from canary.usage import periods_within, usage_of

PLAN_SHARE = 0.95
"""The share of a provider's plan that the estimate may use.

The rest is for what it leaves out: clean-up, checks and failures.
"""


def fitted_text(chat: Chat, lines: Sequence[str], folder: Path, calls_max: int | None) -> str:
    """Return the configuration with these further lines, and periods that keep a monthly budget of calls.

    Without `calls_max`, the budget is the smallest plan of the chat's provider, if it has one. Exits if
    `calls_max` is too few.
    """
    usual_text = configuration_text(chat, lines)
    with exit_on_error():
        config = parse_chat(chat, usual_text, folder)
        included = included_calls(config.shards[0])
        if calls_max is None and included == inf:
            return usual_text
        periods = periods_within(config, calls_max or int(PLAN_SHARE * included))
        if calls_max and periods.calls > calls_max:
            exit_with(
                f"--calls {calls_max} is too few: with {periods_text(periods)} the fleet still makes "
                f"{periods.calls:,} calls a month; allow more, or give fewer nodes or --functions"
            )
        text = configuration_text(chat, lines, periods)
        usual_plan = make_plan(config, Random(0))
        fitted_plan = make_plan(parse_chat(chat, text, folder), Random(0))
    say(f"With {periods_text(periods)} the fleet makes about {millions(periods.calls)} calls a month.")
    if calls_max is None:
        verb = "fits" if periods.calls <= included else "exceeds"
        say(f"That {verb} the smallest plan, whose {millions(included)} calls your app uses too.")
    for line in _price_lines(fitted_plan, usual_plan):
        say(line)
    return text


def _price_lines(fitted: Plan, usual: Plan) -> Iterator[str]:
    """Yield the times to an alert with the fitted periods beside those with usual ones, if they differ."""
    fitted_times = alert_times(fitted, promises(fitted, Random(0)))
    usual_times = alert_times(usual, promises(usual, Random(0)))
    if fitted_times == usual_times:
        return
    yield "These periods delay the alert. On average it comes after:"
    width = max(map(len, fitted_times))
    for failure, delay in fitted_times.items():
        if delay != usual_times[failure]:
            yield f"  {failure:<{width}}  {delay}, not {usual_times[failure]}"
    (usage,) = usage_of([usual])
    yield (
        "For the shorter times, run `canary init` with `--calls "
        f"{ceil(usage.calls / 1e5) * 100_000}` instead."
    )
