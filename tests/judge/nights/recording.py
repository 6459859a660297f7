"""A night on real servers: what the judge got, and what plain clients saw meanwhile.

`tests/servers/recording/` makes the files, and `xzcat` shows one. A replay cannot follow the judge's requests
for lookups and extra tests. So record the nights again when these change.
"""

import json
import lzma
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, get_args

import msgspec

from canary.config import parse
from canary.drivers.plugins import Drivers
from canary.events import EVENT_NAMES, Fact, IncidentChanged, IncidentId
from canary.judge.watch import watch_of
from canary.plan import make_plan

FOLDER = Path(__file__).parent
FACTS = {EVENT_NAMES[fact]: fact for fact in get_args(Fact)}
SECRETS = dict.fromkeys(("CHAT_PASSWORD", "KEY"), "a" * 44)


class PlainTest(msgspec.Struct, array_like=True):
    activity: str
    wall: float
    has_worked: bool


class Recording(msgspec.Struct):
    configuration: str
    wall_offset_s: float
    calls: list[float | list[tuple[str, Any]]]
    """The calls of the judge: the time to which it advances, or facts with the names of their types."""
    plain: list[PlainTest]

    @classmethod
    def load(cls, name: str) -> Recording:
        return msgspec.convert(json.loads(lzma.decompress((FOLDER / f"{name}.json.xz").read_bytes())), cls)

    def save(self, name: str) -> None:
        # Further digits would double the size.
        rounded = json.loads(json.dumps(msgspec.to_builtins(self)), parse_float=lambda x: round(float(x), 4))
        (FOLDER / f"{name}.json.xz").write_bytes(lzma.compress(json.dumps(rounded).encode()))

    def replay(self) -> Iterator[IncidentChanged]:
        """Yield what today's judge reports, with Unix times."""
        plan = make_plan(parse(self.configuration, SECRETS, str, Drivers()), Random(0))
        watch = watch_of(plan, self.wall_offset_s, lambda wall: IncidentId(f"{wall:.3f}"))
        for call in self.calls:
            if isinstance(call, float):
                findings = watch.advance_all(call)
            else:
                findings = watch.observe_all([msgspec.convert(fact, FACTS[name]) for name, fact in call])
            for finding in findings:
                if isinstance(finding, IncidentChanged):
                    yield msgspec.structs.replace(finding, at=finding.at + self.wall_offset_s)
