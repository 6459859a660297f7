"""Keeps the old names of classes, functions, constants, methods, fields and arguments working.

RENAMED is the whole list. To rename something public, add a row. `cluster/__init__.py` installs the finder that applies the rows
of a module when the module is imported.

A subclass may override a method or a class attribute under either name, and `super()` finds it under either name. So a `Build`
that was written for an older version behaves as it did.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial, update_wrapper
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any
from warnings import warn

RENAMED: dict[str, dict[str, str]] = {
    "cluster.builds": {
        "Node": "NodeActions",
        "Withholds": "WithholdingBuild",
        "Build.admit": "before_call",
        "Build.answer": "after_call",
        "Build.hand": "send",
        "Build.paths": "path_prefix",
        "Build.replays": "is_replayed",
        "Build.shows": "is_readable",
        "Build.takes": "argument_name",
        "NodeActions.append(identity)": "message_id",
    },
    "cluster.children": {
        "Child": "ChildProcess",
        "identity": "process_identity",
        "ChildProcess.terminate(patience_s)": "timeout_s",
        "ChildProcess.end": "terminate",
        "ChildProcess.send": "send_signal",
    },
    "cluster.commands": {
        "Commands": "RequestHandler",
        "Mistake": "InvalidRequest",
        "Roll": "RunningDeploy",
        "RequestHandler.__init__(asked_to_stop)": "stop_requested",
        "RequestHandler.asked_to_stop": "stop_requested",
        "RunningDeploy.__init__(goes_back)": "is_rolling_back",
        "RunningDeploy.goes_back": "is_rolling_back",
    },
    "cluster.control": {"ask": "send_request"},
    "cluster.deploy": {
        "Answer": "GateResult",
        "GateResult.__init__(said)": "last_line",
        "GateResult.said": "last_line",
        "roll(only_others)": "skip_current",
    },
    "cluster.faults": {
        "Cut": "CutLink",
        "Faults": "ActiveFaults",
        "Kill": "KillNode",
        "Leader": "KillLeader",
        "NoSuchFault": "InvalidFault",
        "Pause": "PauseNode",
        "Quorum": "KillMajority",
        "Slow": "SlowNode",
        "Stall": "StallLink",
        "fault_on": "make_fault",
        "ActiveFaults.on": "find",
        "ActiveFaults.refuse_second": "check_not_broken",
        "Fault.hits": "affected",
        "StoreFault.hit": "affected_servers",
    },
    "cluster.gate": {
        "Command": "GateCommand",
        "END_WITHIN_S": "TERMINATE_TIMEOUT_S",
        "GateCommand.ask": "run",
    },
    "cluster.hub": {
        "Hand": "SendFrame",
        "Live": "LiveEvent",
        "Hub.__init__(hand)": "send",
        "Socket.offer": "enqueue",
        "Socket.offer_later": "enqueue_later",
    },
    "cluster.node": {
        "State": "NodeState",
        "unanswered": "store_errors_as_408",
        "Node.append(identity)": "message_id",
        "Node.change": "store_change",
        "Node.note": "log_socket",
        "Node.remember": "upsert_user",
        "Node.replays": "is_replayed",
        "Node.shows": "is_readable",
        "Node.stamp": "timestamps",
    },
    "cluster.otlp": {"OtlpSpans.carry": "propagation_headers"},
    "cluster.process": {"HalfOpen": "NoPongProtocol", "Server": "NodeServer"},
    "cluster.protocol": {"OPEN_TYPES": "PUBLIC_TYPES", "QUIET_TYPES": "SYNTHETIC_TYPES"},
    "cluster.rest": {"Door": "RouteBuilder", "Served": "EndpointSpec"},
    "cluster.spans": {
        "Silent": "NoSpans",
        "NoSpans.carry": "propagation_headers",
        "Spans.carry": "propagation_headers",
    },
    "cluster.stack": {
        "RunningNode": "NodeProcess",
        "accepts": "accepts_connections",
        "allow_open_files": "raise_open_files_limit",
        "NodeProcess.__init__(is_wanted)": "should_run",
        "NodeProcess.is_wanted": "should_run",
        "Region.__init__(deployed)": "deploy_history",
        "Region.deployed": "deploy_history",
        "Stack.deaths": "unexpected_exits",
    },
    "cluster.state": {"StateDirectory.record": "record_processes"},
    "cluster.store": {
        "Duplicate": "DuplicateEvent",
        "Store.append(identity)": "message_id",
        "Store.request(question)": "request",
        "Store.ask": "request",
        "Store.on_question": "serve_requests",
    },
    "cluster.version2": {"SENT": "REQUEST_FIELDS", "SHOWN": "RESPONSE_FIELDS"},
    "cluster.view": {"Channel.__init__(log)": "events", "Channel.log": "events"},
    "cluster.wan": {"Wan.link(here)": "client_region", "Wan.link(there)": "node_region"},
}
"""Module -> old name -> new name.

