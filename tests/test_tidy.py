"""Rules for the structure of the code that no linter checks. ARROWS is the architecture diagram."""

import ast
import re
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib.metadata import distributions
from pathlib import Path
from typing import NamedTuple

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parent.parent
CANARY = list((ROOT / "canary").rglob("*.py"))
CLUSTER = list((ROOT / "cluster").rglob("*.py"))

# Package -> the packages that it may import. Those in PURE do no input or output. `agent` and `cli` connect
# the others.
ARROWS = {
    "errors": set(),
    "backoff": set(),
    "bounded": set(),
    "lists": set(),
    "memory": set(),
    "supervision": {"backoff", "errors"},
    "open_files": {"errors"},
    "http": {"errors", "open_files", "supervision"},
    "events": set(),
    "functions": set(),
    "recipes": set(),
    "capabilities": {"events"},
    "config": {"errors", "capabilities", "functions"},
    "probe_plan": {"config", "events", "functions"},
    "wire": {"events"},
    "plan": {"capabilities", "config", "events", "functions", "probe_plan", "wire"},
    "extra_budget": {"plan"},
    "usage": {"config", "plan", "probe_plan"},
    "schedule": {"config", "events", "plan"},
    "judge": {"bounded", "config", "events", "functions", "lists", "plan", "probe_plan"},
    "journal": {
        "bounded",
        "supervision",
        "errors",
        "config",
        "events",
        "functions",
        "judge",
        "plan",
        "probe_plan",
        "schedule",
    },
    "drivers": {
        "open_files",
        "lists",
        "recipes",
        "bounded",
        "memory",
        "supervision",
        "backoff",
        "http",
        "errors",
        "capabilities",
        "events",
        "functions",
        "config",
        "wire",
    },
    "testing": {"config"},
    "conformance": {"fleet", "errors", "capabilities", "config", "drivers", "events", "functions", "wire"},
    "fleet": {
        "extra_budget",
        "lists",
        "bounded",
        "memory",
        "supervision",
        "backoff",
        "http",
        "errors",
        "config",
        "events",
        "functions",
        "plan",
        "probe_plan",
        "judge",
        "drivers",
        "wire",
    },
    "outputs": {
        "plan",
        "schedule",
        "bounded",
        "memory",
        "lists",
        "supervision",
        "backoff",
        "http",
        "errors",
        "config",
        "events",
        "functions",
        "probe_plan",
        "journal",
        "judge",
    },
    "agent": {
        "open_files",
        "probe_plan",
        "schedule",
        "memory",
        "supervision",
        "errors",
        "events",
        "plan",
        "judge",
        "journal",
        "drivers",
        "fleet",
        "outputs",
    },
    "rehearsal": {"errors", "http", "events", "config", "plan", "drivers", "journal", "agent"},
    "loading": {"config", "drivers", "outputs"},
    "api": {
        "agent",
        "config",
        "errors",
        "events",
        "http",
        "journal",
        "judge",
        "loading",
        "outputs",
        "plan",
        "probe_plan",
    },
    "cli": {
        "extra_budget",
        "testing",
        "recipes",
        "schedule",
        "memory",
        "lists",
        "loading",
        "api",
        "supervision",
        "http",
        "errors",
        "capabilities",
        "events",
        "functions",
        "config",
        "plan",
        "probe_plan",
        "usage",
        "judge",
        "journal",
        "drivers",
        "conformance",
        "agent",
        "outputs",
        "rehearsal",
    },
    "__main__": {"cli"},
    "__init__": set(),
}
PURE = {
    "extra_budget",
    "bounded",
    "lists",
    "errors",
    "events",
    "functions",
    "probe_plan",
    "usage",
    "capabilities",
    "config",
    "wire",
    "plan",
    "judge",
}

IMPORTS_BY_TEXT = re.compile(
    r"import_module|__import__|resolve_name|find_spec|run_module|sys\.modules|LazyGroup"
)
WORLD = {"asyncio", "logging", "os", "socket", "subprocess", "sys", "threading", "time"}


