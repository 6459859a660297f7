"""The Python names, commands, keys, metrics and attributes of the last release still work."""

from importlib import import_module
from inspect import Parameter
from pathlib import Path

from tests.released.offered import offered, parameters

RELEASED = Path(__file__).with_name("interface.txt").read_text().splitlines()
THINGS = [line for line in RELEASED if line.startswith(("canary.", "cluster."))]
NAMES = sorted({*RELEASED} - {*THINGS})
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


def test_every_released_command_option_key_metric_and_attribute_is_there():
    now = list(offered())
    commands = [set(line.split()) for line in now if line.startswith("$")]
    assert [line for line in NAMES if not line.startswith("$") and line not in now] == []
    for line in NAMES:
        if line.startswith("$"):
            assert any(set(line.split()) <= command for command in commands), line
