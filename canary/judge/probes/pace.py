"""Decides when a function gets extra probes, between its regular ones.

| state of the function                       | extra probes of each prober                          |
| ------------------------------------------- | ---------------------------------------------------- |
| it begins to fail, or works again           | a few *quick* ones, which prove or refute that       |
| it fails, and the failure is not located    | at a *steady* pace                                   |
| it fails, and the failure is located        | one after each change of a build, which may be a fix |
| it works again, and its incident is open    | at the steady pace                                   |

A *prober* is a user that makes probes. A failure counts as *located* after `LOCATE_S` in which no prober's
result has changed. There are three exceptions to the table:

* A function with a long period (`RARE_S`) keeps the steady pace, or its end would show minutes late. One
  that costs money does not.
* A prober whose calls are refused makes only the probes that prove it, and those after a new build.
* The extra probes of some functions have a *short form*, which leaves out a long wait. The failure may need
  that wait, so they count only once one of them has failed too. Until then, only the quick ones are made.
  Afterwards the regular probes are short too, while the pace is raised. `short_form.py` keeps that state.

`LatestResults` decides whether the function fails. `Pace.advance` returns the requests (`ProbesDue`), at the
times of `ticks.py`. The budget of the shard (`canary.fleet.extra`) may delay any extra probe.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf

from canary.events import CanaryName, HeartbeatId, Probed, ProbesDue, Route
from canary.functions import Reach, Trait
from canary.judge.probes.latest_results import LatestResults, ProbeState
from canary.judge.probes.results import OpenProbe
from canary.judge.probes.short_form import ShortForm
from canary.judge.probes.ticks import TICK_S, tick_from
from canary.probe_plan import ProbeGroup

QUICK_PROBES, QUICK_S = 3, TICK_S
"""The number of quick probes, and the usual time between them."""

REQUEST_S = QUICK_S
"""A probe that is sent within this time after a request is taken to be the requested one."""

RECONNECT_S = QUICK_S
"""After a change of a build, the users of the probes get this long to connect."""

QUICK_AGAIN_S = 60.0
"""Quick probes for the same reason begin at most this often, so that a function that fails now and then
causes little load."""

STEADY_S = 20.0
"""The usual time between two probes at the steady pace."""

LOCATE_S = 60.0
"""The steady pace lasts this long after an incident has opened, or the result of a prober has changed."""

RARE_S = 60.0
"""A probe with a longer period is rare."""

REFUSED_S = 10.0
"""The shortest time between the probes of a prober whose calls are refused. One short disturbance then
fails only one of them."""

REFUSALS_MAX = 4
"""After so many refusals in a row a prober makes no extra probe. Three refusals are enough for a page, except
in an agent with very many shards, where each has less of the budget of false alarms."""


@dataclass(slots=True)
class _Prober:
    name: CanaryName
    paced_from_at: float = -inf
    """The gap to its next extra probe counts from here: its last request, or its last regular probe."""
    sent_at: float = -inf
    """When its last probe was sent. The fleet ignores a request while the prober is busy."""
    quick_left: int = 0
    """The number of quick probes that it still has to make."""


class Pace:
    """The pace of one function on one shard. Pass each probe and each result, and call `advance` at `due_at`.

    The caller keeps `open_probes` up to date. With `is_brief`, as in a spot check, no extra probe is
    requested.
    """

    def __init__(
        self, group: ProbeGroup, is_brief: bool, open_probes: Mapping[HeartbeatId, OpenProbe]
    ) -> None:
        self.short_form = ShortForm()
        self._group, self._open_probes = group, open_probes
        self._is_allowed = group.has_extra_probes and not is_brief
        self._has_short_form = Trait.HAS_SHORT_FORM in group.function.traits
        self._has_incident = False
        self._new_build_at = -inf
        self._probers = {route.sender: _Prober(route.sender) for route in group.routes}
        self._latest = LatestResults(self._probers)
        self._is_failing = False
        self._quick_since = {"failure": -inf, "recovery": -inf}
        """When quick probes last began, by what they had to prove."""
        self._is_rare = group.function.period_s > RARE_S and Trait.COSTS_MONEY not in group.function.traits
        self._located_at = inf
        """The failure counts as located from this time on."""

    def can_prove(self) -> bool:
        """Return True if extra probes are allowed, and their results count."""
        if not self._is_allowed:
            return False
        return not self._has_short_form or self.short_form.shows_failure

    @property
    def _is_pace_raised(self) -> bool:
        """True while extra probes go on after the quick ones. `_next_at` decides for each prober."""
        return (self._is_failing or self._has_incident) and self.can_prove()

    def note_sent(self, sender: CanaryName, at: float) -> None:
        prober = self._probers[sender]
        prober.sent_at = at
        # After a requested probe, the next gap still counts from the request. That keeps the probers in step.
        if at > prober.paced_from_at + REQUEST_S:
            prober.paced_from_at = at

    def note_result(self, result: Probed, state: ProbeState, now: float) -> None:
        is_clear = state is ProbeState.CLEAR
        is_counted = result.id not in self.short_form.uncounted
        # A probe that a restart has interrupted is not clear, but none of its observations has failed.
        shows_failure = not is_clear and result.has_failed
        self.short_form.end(result.id, result.sender.canary, shows_failure)
        # The success of an uncounted short probe is ignored, because the failure may need the long form.
        if self._is_allowed and (is_counted or not is_clear):
            self._note_state(result, state, now)
            if self._latest.is_failing is not self._is_failing:
                self._is_failing = not self._is_failing
                self._begin_quick_probes(now)

    def _note_state(self, result: Probed, state: ProbeState, now: float) -> None:
        if not (self._is_failing or self._has_incident):
            self._latest.failed_routes.clear()
        before = self._latest.of_prober[CanaryName(result.sender.canary)]
        is_newest = result.due_at >= before.due_at
        if is_newest and (state is not before.state or not self._has_incident):
            self._located_at = now + LOCATE_S
        self._latest.note(result, state)

    def _begin_quick_probes(self, now: float) -> None:
        """Begin them after the function has begun or stopped to fail, if that needs a proof."""
        to_prove = "failure" if self._is_failing else "recovery"
        if self._needs_proof() and now >= self._quick_since[to_prove] + QUICK_AGAIN_S:
            self._quick_since[to_prove] = now
            for prober in self._probers.values():
                prober.quick_left = QUICK_PROBES

    def _needs_proof(self) -> bool:
        """Return True if the probes contradict the incident: they fail without one, or work during one."""
        if not self.can_prove():
            return self._is_failing  # the quick probes test whether the short form shows the failure
        if self._is_failing:
            return not self._has_incident
        return self._has_incident

    @property
    def due_at(self) -> float:
        """When the next extra probe is due."""
        return min([self._next_at(prober) for prober in self._free_probers()], default=inf)

    def advance(self, now: float, has_incident: bool, new_build_at: float) -> list[ProbesDue]:
        """Return the request that is due, if any. `new_build_at` is when a node last got another build."""
        self._has_incident = has_incident
        self._new_build_at = new_build_at
        due = [prober for prober in self._free_probers() if self._next_at(prober) <= now]
        for prober in due:
            prober.paced_from_at = now
            prober.quick_left = max(prober.quick_left - 1, 0)
        short_until_at = self.short_form.shorten_regular(now) if self._is_pace_raised else None
        if not due and short_until_at is None:
            return []
        names = tuple(prober.name for prober in due)
        routes = self._preferred_routes()
        return [ProbesDue(self._group.function.name, self._group.shard, names, now, short_until_at, routes)]

    def _preferred_routes(self) -> tuple[Route, ...]:
        """Return the routes that have failed, once the failure has stopped.

        Until then no route is preferred, because all are needed to locate the failure.
        """
        addresses_one_receiver = self._group.function.users.reach is Reach.NEXT
        if addresses_one_receiver and not self._is_failing:
            return tuple(self._latest.failed_routes)
        return ()

    def _free_probers(self) -> Iterator[_Prober]:
        """Return the probers that may begin a probe. With an exclusive function, each has only one open."""
        busy = set[str]()
        if Trait.EXCLUSIVE in self._group.function.traits:
            busy = {probe.sender.canary for probe in self._open_probes.values()}
        return (prober for prober in self._probers.values() if prober.name not in busy)

    def _next_at(self, prober: _Prober) -> float:
        """Return when the prober's next extra probe is due. Infinite if it needs none."""
        if not (prober.quick_left or self._is_pace_raised):
            return inf
        if self._waits_for_new_build(prober):
            return self._after_new_build_at(prober)
        if prober.paced_from_at == -inf:
            return -inf  # it has made no probe yet, so one is due at once
        if self._latest.of_prober[prober.name].refusals:
            gap_s = REFUSED_S
        else:
            mean_gap_s = QUICK_S if prober.quick_left else STEADY_S
            gap_s = mean_gap_s - TICK_S / 2  # the wait for the next tick adds this on average
        return tick_from(prober.paced_from_at + max(gap_s, self._group.period_min_s))

    def _waits_for_new_build(self, prober: _Prober) -> bool:
        """Return True if further extra probes of this prober would show nothing new until a build changes."""
        refusals = self._latest.of_prober[prober.name].refusals
        is_refusal_proved = self._has_incident or refusals >= REFUSALS_MAX
        if refusals and is_refusal_proved:
            return True
        # The steady pace ends only after this prober has made a probe since `_located_at`.
        is_located = self._is_failing and self._has_incident and prober.paced_from_at > self._located_at
        return is_located and not self._is_rare

    def _after_new_build_at(self, prober: _Prober) -> float:
        """Return when to probe the newest build. Infinite if the prober has done so."""
        settled_at = self._new_build_at + RECONNECT_S
        if prober.sent_at >= settled_at:
            return inf
        return tick_from(max(settled_at, prober.paced_from_at + max(REFUSED_S, self._group.period_min_s)))
