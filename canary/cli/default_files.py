"""The files that a command uses unless an option or a variable names others."""

from pathlib import Path

DEFAULT_CONFIG = "regions.toml"
DEFAULT_JOURNAL = Path("canary.sqlite")
