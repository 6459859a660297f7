"""An import hook that applies the tables of `names.py`. Each use of an old path or name causes a DeprecationWarning."""

import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import TYPE_CHECKING, Any
from warnings import warn

from canary._released.names import ARGUMENTS, MEMBERS, MODULES, NAMES

if TYPE_CHECKING:
    from importlib.abc import Loader, MetaPathFinder
else:
    # Importing importlib.abc takes as long as importing click, and every command would wait for it.
    Loader = MetaPathFinder = object

_CHANGED_MODULES = {old.rpartition(".")[0] for old in NAMES} | MEMBERS.keys() | ARGUMENTS.keys()


def install() -> None:
    """Apply the tables to each module that is imported from now on. `canary/__init__.py` calls this once."""
    sys.meta_path.insert(0, _Finder())


class _Finder(MetaPathFinder):
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name in MODULES:
            is_package = any(other.startswith(f"{name}.") for other in MODULES)
            return ModuleSpec(name, _MovedModuleLoader(), is_package=is_package)
        if name not in _CHANGED_MODULES:
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and spec.loader is not None:
            spec.loader = _ChangedModuleLoader(spec.loader)
        return spec


class _MovedModuleLoader(Loader):
    """Makes a module at an old path, which finds each name at its new place."""

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return None  # the import system creates an ordinary module

    def exec_module(self, module: ModuleType) -> None:
        places = MODULES[module.__name__]
        _warn_moved(module.__name__, " and ".join(places))
        module.__doc__ = f"Moved to {' and '.join(places)}."
        vars(module)["__getattr__"] = _name_lookup(module.__name__, places)


class _ChangedModuleLoader(Loader):
    """Loads a module as usual, and then adds its old names, members and arguments."""

    def __init__(self, loader: Loader) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)  # get_source, is_package and others that tools ask for

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        return self._loader.create_module(spec)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        vars(module)["__getattr__"] = _name_lookup(module.__name__, ())
        for member, stand_in in MEMBERS.get(module.__name__, {}).items():
            class_name, name = member.split(".")
            owner = getattr(module, class_name)
            is_retired = "." in stand_in
            setattr(owner, name, _RetiredMember(member, stand_in) if is_retired else vars(owner)[stand_in])
        for method, old_arguments in ARGUMENTS.get(module.__name__, {}).items():
            # Not at the top, because it imports `inspect`, for which every command would wait.
            from canary._released.arguments import accepting

            class_name, _, name = method.rpartition(".")
            owner = getattr(module, class_name) if class_name else module
            setattr(owner, name, accepting(old_arguments, getattr(owner, name)))


class _RetiredMember:
    """A descriptor that imports the stand-in of a method or property when it is used, and then behaves like it."""

    def __init__(self, member: str, stand_in: str) -> None:
        self._member = member
        self._stand_in = stand_in

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is not None:  # pydoc and `isinstance` read the members of a class without using them
            warn(f"{self._member} is deprecated", DeprecationWarning, stacklevel=2)
        return _load(self._stand_in).__get__(instance, owner)


def _name_lookup(module: str, places: Sequence[str]) -> Callable[[str], Any]:
    """Return the `__getattr__` of a module. It searches NAMES first, and then the modules `places`."""

    def look_up(name: str) -> Any:
        old_path = f"{module}.{name}"
        if old_path in NAMES:
            _warn_moved(old_path, NAMES[old_path])
            return _load(NAMES[old_path])
        if not name.startswith("_"):
            for place in map(import_module, places):
                if hasattr(place, name):
                    return getattr(place, name)
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return look_up


def _load(path: str) -> Any:
    module, _, name = path.rpartition(".")
    return getattr(import_module(module), name)


def _warn_moved(old: str, new: str) -> None:
    if new.startswith("canary._released."):  # no place that a program should use
        warn(f"{old} is deprecated", DeprecationWarning, stacklevel=3)
    else:
        warn(f"{old} is now {new}", DeprecationWarning, stacklevel=3)
