"""A spot check from Python raises plain errors. `tests/cli/test_on_cluster.py` runs one."""

import pytest

from canary.api import UserError, check


def test_wrong_arguments_are_raised(tmp_path):
    with pytest.raises(UserError, match="cannot be read"):
        check(tmp_path / "missing.toml")
    with pytest.raises(UserError, match="exists already"):
        check(journal=tmp_path)
    with pytest.raises(ValueError, match="above zero"):
        check(max_p95_s=0)
