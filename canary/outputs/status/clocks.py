"""Converts the times in the status of an agent to another clock.

So a wrong clock does not double an incident.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from canary.events import MaintenanceWindow
from canary.events.acknowledgements import Acknowledgement
from canary.outputs.status.agent_status import AgentStatus

SAME_CLOCK_S = 20.0
"""Answers whose times differ by no more may be of different age, and have the same clock."""


def on_one_clock(statuses: Mapping[str, AgentStatus]) -> dict[str, AgentStatus]:
    """Return answers that were given at about one time, on one clock.

    It is that of the first agent that reports no wrong one.
    """
    if not statuses:
        return {}
    right_wall = min(statuses.values(), key=lambda status: bool(status.clock)).wall
    return {
        name: shifted_status(status, right_wall - status.wall)
        if abs(right_wall - status.wall) > SAME_CLOCK_S
        else status
        for name, status in statuses.items()
    }


def shifted_status(status: AgentStatus, step_s: float) -> AgentStatus:
    """Return a copy in which all times that agents compare with their own are `step_s` later."""
    if not step_s:
        return status
    return replace(
        status,
        wall=status.wall + step_s,
        started_wall=status.started_wall + step_s,
        blind_since_wall=status.blind_since_wall and status.blind_since_wall + step_s,
        shards=tuple(
            replace(one, delivered_wall=one.delivered_wall and one.delivered_wall + step_s)
            for one in status.shards
        ),
        incidents=tuple(incident.shifted(step_s) for incident in status.incidents),
        ended_incidents=tuple(incident.shifted(step_s) for incident in status.ended_incidents),
        alerts=tuple(replace(alert, since_wall=alert.since_wall + step_s) for alert in status.alerts),
        acknowledgements=tuple(_shifted_acknowledgement(one, step_s) for one in status.acknowledgements),
        messages=tuple(replace(one, last=one.last and one.last.shifted(step_s)) for one in status.messages),
        agent_acknowledgements=tuple(
            _shifted_acknowledgement(one, step_s) for one in status.agent_acknowledgements
        ),
        maintenance=tuple(_shifted_window(one, step_s) for one in status.maintenance),
        maintenance_windows=tuple(_shifted_window(one, step_s) for one in status.maintenance_windows),
    )


def _shifted_window(one: MaintenanceWindow, step_s: float) -> MaintenanceWindow:
    return replace(one, begin_wall=one.begin_wall + step_s, end_wall=one.end_wall + step_s)


def _shifted_acknowledgement(one: Acknowledgement, step_s: float) -> Acknowledgement:
    until_wall = None if one.until_wall is None else one.until_wall + step_s
    return replace(one, at_wall=one.at_wall + step_s, until_wall=until_wall)
