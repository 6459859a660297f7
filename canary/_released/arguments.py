"""Makes a method accept and ignore arguments that it had in a released version."""

from collections.abc import Callable, Mapping
from functools import wraps
from inspect import Parameter, Signature, signature
from typing import Any


def ignoring(positions: Mapping[str, int | None], method: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method that calls `method` without the arguments in `positions`, a row of `names.ARGUMENTS`."""
    present = signature(method)
    ignores_unknown = any(name.startswith("**") for name in positions)
    ignored_positions = set(positions.values())

    def is_passed_on(keyword: str) -> bool:
        if ignores_unknown:
            return keyword in present.parameters
        return keyword not in positions

    @wraps(method)
    def call(*arguments: Any, **named: Any) -> Any:
        kept = [value for position, value in enumerate(arguments) if position not in ignored_positions]
        kept_named = {keyword: value for keyword, value in named.items() if is_passed_on(keyword)}
        return method(*kept, **kept_named)

    vars(call)["__signature__"] = _extended(present, positions)
    return call


def _extended(present: Signature, ignored: Mapping[str, object]) -> Signature:
    parameters = list(present.parameters.values())
    for name in ignored:
        if name.startswith("**"):
            parameters.append(Parameter(name.removeprefix("**"), Parameter.VAR_KEYWORD))
        else:
            parameters.append(Parameter(name, Parameter.KEYWORD_ONLY, default=None))
    return present.replace(parameters=parameters)