An old name is `NAME` in the module, `CLASS.NAME` in a class, or `FUNCTION(NAME)` for an argument; classes and functions have their
present names there. The row of an argument stands before the row that renames its method.
"""


def install() -> None:
    """Apply the rows of RENAMED to each module that is imported from now on."""
    sys.meta_path.insert(0, _Finder())


class _Finder(MetaPathFinder):
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if name in RENAMED else None
        if spec is not None and spec.origin is not None:
            spec.loader = _Loader(name, spec.origin)
        return spec


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for old, new in RENAMED[self.name].items():
            # `Class.method(argument)`; the class and the argument are optional.
            path, _, argument = old.removesuffix(")").partition("(")
            class_name, _, name = path.rpartition(".")
            owner = getattr(module, class_name) if class_name else module
            if argument:
                setattr(owner, name, _with_old_argument(getattr(owner, name), argument, new))
            elif isinstance(owner, type):
                _add_old_member(owner, name, new)
        vars(module)["__getattr__"] = partial(_old_global, module)


def _old_global(module: ModuleType, name: str) -> Any:
    new = RENAMED[module.__name__].get(name)
    if new is None:
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
    warn(f"{module.__name__}.{name} is now {module.__name__}.{new}", DeprecationWarning, stacklevel=2)
    return getattr(module, new)


def _with_old_argument(function: Callable[..., Any], old: str, new: str) -> Callable[..., Any]:
    def call(*arguments: Any, **named: Any) -> Any:
        if old in named:
            warn(f"argument {old} of {function.__qualname__} is now {new}", DeprecationWarning, stacklevel=2)
            named[new] = named.pop(old)
        return function(*arguments, **named)

    update_wrapper(call, function)
    # `inspect.signature` would follow this attribute, and report that `old` is not accepted.
    del vars(call)["__wrapped__"]
    return call


def _add_old_member(base: type, old: str, new: str) -> None:
    """Make the member `new` of a class available as `old` too, also in subclasses that are defined later."""
    if not hasattr(base, new):  # an attribute that only instances have
        setattr(base, old, property(lambda self: getattr(self, new), lambda self, to: setattr(self, new, to)))
        return
    # Each renamed member adds a hook that calls the one before it.
    earlier_hook = vars(base).get("__init_subclass__")

    def on_subclass(subclass: type, /, **options: Any) -> None:
        if earlier_hook is not None:
            earlier_hook.__func__(subclass, **options)
        else:
            super(base, subclass).__init_subclass__(**options)  # type: ignore[arg-type]  # `base` is no literal class
        _set_both_names(subclass, old, new)

    setattr(base, "__init_subclass__", classmethod(on_subclass))  # noqa: B010 - mypy forbids assigning a method
    _set_both_names(base, old, new)


def _set_both_names(cls: type, old: str, new: str) -> None:
    """Give a class and its subclasses the nearest definition of a member under its old and its new name."""
    nearest: Mapping[str, Any] = next(vars(base) for base in cls.__mro__ if {old, new} & vars(base).keys())
    if not {old, new} <= nearest.keys():
        member = nearest[new] if new in nearest else nearest[old]
        setattr(cls, old, member)
        setattr(cls, new, member)
    subclass: type
    for subclass in cls.__subclasses__():
        _set_both_names(subclass, old, new)
