"""Makes a method accept the arguments that it had in a released version."""

from collections.abc import Callable, Mapping
from functools import wraps
from inspect import Parameter, Signature, signature
from typing import Any


def accepting(
    old_arguments: Mapping[str, int | str | None], method: Callable[..., Any]
) -> Callable[..., Any]:
    """Return a method that renames or drops `old_arguments`, a row of `names.ARGUMENTS`, and then calls `method`."""
    present = signature(method)
    ignores_unknown = any(name.startswith("**") for name in old_arguments)
    ignored_positions = {position for position in old_arguments.values() if isinstance(position, int)}

    @wraps(method)
    def call(*arguments: Any, **named: Any) -> Any:
        kept = [value for position, value in enumerate(arguments) if position not in ignored_positions]
        for old_name in named.keys() & old_arguments.keys():
            value = named.pop(old_name)
            new_name = old_arguments[old_name]
            if isinstance(new_name, str):
                named[new_name] = value
        if ignores_unknown:
            named = {name: value for name, value in named.items() if name in present.parameters}
        return method(*kept, **named)

    vars(call)["__signature__"] = _extended(present, old_arguments)
    return call


def _extended(present: Signature, old_arguments: Mapping[str, object]) -> Signature:
    parameters = list(present.parameters.values())
    for name, new_name in old_arguments.items():
        renamed = present.parameters.get(str(new_name))
        if name.startswith("**"):
            parameters.append(Parameter(name.removeprefix("**"), Parameter.VAR_KEYWORD))
        elif renamed and renamed.default is Parameter.empty:  # a signature cannot require one of two names
            parameters[parameters.index(renamed)] = renamed.replace(name=name)
        else:
            parameters.append(Parameter(name, Parameter.KEYWORD_ONLY, default=None))
    return present.replace(parameters=parameters)
