"""The part of `canary report` that is about service levels.

It finds the objectives, and gives the exit code for the result.
"""

import os
from pathlib import Path

from canary.cli.console import exit_on_error, exit_with
from canary.cli.default_files import DEFAULT_CONFIG
from canary.config import Objectives
from canary.config.document import parse_objectives
from canary.config.table import suggestion
from canary.journal.group import JournalRecords
from canary.loading.encoding import read_text
from canary.outputs.slo.levels import level_report
from canary.outputs.slo.period import Period
from canary.outputs.slo.records import LevelReport, ObjectiveResult
from canary.outputs.slo.stored import stored_objectives

EXIT_CODES = {ObjectiveResult.MISSED: 1, ObjectiveResult.UNKNOWN: 3}


def read_levels(
    journal: JournalRecords, period: Period, shards: tuple[str, ...], config_path: str | None
) -> LevelReport:
    """Return the service levels of these shards, or of all if there are none.

    `config_path` is the value of `--config`. For an invalid configuration or an unknown shard, print an error
    and exit with code 2.
    """
    objectives, known_shards = _configured_objectives(config_path) or stored_objectives(journal)
    report = level_report(journal, period, objectives, known_shards, shards)
    for level in report.levels:
        if level.is_empty and level.shard not in known_shards:
            remedy = suggestion(level.shard, known_shards) or "; without --shard, the report lists all shards"
            exit_with(f"--shard {level.shard}: it has no heartbeat in {report.title}{remedy}")
    return report


def _configured_objectives(config_path: str | None) -> tuple[Objectives, tuple[str, ...]] | None:
    # A report needs no configuration. So a file that was not named with --config counts only if it has
    # objectives.
    path = config_path or os.environ.get("CANARY_CONFIG") or DEFAULT_CONFIG
    try:
        text = read_text(Path(path))
    except (OSError, ValueError) as error:
        if config_path:
            exit_with(f"--config {path} cannot be read: {getattr(error, 'strerror', None) or error}")
        return None
    # Searched as text, so that a file without objectives may have errors.
    mentions_objectives = any("objectives" in line.partition("#")[0] for line in text.splitlines())
    if not config_path and not mentions_objectives:
        return None
    with exit_on_error(path):
        objectives, shards = parse_objectives(text, os.environ)
    return (objectives, shards) if objectives.is_set or config_path else None
