"""All imports, arguments, commands, keys, metrics and attributes of the released versions still work."""

import sys
import warnings
from dataclasses import replace
from importlib import import_module
from inspect import Parameter
from pathlib import Path

import pytest

from canary._released import names
from canary._released.arguments import accepting
from canary.fleet.schedule import Timetable
from tests.released.offered import offered, parameters

RELEASED = sorted(
    {line for file in Path(__file__).parent.glob("*.txt") for line in file.read_text().splitlines()}
)
THINGS = [line for line in RELEASED if line.startswith(("canary.", "cluster."))]
MODULES = [line for line in RELEASED if line.startswith("module ")]
NAMES = sorted({*RELEASED} - {*THINGS, *MODULES})
STARRED = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def found(path: str) -> object:
    """Return the module, class, function, method or constant of this path, as a program would import it."""
    parts = path.split(".")
    for size in range(len(parts) - 1, 0, -1):
        try:
            thing = import_module(".".join(parts[:size]))
        except ModuleNotFoundError:
            continue
        for place, name in enumerate(parts[size:], size):
            if name in getattr(thing, "__annotations__", {}) and not hasattr(thing, name):
                assert place == len(parts) - 1
                return None  # a field without a default
            thing = getattr(thing, name)
        return thing
    raise ModuleNotFoundError(path)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_every_released_name_is_there_and_takes_the_same_arguments():
    broken = []
    for line in THINGS:
        path, *arguments = line.split()
        try:
            now = parameters(found(path))
        except (AttributeError, ModuleNotFoundError) as error:
            broken.append(f"{path}: {error}")
            continue
        takes_any = any(one.kind is Parameter.VAR_KEYWORD for one in now.values())
        broken += [f"{path}: no argument {name}" for name in arguments if name not in now and not takes_any]
        broken += [
            f"{path}: new argument {name} has no default"
            for name, one in now.items()
            if name not in arguments and one.default is Parameter.empty and one.kind not in STARRED
        ]
    assert not broken


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_every_released_module_can_be_imported():
    assert MODULES
    for line in MODULES:
        import_module(line.removeprefix("module "))


def test_every_released_command_option_key_metric_and_attribute_is_there():
    now = list(offered())
    commands = [set(line.split()) for line in now if line.startswith("$")]
    assert [line for line in NAMES if not line.startswith("$") and line not in now] == []
    for line in NAMES:
        if line.startswith("$"):
            assert any(set(line.split()) <= command for command in commands), line


def test_an_old_path_warns_and_names_the_new_one():
    sys.modules.pop("canary.sight", None)
    with pytest.warns(DeprecationWarning, match=r"canary\.sight is now canary\.judge\.own_health\.blind"):
        import_module("canary.sight")
    with pytest.warns(DeprecationWarning, match=r"words\.KINDS is now canary\.events\.KIND_TEXTS"):
        assert import_module("canary.outputs.words").KINDS


def test_a_name_that_never_existed_raises_attribute_error():
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for module in ("canary.outputs.words", "canary.ledger"):
            with pytest.raises(AttributeError, match="has no attribute 'nothing'"):
                import_module(module).nothing  # noqa: B018


def test_every_moved_module_is_gone_from_its_old_path_and_exists_at_its_new_one():
    for old, places in names.MODULES.items():
        assert not Path(old.replace(".", "/") + ".py").exists()
        assert all(import_module(place) for place in places)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_every_old_name_leads_to_its_object():
    for old, new in names.NAMES.items():
        assert found(old) is found(new), old


def test_an_old_argument_is_renamed_or_ignored():
    timetable = Timetable("e", 0.0, 0.0, 6.0, ("c",), probes=3)
    with pytest.warns(DeprecationWarning, match=r"Timetable\.probes"):
        assert (timetable.speedup, timetable.probes) == (3, 3)
    assert replace(timetable, probes=2).due_at(1) == 3.0

    def connect(self, url, token="", *, timeout_s=1.0):
        return url, token, timeout_s

    old = accepting({"retries": 2, "**limits": None}, connect)
    assert old(None, "url", 5, "token") == ("url", "token", 1.0)
    assert old(None, "url", retries=5, max_queue=16, timeout_s=2.0) == ("url", "", 2.0)
