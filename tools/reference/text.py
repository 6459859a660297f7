"""Turns texts and docstrings of the code into Markdown."""

import ast
import inspect
import re
from functools import cache
from pathlib import Path
from types import ModuleType

ROOT = Path(__file__).parents[2]
MADE = "Made by `make reference`"

Row = tuple[str, ...]


def table(heads: Row, rows: list[Row]) -> str:
    lines = [heads, ("---",) * len(heads), *rows]
    return "\n".join(f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in line)} |" for line in lines)


def one_line(text: str) -> str:
    return " ".join(text.split())


def prose(text: str) -> str:
    """Escape a text from the code for Markdown. Parts in backticks stay as they are."""
    parts = re.split(r"(`[^`]*`)", text)
    return "".join(part if part.startswith("`") else re.sub(r"([<>*_\[\]])", r"\\\1", part) for part in parts)


@cache
def docstrings(module: ModuleType) -> dict[str, dict[str, str]]:
    """Return the docstrings of a module's classes.

    They are {class: {field: docstring below the field, "": the class's own}}.
    """
    found: dict[str, dict[str, str]] = {}
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.ClassDef):
            words = found[node.name] = {"": ast.get_docstring(node) or ""}
            for item, below in zip(node.body, node.body[1:], strict=False):
                if isinstance(below, ast.Expr) and isinstance(below.value, ast.Constant):
                    words[_assigned(item)] = one_line(str(below.value.value))
    return found


def _assigned(node: ast.stmt) -> str:
    targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
    return targets[0].id if isinstance(targets[0], ast.Name) else ""
