"""Runs a spot check from Python and returns its result, as `canary check` does without printing or exiting.

from canary.api import Health, check

result = check("regions.toml", shards=["us-east"], max_p95_s=0.3)
assert result.health is Health.HEALTHY, result.diagnosis
"""

from canary.api.checks import check, check_async
from canary.errors import UserError
from canary.judge.probe_results import FunctionState
from canary.judge.spotcheck import Health
from canary.judge.spotcheck.functions import CheckedFunction
from canary.outputs.console.summary import Summary

__all__ = ["CheckedFunction", "FunctionState", "Health", "Summary", "UserError", "check", "check_async"]
