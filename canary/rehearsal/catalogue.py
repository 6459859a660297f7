"""Reads the fault catalogue, a TOML file: how each fault is injected, and how the fleet must report it.

This module only parses; `play_catalogue.py` plays the faults. The file has no steps that undo a fault,
because a deploy is always rolled back and a fault from outside is always healed.
"""

import tomllib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from typing import Annotated, Literal

import msgspec

from canary.config import Config, ConfigError, Problem, seconds
from canary.config.document import USERS_MAX
from canary.events import Kind
from canary.rehearsal.scenario import (
    ClusterShape,
    ScenarioStep,
    ScopeTest,
    StepText,
    errors_as_config_error,
    read_step,
)
from canary.rehearsal.truth import FailureKind, shard_of


class _TimesText(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    period: str
    deadline: str
    pause_allowance: str
    audit_window: str
    resolve_hold: str


class ExpectedIncident(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An incident that the agent must report after a fault was injected.

    `scope` describes where, such as `sender.node=us-1`. `reason` is a part of the reported reason.
    """

    kind: Kind
    scope: ScopeTest | None = None
    """None: any scope is right."""
    reason: str = ""

    def __str__(self) -> str:
        return f"{self.kind.value} ({self.scope})" if self.scope else self.kind.value


class _FaultText(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    title: str
    step: Annotated[list[StepText], msgspec.Meta(min_length=1)]
    lasts: str
    kind: Kind | None = None
    scope: ScopeTest | None = None
    reason: str = ""
    page_within: str | None = None
    counts_from: Literal["start", "withheld"] = "start"
    until: Literal["said", "over"] = "over"
    causes: FailureKind | None = None
    shows_after: str | None = None
    well_for: str = "4s"
    regions: list[str] = []
    beside: list[ExpectedIncident] = []
    users: Annotated[int, msgspec.Meta(ge=0, le=USERS_MAX)] = 0

    def __post_init__(self) -> None:
        if (self.kind is None) is not (self.page_within is None):
            raise ValueError(
                "give both `kind` and `page_within`, or neither if the fault must raise no alert"
            )
        if self.kind is None and (self.scope or self.reason):
            raise ValueError("`scope` and `reason` need a `kind`, because without it no alert is expected")
        if self.kind is None and self.beside:
            raise ValueError("`beside` needs a `kind`, which is that of the first incident")
        if not all(step.do in ("deploy", "fault") for step in self.step):
            raise ValueError("a step can only be `deploy` or `fault`; the rehearsal undoes them by itself")


class _CatalogueText(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    cluster: ClusterShape
    times: _TimesText
    fault: Annotated[dict[str, _FaultText], msgspec.Meta(min_length=1)]


@dataclass(frozen=True, slots=True)
class Times:
    """The agent's time settings in a rehearsal, in seconds.

    The limits in the catalogue are valid only with these values.
    """

    period_s: float
    deadline_s: float
    pause_allowance_s: float
    audit_window_s: float
    resolve_hold_s: float

    def fit(self, config: Config) -> Config:
        """Return a copy of `config` with these time settings, such as the period of heartbeats."""
        heartbeat = replace(
            config.heartbeat,
            period_s=self.period_s,
            deadline_s=self.deadline_s,
            pause_allowance_s=self.pause_allowance_s,
            audit_window_s=self.audit_window_s,
        )
        detection = replace(config.detection, resolve_hold_s=self.resolve_hold_s)
        return replace(config, heartbeat=heartbeat, detection=detection)


@dataclass(frozen=True, slots=True)
class InjectedFault:
    """A fault that is injected into a cluster: the steps that cause it, and the alert that must follow."""

    name: str
    title: str
    cluster: ClusterShape
    steps: tuple[ScenarioStep, ...]
    well_s: float
    """Time without a fault before the first step. A page in this time is false."""
    lasts_s: float
    """Maximum duration of the fault. It is healed earlier if it is reported correctly."""
    kind: str | None
    """Expected kind of the incident; None: no alert may be sent."""
    scope: ScopeTest | None
    """Expected scope of the incident; None: any."""
    reason: str
    """Text that the incident's reason must contain."""
    page_within_s: float | None
    """Limit from the first effect to the PAGE."""
    counts_from: str
    """Defines the first effect, by the cluster's log.

    `start`: the first node is ready with the build, or the fault from outside begins. `withheld`: the first
    delivery that is withheld after that.
    """
    until: str
    """End of the play: `said`, when the fault is reported; `over`, when its incident is resolved."""
    beside: tuple[ExpectedIncident, ...] = ()
    """Further incidents that are expected at the same time, because the steps make several faults."""
    users: int = 0
    """The key `users` of each shard. 0: none."""
    causes: FailureKind | None = None
    """The failures in the cluster's log from the first to the last of which it lasts.

    None: every message meets it.
    """
    shows_after_s: float = 0.0
    """No client can notice the fault for so long, so the reported duration may leave this time out."""

    @property
    def made_by(self) -> str:
        """How the fault is caused, such as `kill us-east-1`."""
        return ", ".join(map(_made_by, self.steps))

    @property
    def shards(self) -> frozenset[str]:
        """The names of the shards that the fault breaks. An alert about any other shard is false."""
        return frozenset(shard for step in self.steps for shard in _broken(step, self.cluster.regions))


def _made_by(step: ScenarioStep) -> str:
    if step.do == "deploy":
        return f"{step.build} on {step.node or 'all nodes'}"
    return f"{step.kind} {step.target}{' both ways' if step.both_ways else ''}"


def _broken(step: ScenarioStep, regions: Sequence[str]) -> Iterable[str]:
    # A step without a node and without a target breaks all shards.
    if "->" in step.target:  # clients of the first region cannot reach the shard of the second
        here, _, there = step.target.partition("->")
        return (here, there) if step.both_ways else (there,)
    if not step.node and not step.target:
        return regions
    place = step.node or step.target
    return (place,) if place in regions else (shard_of(place),)  # the shard of a region has the region's name


def deployed_regions(step: ScenarioStep, regions: Sequence[str]) -> Iterable[str]:
    """Return those of the cluster's `regions` in which a step deploys a build. Empty for any other step."""
    return _broken(step, regions) if step.do == "deploy" else ()


@dataclass(frozen=True, slots=True)
class Catalogue:
    """The faults that `canary rehearse --all` injects, and the time settings of the detecting agent."""

    times: Times
    faults: tuple[InjectedFault, ...]

    def page(self) -> str:
        """Return a Markdown table of the faults, with the alert that each must cause."""
        rows = [
            (
                f"`{fault.name}`",
                fault.title,
                f"`{fault.made_by}`",
                ", and ".join([fault.kind or "nothing", *(one.kind.value for one in fault.beside)]),
                ", and ".join(
                    f"`{one}`" for one in [fault.scope, *(one.scope for one in fault.beside)] if one
                ),
                f"{fault.page_within_s:g} s" if fault.page_within_s else "",
            )
            for fault in self.faults
        ]
        heads = ("fault", "description", "injected by", "expected kind", "expected scope", "PAGE within")
        return "".join(f"| {' | '.join(row)} |\n" for row in (heads, ["---"] * len(heads), *rows))

    def only(self, names: Sequence[str]) -> Catalogue:
        """Return a copy of this list with only the faults with these names, or with all if `names` is empty.

        Raises ConfigError if a name is unknown.
        """
        known = {fault.name: fault for fault in self.faults}
        problems = [Problem("", None, _unknown(name, known)) for name in names if name not in known]
        if problems:
            raise ConfigError(problems)
        chosen = tuple(known[name] for name in dict.fromkeys(names))
        return replace(self, faults=chosen or self.faults)


def _unknown(name: str, known: Iterable[str]) -> str:
    near = get_close_matches(name, known, 4, 0.5) or [other for other in known if name in other]
    return f"the catalogue has no fault `{name}`; " + (
        f"similar names: {', '.join(near)}" if near else f"there are {', '.join(known)}"
    )


def parse_catalogue(text: str) -> Catalogue:
    """Parse the TOML text of a catalogue. Raises ConfigError if it is not valid."""
    with errors_as_config_error("the catalogue"):
        written = msgspec.convert(tomllib.loads(text), _CatalogueText)
        times = Times(*(seconds(getattr(written.times, name)) for name in _TimesText.__struct_fields__))
        faults = tuple(_fault(name, fault, written.cluster) for name, fault in written.fault.items())
        return Catalogue(times, faults)


def _fault(name: str, fault: _FaultText, cluster: ClusterShape) -> InjectedFault:
    return InjectedFault(
        name=name,
        title=fault.title,
        cluster=msgspec.structs.replace(cluster, regions=fault.regions or cluster.regions),
        steps=tuple(read_step(step) for step in fault.step),
        well_s=seconds(fault.well_for),
        lasts_s=seconds(fault.lasts),
        kind=fault.kind.value if fault.kind else None,
        scope=fault.scope,
        reason=fault.reason,
        page_within_s=seconds(fault.page_within) if fault.page_within else None,
        counts_from=fault.counts_from,
        until=fault.until,
        causes=fault.causes,
        beside=tuple(fault.beside),
        users=fault.users,
        shows_after_s=seconds(fault.shows_after) if fault.shows_after else 0.0,
    )
