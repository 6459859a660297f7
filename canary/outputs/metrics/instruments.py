"""The old name of three modules."""

from canary.outputs.metrics.definitions import *  # noqa: F403  # old name
from canary.outputs.metrics.histogram import *  # noqa: F403  # old name
from canary.outputs.metrics.metrics import *  # noqa: F403  # old name
