"""Reads scenario files.

Each is an incident in TOML, with timed steps on a test cluster and the reports that are expected of the
fleet. This module only parses; `play.py` runs the steps.
"""

import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Annotated

import msgspec

from canary.config import ConfigError, Problem, seconds
from canary.events import Kind

MOVING_S = 30.0
"""Behind a load balancer, a canary stays on a node for 20 s, and may wait 10 s more for its turn."""


class ClusterShape(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The size of a cluster: its regions, the number of nodes in each, and their first build."""

    regions: Annotated[list[str], msgspec.Meta(min_length=1)]
    nodes: Annotated[int, msgspec.Meta(ge=1)]
    build: str


FAULTS = ("kill", "pause", "slow", "leader", "quorum", "stall", "cut")
"""Faults that can be injected into nodes, into the stores of regions, and into the links between regions."""

LINK_FAULTS = ("stall", "cut")
"""The faults whose target is a link between two regions."""

STEP_KEYS: dict[str, tuple[set[str], set[str]]] = {
    "deploy": ({"build"}, {"node", "pause", "gate"}),
    "rollback": (set(), {"pause"}),
    "fault": ({"kind", "target"}, {"both_ways"}),
    "heal": (set(), {"target"}),
    "end": (set(), set()),
}
"""Kind of step -> its required keys and its optional keys. Each also has `do` and may have `wait`."""


class StepText(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One step as written in a TOML file."""

    do: str
    wait: str = "0s"
    build: str = ""
    node: str = ""
    """Deploy only to this node."""
    pause: str = "0s"
    """Time between two nodes of a deploy."""
    gate: str | None = None
    """Options of the `canary gate` that runs after each node of a deploy."""
    kind: str = ""
    target: str = ""
    """A node, a region, or a link written `REGION->REGION`. `heal` without a target heals everything."""
    both_ways: bool = False

    def __post_init__(self) -> None:
        if self.do not in STEP_KEYS:
            raise ValueError(f"there is no step `{self.do}`; there are {', '.join(STEP_KEYS)}")
        required, optional = STEP_KEYS[self.do]
        given = set(msgspec.to_builtins(self)) - {"do", "wait"}
        if missing := required - given:
            raise ValueError(f"`{self.do}` needs {_named(missing)}")
        if unknown := given - required - optional:
            raise ValueError(f"`{self.do}` takes no {_named(unknown)}")
        if self.kind and self.kind not in FAULTS:
            raise ValueError(f"there is no fault `{self.kind}`; there are {', '.join(FAULTS)}")
        if self.kind and (self.kind in LINK_FAULTS) is not ("->" in self.target):
            needed = (
                "a link such as `us-east->singapore`" if self.kind in LINK_FAULTS else "a node or a region"
            )
            raise ValueError(f"the target of `{self.kind}` must be {needed}, not `{self.target}`")
        if self.both_ways and self.kind not in LINK_FAULTS:
            raise ValueError("`both_ways` applies only to a link")


def _named(fields: set[str]) -> str:
    return " and ".join(f"`{field}`" for field in sorted(fields))


class ExpectedReach(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The expected share of receivers that get a message in time: `at`, plus or minus `give`.

    Example: with `at` = 0.7 and `give` = 0.1, every share from 0.6 to 0.8 is correct.
    """

    at: float
    give: float


class ScopeTest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The scopes that the agent must report after a fault was injected. Exactly one field is set.

    An incident can report several scopes. `exactly` must be the only one, and `among` must be one of them. At
    least one scope of `any_of`, or every scope of `all_of`, must be reported. A scope can have several
    conditions, such as `sender.build=bad, same_node=no`.
    """

    exactly: str = ""
    among: str = ""
    any_of: list[str] = []
    all_of: list[str] = []

    def __post_init__(self) -> None:
        if sum(map(bool, (self.exactly, self.among, self.any_of, self.all_of))) != 1:
            raise ValueError("give either `exactly` or `among` or `any_of` or `all_of`")

    def __str__(self) -> str:
        return self.exactly or self.among or " or ".join(self.any_of) or " and ".join(self.all_of)

    def fits(self, said: Sequence[str]) -> bool:
        """Return True if the reported scopes `said`, such as `["sender.build=bad"]`, are as expected.

        Further scopes are accepted, unless `exactly` is set.
        """
        if self.exactly:
            return list(said) == [self.exactly]
        if self.all_of:
            return all(one in said for one in self.all_of)
        return any(one in said for one in (self.any_of or [self.among]))


class _ExpectText(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    pages: int | None = None
    kind: Kind | None = None
    stored: bool | None = None
    replayed: bool | None = None
    suspect_within: str | None = None
    page_within: str | None = None
    onset_within: str | None = None
    reach: ExpectedReach | None = None
    scope_stage_1: ScopeTest | None = None
    scope_stage_2: ScopeTest | None = None
    scope_stage_3: ScopeTest | None = None
    exposed_nodes: int | None = None
    exposed_at_most: str | None = None
    promoted_within: str | None = None


class _ScenarioText(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    title: str
    cluster: ClusterShape
    step: Annotated[list[StepText], msgspec.Meta(min_length=1)]
    expect: _ExpectText

    def __post_init__(self) -> None:
        if any(step.do == "end" for step in self.step[:-1]):
            raise ValueError("`end` must be the last step")


@dataclass(frozen=True, slots=True)
class ScenarioStep:
    """One step of a scenario: wait `wait_s` seconds, then carry out `do`, such as `deploy` or `fault`.

    `STEP_KEYS` lists which of the other fields each kind of step uses.
    """

    do: str
    wait_s: float
    build: str
    node: str
    pause_s: float
    gate: str | None
    """Options of the `canary gate` that runs after each node of a deploy; None: no gate."""
    kind: str
    target: str
    both_ways: bool


@dataclass(frozen=True, slots=True)
class Expectations:
    """What the agent must report in the rehearsal of a scenario.

    A field that is None accepts any value. `pages` is how often an operator must be paged: once for each
    incident. The last three values are measured in the cluster's own log.
    """

    pages: int | None
    kind: str | None
    stored: bool | None
    replayed: bool | None
    suspect_within_s: float | None
    page_within_s: float | None
    onset_within_s: float | None
    reach: ExpectedReach | None
    scopes: tuple[ScopeTest | None, ScopeTest | None, ScopeTest | None]
    exposed_nodes: int | None
    """Number of nodes that ever ran the deployed build."""
    exposed_at_most_s: float | None
    """Limit from the first of these nodes being ready to the last one leaving service."""
    promoted_within_s: float | None
    """Limit from a node being ready with the build to the next node being drained for it."""


@dataclass(frozen=True, slots=True)
class Scenario:
    """An incident that can be replayed: the size of the cluster, the steps, and the expected results."""

    name: str
    title: str
    cluster: ClusterShape
    steps: tuple[ScenarioStep, ...]
    expect: Expectations

    def behind_one_address(self) -> Scenario:
        """Return it without the expectations that need a canary on each node at every moment.

        A gate gets the time in which a canary moves to another node.
        """
        expect = replace(self.expect, reach=None, scopes=(None, None, None))
        if expect.exposed_at_most_s is not None:
            expect = replace(expect, exposed_at_most_s=expect.exposed_at_most_s + MOVING_S)
        return replace(self, expect=expect)


def parse_scenario(name: str, text: str, pace: float = 1.0) -> Scenario:
    """Parse the TOML text of a scenario. Raises ConfigError if it is not valid.

    All waits are divided by `pace`, so 2.0 replays the incident twice as fast.
    """
    with errors_as_config_error(f"scenario {name}"):
        written = msgspec.convert(tomllib.loads(text), _ScenarioText)
        steps = tuple(read_step(step, pace) for step in written.step)
        return Scenario(name, written.title, written.cluster, steps, _expect(written.expect))


@contextmanager
def errors_as_config_error(path: str) -> Iterator[None]:
    """Raise a ConfigError in place of the errors that a `with` block raises about a TOML file.

    These are syntax errors, wrong types and wrong values. `path` is the name of the file in the message.
    """
    try:
        yield
    except (tomllib.TOMLDecodeError, msgspec.ValidationError, ValueError) as error:
        raise ConfigError([Problem(path, None, str(error))]) from None


def read_step(step: StepText, pace: float = 1.0) -> ScenarioStep:
    """Convert a step's text to a `ScenarioStep`, with its times in seconds and divided by `pace`.

    Raises ValueError if a time is not a valid duration.
    """
    return ScenarioStep(
        do=step.do,
        wait_s=seconds(step.wait) / pace,
        build=step.build,
        node=step.node,
        pause_s=seconds(step.pause) / pace,
        gate=step.gate,
        kind=step.kind,
        target=step.target,
        both_ways=step.both_ways,
    )


def _expect(expect: _ExpectText) -> Expectations:
    return Expectations(
        pages=expect.pages,
        kind=expect.kind.value if expect.kind else None,
        stored=expect.stored,
        replayed=expect.replayed,
        suspect_within_s=_optional_seconds(expect.suspect_within),
        page_within_s=_optional_seconds(expect.page_within),
        onset_within_s=_optional_seconds(expect.onset_within),
        reach=expect.reach,
        scopes=(expect.scope_stage_1, expect.scope_stage_2, expect.scope_stage_3),
        exposed_nodes=expect.exposed_nodes,
        exposed_at_most_s=_optional_seconds(expect.exposed_at_most),
        promoted_within_s=_optional_seconds(expect.promoted_within),
    )


def _optional_seconds(duration: str | None) -> float | None:
    return None if duration is None else seconds(duration)
