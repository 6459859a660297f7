"""The selection of planted bugs.

`make mutants` checks that their texts fit the code, and that the tests catch them.
"""

from pathlib import Path

import pytest

from tools.mutants import chosen, planted, proof
from tools.planted import BUGS, TESTS, Bug, matching_tests

ROOT = Path(__file__).parent.parent


def test_every_bug_has_a_name_of_its_own_and_tests_that_exist():
    assert len({bug.name for bug in BUGS}) == len(BUGS)
    assert TESTS.keys() <= {bug.module for bug in BUGS}
    assert all((ROOT / test.partition("::")[0]).is_file() for bug in BUGS for test in bug.tests)


def test_a_module_or_a_folder_selects_its_bugs():
    assert chosen([]) == list(BUGS)
    assert {bug.module for bug in chosen(["plan", "wire"])} == {"plan", "wire"}
    assert {bug.module.split("/")[0] for bug in chosen(["drivers"])} == {"drivers"}


def test_a_bug_whose_text_does_not_occur_exactly_once_is_an_error():
    with pytest.raises(ValueError, match="0 times"):
        planted(Bug("gone", "judge/ledger", "no such text", ""), "some code")
    with pytest.raises(ValueError, match="2 times"):
        planted(Bug("ambiguous", "judge/ledger", "a", "b"), "a a")


def test_the_test_that_caught_a_bug_must_pass_without_it():
    bug = next(bug for bug in BUGS if bug.module == "plan")
    assert proof(bug, "tests/test_plan.py::test_one[a") == ("tests/test_plan.py::test_one",)
    assert proof(bug, "still running after 600 s") == matching_tests("plan")
    assert proof(bug, "") == ()