def part(path: Path) -> str:
    """Return the package of a file in the diagram: its folder, or its own name."""
    return path.relative_to(ROOT / "canary").parts[0].removesuffix(".py")


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield all statements inside a node, at any depth.

    `ast.walk` would also visit the expressions, which are ten times as many.
    """
    for block in ("body", "orelse", "handlers", "finalbody", "cases"):
        for child in getattr(node, block, ()):
            yield child
            yield from statements(child)


def string_constants(module: ast.Module) -> list[str]:
    constants = [node.value for node in ast.walk(module) if isinstance(node, ast.Constant)]
    return [value for value in constants if isinstance(value, str)]


class Outline(NamedTuple):
    imports: list[ast.Import | ast.ImportFrom]
    strings: list[str]
    """Empty unless the file can import a module by its name."""
    functions: list[tuple[int, int]]
    """The first and the last line of each."""
    lacks_docstring: bool
    classes: list[str]
    """The names of those at the top level."""


@cache
def outline(path: Path) -> Outline:
    text = path.read_text(encoding="utf-8")
    module = ast.parse(text)
    nodes = list(statements(module))
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    return Outline(
        [node for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)],
        string_constants(module) if IMPORTS_BY_TEXT.search(text) else [],
        [(node.lineno, node.end_lineno or 0) for node in functions],
        bool(module.body) and not ast.get_docstring(module),
        [node.name for node in module.body if isinstance(node, ast.ClassDef)],
    )


def module_name(path: Path, root: Path) -> str:
    return ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")


@cache
def own_modules(root: Path) -> dict[str, Path]:
    paths = [*(root / "canary").rglob("*.py"), *(root / "cluster").rglob("*.py")]
    return {module_name(path, root): path for path in paths}


@cache
def imports(path: Path, root: Path = ROOT) -> list[str]:
    """Return the modules that a file imports anywhere: also in functions, for type checking, and by a
    string.
    """
    own = own_modules(root)
    names = []
    for node in outline(path).imports:
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
            continue
        for alias in node.names:
            submodule = f"{node.module}.{alias.name}"
            names.append(submodule if submodule in own else node.module or "")
    for text in outline(path).strings:
        # `module`, `module:name` or `module.name`. A text such as "canary" or "canary.sqlite" is no import.
        target = text.partition(":")[0]
        module = target if target in own else target.rpartition(".")[0]
        if module in own and "." in module:
            names.append(module)
    return names


def circle(root: Path) -> list[str]:
    """Return some modules that import each other in a circle, or nothing if there are none."""
    own = own_modules(root)
    graph = {name: (own.keys() & imports(path, root)) - {name} for name, path in own.items()}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return []


def shown(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_a_module_imports_only_the_packages_that_its_own_may_use():
    for path in CANARY:
        names = imports(path)
        inside = {name.split(".")[1] for name in names if name.startswith("canary.")}
        assert inside - {part(path)} <= ARROWS[part(path)], shown(path)
        outside = {name.split(".")[0] for name in names} - {"canary"}
        assert "cluster" not in outside, shown(path)
        if part(path) in PURE:  # msgspec only defines records
            parsers = {"httpx"} if shown(path) == "canary/config/addresses.py" else set()  # for `httpx.URL`
            assert outside - {"msgspec"} - parsers <= sys.stdlib_module_names - WORLD, shown(path)


def test_permitted_imports_have_no_cycle_and_pure_packages_import_only_pure_ones():
    TopologicalSorter(ARROWS).prepare()
    assert all(ARROWS[name] <= PURE for name in PURE)


def test_no_modules_import_each_other_in_a_circle():
    assert circle(ROOT) == []


@pytest.mark.parametrize("package", ["canary", "cluster"])
@pytest.mark.parametrize(
    "source",
    [
        "from PACKAGE.inner.first import name",
        "from PACKAGE.inner import first",
        "def late():\n    import PACKAGE.inner.first",
        "import_module('PACKAGE.inner.first')",
        "__import__('PACKAGE.inner.first')",
        "PATH = 'PACKAGE.inner.first:name'\nresolve_name(PATH)",
    ],
)
def test_a_circle_is_found_in_each_form_of_import(tmp_path, package, source):
    folder = tmp_path / package / "inner"
    folder.mkdir(parents=True)
    (folder / "first.py").write_text(f"import {package}.inner.second")
    (folder / "second.py").write_text(source.replace("PACKAGE", package))
    assert set(circle(tmp_path)) == {f"{package}.inner.first", f"{package}.inner.second"}


def test_the_test_cluster_does_not_import_canary():
    for path in CLUSTER:
        assert not any(name.split(".")[0] == "canary" for name in imports(path)), shown(path)


PUBLIC_OPENTELEMETRY = {
    "opentelemetry.context",
    "opentelemetry.exporter.otlp.proto.common.metrics_encoder",
    "opentelemetry.exporter.otlp.proto.common.trace_encoder",
    "opentelemetry.exporter.otlp.proto.http.trace_exporter",
    "opentelemetry.sdk.metrics",
    "opentelemetry.sdk.metrics.export",
    "opentelemetry.sdk.resources",
    "opentelemetry.sdk.trace",
    "opentelemetry.sdk.trace.export",
    "opentelemetry.sdk.trace.id_generator",
    "opentelemetry.sdk.trace.sampling",
    "opentelemetry.sdk.util.instrumentation",
    "opentelemetry.trace",
    "opentelemetry.trace.propagation.tracecontext",
    "opentelemetry.trace.status",
    "opentelemetry.util.types",
}
"""The modules that OpenTelemetry offers to programs. Read its documentation before you add one."""


def uses_private_opentelemetry(path: Path) -> bool:
    modules = {name for name in imports(path) if name.startswith("opentelemetry")}
    if not modules:
        return False
    names = [
        alias.name
        for node in outline(path).imports
        if isinstance(node, ast.ImportFrom) and node.module in modules
        for alias in node.names
    ]
    builds_spans = "ReadableSpan(" in path.read_text(encoding="utf-8")
    return builds_spans or not modules <= PUBLIC_OPENTELEMETRY or any(name.startswith("_") for name in names)


def test_no_module_uses_private_parts_of_opentelemetry():
    assert [shown(path) for path in CANARY + CLUSTER if uses_private_opentelemetry(path)] == []


@pytest.mark.parametrize(("name", "version"), [("httpx", "1.0.dev3"), ("opentelemetry-sdk", "2.0")])
def test_the_next_major_version_of_a_library_that_canary_extends_is_excluded(name, version):
    lines = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    (requirement,) = (found for found in map(Requirement, lines) if found.name == name)
    assert not requirement.specifier.contains(version, prereleases=True)


def test_a_function_fits_on_a_screen():
    for path in CANARY + CLUSTER:
        for first, last in outline(path).functions:
            assert last - first < 70, f"{shown(path)}:{first}"


def test_a_module_opens_with_its_contract():
    for path in CANARY + CLUSTER:
        assert not outline(path).lacks_docstring, shown(path)


def test_no_module_has_a_meaningless_name():
    banned = {"base", "common", "core", "helpers", "manager", "misc", "service", "util", "utils"}
    assert not banned & {path.stem for path in CANARY + CLUSTER}


def test_no_two_classes_share_a_name():
    files_by_name: dict[str, list[str]] = {}
    for path in CANARY:
        for name in outline(path).classes:
            files_by_name.setdefault(name, []).append(shown(path))
    assert {name: files for name, files in files_by_name.items() if len(files) > 1} == {}


SUITES = {
    "bench": "bench",
    "catalogue": "e2e",
    "quiet": "e2e",
    "busy": "e2e",
    "alone": "servers",
    "kubernetes": "kubernetes",
    "sdk": "sdk",
    "servers": "servers",
}
"""Mark -> the folder of all tests with this mark.

