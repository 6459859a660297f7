"""Makes the users of a shard's probes, and holds what all tasks of these probes share.

An *entry* is one address of a shard, with one user of each `Role`. A *team* is up to three entries that probe
each other. In a probe, the *actor* uses the function, and the *receivers* must see the result.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random

from canary.config import Shard
from canary.config.records import ReplyLimits
from canary.events import Attached, Canary
from canary.events.fleet_memory import AskedQuestions
from canary.extra_budget import ExtraBudget
from canary.fleet.probes.batch import TeamEntry
from canary.fleet.probes.idle_timeout import IdleTimeout
from canary.fleet.probes.inbox import Inbox
from canary.fleet.probes.probe import Reporter
from canary.fleet.probes.questions import Questioning
from canary.fleet.probes.users import ProbeUser
from canary.functions import Role
from canary.probe_plan import ProbeGroup, Team, roles_of


@dataclass(frozen=True, slots=True)
class ProbeRun:
    """What the probes of all shards of one run have in common."""

    epoch: str
    """The id of this run, with which the ids of all probes begin."""
    rounds: int | None
    """The most rounds of probes from each entry in a spot check or a gate. None in any other run."""
    random: Random
    say: Callable[[str], None]
    is_up: Callable[[str], bool]
    """Returns whether a canary has a session on the shard of this name, which proves that `Driver.prepare`
    has succeeded."""
    budgets: Mapping[str, ExtraBudget] = field(default_factory=dict)
    """By shard, what pays for its extra probes."""
    needs_new_session: Callable[[Canary, Attached], bool] = lambda user, session: False
    """Returns whether a user must replace this session; see `canary.fleet.placement.rules`."""
    gap_s: float = 0.0
    """The time between two runs that a scheduler such as cron starts. An ordinary agent passes inf.

    A run normally probes each function at its start, in an *opening round*. A function whose period exceeds
    `gap_s` has none, because the runs would then probe it more often than configured."""
    questions: dict[str, AskedQuestions] = field(default_factory=dict)
    """`FleetMemory.questions`."""

    @property
    def is_brief(self) -> bool:
        """True in a spot check and a gate."""
        return self.rounds is not None


class ProbedShard:
    """The functions, teams and users of the probes of one shard."""

    def __init__(
        self,
        config: Shard,
        groups: Sequence[ProbeGroup],
        reporter: Reporter,
        run: ProbeRun,
        limits: ReplyLimits,
    ) -> None:
        self.config = config
        self.reporter = reporter
        self.chat = reporter.chat
        self.run = run
        self.part = f"probes of {config.name}"
        """The name under which `canary.supervision` reports and counts their bugs."""
        self.functions = [group.function for group in groups]
        self.teams = groups[0].teams
        self.hooks = Inbox()
        """The push notifications and webhooks of all users."""
        self.questioning = Questioning(
            limits, run.questions, config.name, reporter.wall_offset_s, run.is_brief
        )
        self._has_warned_of_timeout = False
        self.entries_by_team = [
            [self._entry(team, index) for index in range(team.size)] for team in self.teams
        ]
        self.entries = [entry for entries in self.entries_by_team for entry in entries]

    @property
    def budget(self) -> ExtraBudget | None:
        return self.run.budgets.get(self.config.name)

    def is_up(self) -> bool:
        """Return True if a canary has a session on the shard."""
        return self.run.is_up(self.config.name)

    def _entry(self, team: Team, index: int) -> TeamEntry:
        users = {}
        for role in roles_of(self.functions):
            canary = team.users[role][index]
            users[role] = ProbeUser(canary, team.channels_of(canary), self.chat, self.hooks)
            users[role].tests_idling = role in (Role.IDLE, Role.LONG_IDLE)
        self._add_idle_timeouts(users)
        driver = self.config.driver
        calls_per_min = driver.limits.calls_per_user_per_min
        return TeamEntry(
            team,
            users,
            self.chat,
            self.part,
            driver.deletes_probes,
            self.run.is_brief,
            calls_per_min,
            self.questioning,
        )

    def _add_idle_timeouts(self, users: Mapping[Role, ProbeUser]) -> None:
        """Let the receivers of idle sessions send no pings, so that they meet idle timeouts.

        The shard's key `quiet` is True, False, or None if the operator has not set it.
        The session of the actor is the busy one, which `IdleTimeout` compares them with.
        """
        if self.config.quiet is False:
            return
        for function in self.functions:
            support = self.config.driver.functions[function.name]
            if not support.keeps_quiet:
                continue
            # A timeout fails the probe, with one exception. A driver has `quiet_advice` if the chat's real
            # clients may send pings. Then a timeout is only a warning, unless the shard has `quiet = true`.
            warn = None
            if not self.config.quiet and support.quiet_advice:
                warn = partial(self._warn_of_timeout, support.quiet_advice)
            for role in function.users.receivers:
                users[role].idle_timeout = IdleTimeout(users[function.users.actor].connected_since, warn)

    def _warn_of_timeout(self, advice: str, finding: str) -> None:
        if not self._has_warned_of_timeout:
            self._has_warned_of_timeout = True
            self.run.say(f"canary: on shard {self.config.name}, {finding}. {advice}")
