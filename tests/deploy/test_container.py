"""Check the Containerfile with hadolint, and its lock file. `test_image.py` builds and runs the image."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.deploy.manifests import DEPLOY
from tests.support.proving import HANG_S, ROOT

CONTAINERFILE = DEPLOY / "container/Containerfile"


def lint(path: Path) -> list[str]:
    command = [Path(sys.executable).parent / "hadolint", "--no-color", path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S)
    return (done.stdout + done.stderr).splitlines()


def test_hadolint_accepts_the_containerfile():
    assert lint(CONTAINERFILE) == []


def test_the_base_image_is_pinned_by_its_digest():
    images = re.findall(r"^FROM (\S+)(?: AS (\S+))?", CONTAINERFILE.read_text(), re.MULTILINE)
    stages = {stage for _, stage in images}
    (base,) = {image for image, _ in images} - stages
    assert re.search(r"@sha256:[0-9a-f]{64}$", base)


def test_the_image_has_bytecode_of_pythons_own_modules(tmp_path):
    """The command of the Containerfile is run on one module."""
    (command,) = re.findall(r"^RUN (python -m compileall .*)$", CONTAINERFILE.read_text(), re.MULTILINE)
    *words, place = command.split()
    assert place == "/usr/local/lib/python3.15"
    (tmp_path / "json").mkdir()
    (tmp_path / "json/decoder.py").write_text("")
    subprocess.run([sys.executable, *words[1:], tmp_path], check=True, timeout=HANG_S)
    assert [path.suffix for path in (tmp_path / "json/__pycache__").iterdir()] == [".pyc"]


def pins(path: Path) -> dict[str, frozenset[str]]:
    """Return the hashes of each `name==version` in a lock file."""
    blocks = re.findall(r"^(\S+==\S+)((?: \\\n    --hash=\S+)+)", path.read_text(), re.MULTILINE)
    return {name: frozenset(re.findall(r"--hash=(\S+)", hashes)) for name, hashes in blocks}


def test_production_installs_a_subset_of_the_tested_packages():
    """Versions and hashes are those of the lock file for the tests.

    Test tools and the packages of the cluster are not included.
    """
    tested, run = pins(ROOT / "requirements.lock"), pins(DEPLOY / "requirements.lock")
    assert run.items() <= tested.items()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    wanted = {canonicalize_name(Requirement(line).name) for line in project["dependencies"]}
    names = {canonicalize_name(pin.partition("==")[0]) for pin in run}
    assert wanted <= names
    extras = {
        canonicalize_name(Requirement(line).name)
        for lines in project["optional-dependencies"].values()
        for line in lines
    }
    assert not (extras - wanted) & names


@pytest.mark.parametrize("extra", ["browser", "cluster"])
def test_an_extra_installs_tested_packages_beside_those_of_production(extra):
    tested, run, with_extra = (
        pins(path)
        for path in (ROOT / "requirements.lock", DEPLOY / "requirements.lock", DEPLOY / f"{extra}.lock")
    )
    assert run.items() <= with_extra.items() <= tested.items()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    wanted = {canonicalize_name(Requirement(line).name) for line in project["optional-dependencies"][extra]}
    assert wanted <= {canonicalize_name(pin.partition("==")[0]) for pin in with_extra}