The Makefile runs each of these suites from its folder alone.
"""


def test_the_long_suites_have_their_folders_for_themselves():
    for file in (ROOT / "tests").rglob("test_*.py"):
        folder = file.relative_to(ROOT / "tests").parts[0]
        text = file.read_text()
        marks = set(re.findall(r"pytest\.mark\.(\w+)", text))
        for mark in marks & SUITES.keys():
            assert folder == SUITES[mark], f"{file}: move it to tests/{SUITES[mark]}, or no suite runs it"
        if folder in SUITES.values():
            assert "pytestmark = " in text, f"{file}: `make test` does not run the tests of this folder"


def test_the_declared_dependencies_are_the_imported_ones():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    required = {canonicalize_name(Requirement(line).name) for line in project["dependencies"]}
    optional = project["optional-dependencies"]
    extras = {Requirement(line).name for line in optional["apprise"] + optional["browser"]}
    used = {distribution_of(name) for path in CANARY for name in imports(path)} - {None}
    # `OtlpSession` of earlier versions needs requests. The OTLP messages are imported by their names as text.
    assert used - extras - {"requests"} | {"opentelemetry-proto"} == required


@cache
def distribution_of(module: str) -> str | None:
    """Return the installed package that has a module, or None for the standard library and canary."""
    if module.partition(".")[0] in {"canary", *sys.stdlib_module_names}:
        return None
    parts = module.split(".")
    for size in range(len(parts), 0, -1):
        for file in ("/".join(parts[:size]) + ".py", "/".join(parts[:size]) + "/__init__.py"):
            if file in installed_files():
                return installed_files()[file]
    raise ModuleNotFoundError(module)


@cache
def installed_files() -> dict[str, str]:
    records = {canonicalize_name(one.name): one.read_text("RECORD") or "" for one in distributions()}
    return {line.partition(",")[0]: name for name, text in records.items() for line in text.splitlines()}


def test_no_file_imports_from_a_test_module():
    """What several tests share has a module of its own, so that a test file can change without breaking
    others.
    """
    for path in (ROOT / "tests").rglob("*.py"):
        assert not re.search(r"^ *from tests[\w.]*\.test_\w+ import", path.read_text(), re.MULTILINE), shown(
            path
        )
