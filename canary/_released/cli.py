"""Retired code of `canary.cli`. The facts of its tables are now in `Capabilities`."""

from canary.cli.configuration import configured_agents
from canary.cli.console import write
from canary.drivers.plugins import Drivers

_DRIVERS = dict(Drivers())

CHANNELS = {
    name: (channel.name, channel.means)
    for name, driver in _DRIVERS.items()
    if (channel := driver.initial_channel)
}
DOORS = 3
PERIODS_S = {
    name: driver.initial_period_s for name, driver in _DRIVERS.items() if driver.initial_period_s > 1
}
SESSIONS = {
    name: option.initial
    for name, driver in _DRIVERS.items()
    for option in driver.options
    if option.name == "sessions"
}


def agent_addresses(config_path: str) -> list[str]:
    """Return the URLs in `[agent] peers` of a configuration, or else that of `[metrics] listen`, or else an empty list.

    If the file has errors, print them and exit with code 2.
    """
    return configured_agents(config_path)[0]


class LineWriter:
    """Writes lines to standard output. `background_output` now handles a full disk."""

    def write(self, line: str) -> None:
        write(line)
