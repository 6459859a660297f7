"""Finds out for `canary init` which functions a chat has, and why each other one is left out."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import cycle

from canary.cli.actions.function_trial import initial_obstacle, probe_once
from canary.cli.chat import function_lines
from canary.config import Config
from canary.events import Kind
from canary.functions import FUNCTIONS
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck.functions import CheckedFunction
from canary.outputs.text import one_line

ATTEMPTS = 3
"""How often a function is tried at most, each time through another node.

A busy machine or one broken node must not drop it.
"""

ATTEMPTS_USED = {FunctionState.UNJUDGED: 1, FunctionState.FAILED: 2}
"""A failure counts twice, because it takes a whole deadline.

After any other result there is no further attempt.
"""

NOT_TRIED = "not tried"


@dataclass(frozen=True, slots=True)
class Choice:
    """The functions that the configuration lists, and the reason for each other one."""

    listed: tuple[str, ...]
    left_out: Mapping[str, str]

    def reasons(self) -> Iterator[str]:
        """Yield one line for each reason, with the functions to which it applies."""
        for reason in dict.fromkeys(self.left_out.values()):
            names = [name for name in FUNCTIONS if self.left_out.get(name) == reason]
            yield one_line(f"{', '.join(names)}: {reason}")

    def lines(self) -> list[str]:
        """Return the lines for the shard's table in the configuration."""
        return [
            "# Probed besides text messages. docs/howto/functions.md lists all.",
            *function_lines(self.listed),
        ]


def untried(config: Config, listed: Sequence[str] = ()) -> Choice:
    """Return the choice of `listed` for the only shard, without a trial."""
    (shard,) = config.shards
    names = tuple(name for name in FUNCTIONS if name in listed)
    left_out = {
        name: initial_obstacle(config, shard, name) or NOT_TRIED for name in FUNCTIONS if name not in names
    }
    return Choice(names, left_out)


async def try_functions(config: Config, suffix: str) -> Choice:
    """Probe the functions of the only shard, and return the choice of those that work."""
    (shard,) = config.shards
    left_out = dict(untried(config).left_out)
    attempts_left = {name: ATTEMPTS for name in left_out if not initial_obstacle(config, shard, name)}
    for entry in cycle(shard.entries):  # one node at a time is enough, and needs few users
        names = [name for name, left in attempts_left.items() if left > 0]
        if not names:
            break
        # Users stay in the chat, so all attempts have the same ones, unless each node has its own.
        named = entry if shard.driver.topology.is_federated else replace(entry, name=shard.entries[0].name)
        for result in await probe_once(config, replace(shard, entries=(named,)), names, suffix):
            attempts_left[result.function] -= ATTEMPTS_USED.get(result.state, ATTEMPTS)
            left_out[result.function] = _reason(result, shard.driver.functions[result.function].needs)
            if result.state is FunctionState.OK or result.kind is Kind.LATE:
                del left_out[result.function], attempts_left[result.function]
    return Choice(tuple(name for name in FUNCTIONS if name not in left_out), left_out)


def _reason(result: CheckedFunction, needs: str) -> str:
    if result.state is FunctionState.OFF:
        return f"switched off in the chat: {result.remedy}"
    if result.state is FunctionState.FAILED:
        step = f", in the step `{result.step}`" if result.step else ""
        condition = f". Condition: {needs}" if needs else ""
        return f"failed in the trial{step}: {result.reason}{condition}"
    return f"could not be tried: {result.reason}"
