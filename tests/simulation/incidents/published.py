"""Reads what an agent publishes, as a user's program would, and checks that these surfaces agree."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

from click.testing import CliRunner

from canary.cli import cli

Json = dict[str, Any]

STAGES = {"incident.opened": "PAGE", "incident.updated": "UPDATE", "incident.resolved": "RESOLVED"}
ROUNDING = 0.011
"""Texts have whole per cent."""


@dataclass(frozen=True)
class Message:
    """A webhook, and the agent's `/api/status` at its arrival."""

    at: float
    body: Json
    status: Json = field(default_factory=dict)

    @property
    def data(self) -> Json:
        return self.body["data"]

    @property
    def subject(self) -> str:
        return self.data["subject"]

    @property
    def headline(self) -> str:
        return self.data["summary"]

    @property
    def briefing(self) -> Json:
        return self.data.get("briefing", {})

    @property
    def stage(self) -> str:
        stage = STAGES.get(self.body["type"], self.body["type"])
        if self.data.get("is_recovering"):
            return "RECOVERING"
        if stage == "UPDATE" and "unobserved" in self.data:
            return "DOUBT"
        return "TICKET" if stage == "PAGE" and self.data.get("is_ticket") else stage

    @property
    def is_failing(self) -> bool:
        return self.stage in ("PAGE", "TICKET", "UPDATE")

    @property
    def share(self) -> float | None:
        return share_in(self.headline)

    @property
    def leading_row(self) -> Json:
        rows = self.briefing.get("rows", ())
        return next((row for row in rows if row["name"] == self.briefing["leading"]), {})

    @property
    def is_good_news(self) -> bool:
        """False for an incident that is closed without proof."""
        return self.stage in ("RECOVERING", "RESOLVED") and "unobserved" not in self.data

    @property
    def advice(self) -> tuple[str, set[str]]:
        """The action, and the names to which it applies."""
        advice = self.briefing.get("advice")
        return (advice["action"], set(advice["names"])) if advice else ("", set())

    def wall(self, name: str) -> float:
        return datetime.fromisoformat(self.data[name]).timestamp()

    def __str__(self) -> str:
        return f"{self.stage} at {self.at:.0f} s"


class Stored(NamedTuple):
    """An incident as `canary incidents` prints it with `--json` and with `--markdown`."""

    fields: Json
    report: str


def share_in(text: str, before: str = "") -> float | None:
    found = re.search(rf"{before}\W*(\d+)%", text)
    return int(found[1]) / 100 if found else None


def read_journal(journal: Path) -> list[Stored]:
    def incidents(*options: str) -> str:
        command = ["incidents", "--journal", str(journal), *options]
        return CliRunner().invoke(cli, command, catch_exceptions=False).stdout

    return [Stored(one, incidents(one["id"], "--markdown")) for one in json.loads(incidents("--json"))]


def worst_below_mean(stored: Stored) -> Iterator[str]:
    in_report = share_in(stored.report, "up to"), share_in(stored.report, "on average")
    in_json = _share(stored.fields["worst"]), _share(stored.fields["deliveries"])
    for surface, (worst, mean) in ("report", in_report), ("JSON", in_json):
        if worst is not None and mean is not None and worst < mean:
            yield f"the {surface} has {worst:.0%} at worst, and {mean:.0%} on average"


def differences_from_journal(resolved: Message, stored: Stored) -> Iterator[str]:
    """Compare the last message of an agent without peers with its report and its JSON."""
    if resolved.headline not in stored.report.replace("\\", ""):
        yield f"the report lacks the headline {resolved.headline!r}"
    for name in {"onset", "last_failure"} & resolved.data.keys():
        if abs(resolved.wall(name) - stored.fields[f"{name}_wall"]) > 1:
            yield f"{resolved} and the JSON differ in `{name}`"
    if _is_only_about_loss(resolved):
        shares = {"report": share_in(stored.report), "JSON": _share(stored.fields["worst"])}
        for surface, worst in shares.items():
            if worst is not None and abs(worst - resolved.share) > ROUNDING:
                yield f"{resolved} has {resolved.share:.0%} at worst, and the {surface} {worst:.0%}"


def differences_from_status(message: Message, tolerance: float) -> Iterator[str]:
    """The status may be a second newer than the message, so its share may differ by `tolerance`."""
    if not (message.status and message.briefing and message.is_failing):
        return
    incident = next((one for one in message.status["incidents"] if one["id"] == message.subject), None)
    if incident is None:
        yield f"the status lacks the incident of {message}"
    elif _is_only_about_loss(message):
        share = _share(incident["current"])
        if share is not None and abs(share - message.share) > tolerance:
            yield f"{message} has {message.share:.0%}, and the status {share:.0%}"


def _is_only_about_loss(message: Message) -> bool:
    """Return True if the headline counts what `current` and `worst` do. These include failed sends."""
    failing = {row["name"] for row in message.briefing["rows"] if row["failed"]}
    is_loss = message.data["kind"] == "undelivered" and not message.data["also"]
    return is_loss and failing <= {"receive"} and message.share is not None


def _share(rate: Json) -> float | None:
    return rate["missed"] / rate["total"] if rate["total"] else None
