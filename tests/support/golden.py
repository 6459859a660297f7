"""Compares whole texts with the copies in tests/golden/, so that no test has to quote a phrase.

    assert_golden("briefings", "one build loses messages", text)

compares `text` with the section `=== one build loses messages ===` of tests/golden/briefings.txt.
After a change of wording, run `make golden` and review the diff. It sets CANARY_RENEW_GOLDEN=1, with which
each call stores its text.

A text must be the same in each run: replace ports, paths and times of day first.
"""

import difflib
import fcntl
import os
import re
from pathlib import Path

FOLDER = Path(__file__).parents[1] / "golden"
RENEW_VARIABLE = "CANARY_RENEW_GOLDEN"
HEADING = re.compile(r"^=== (.+) ===\n", re.MULTILINE)


def assert_golden(file: str, section: str, text: str, *, folder: Path = FOLDER) -> None:
    """Fail unless `text` equals a section of `folder`/`file`.txt.

    Line ends at the end of the text are ignored.
    """
    __tracebackhide__ = True
    path = folder / f"{file}.txt"
    text = text.rstrip("\n")
    if not HEADING.fullmatch(_heading(section)) or HEADING.search(text + "\n"):
        raise ValueError(f"{section!r}: a name must be one line, and a text may have no line like a heading")
    if os.environ.get(RENEW_VARIABLE) == "1":
        _store(path, section, text)
        return

    sections = _sections(path.read_bytes()) if path.exists() else {}
    if section not in sections:
        raise AssertionError(f"{path} has no section {section!r}; run `make golden` to store:\n{text}")
    if sections[section] != text:
        stored_lines = sections[section].split("\n")
        diff = difflib.unified_diff(stored_lines, text.split("\n"), "stored", "now", lineterm="")
        problem = f"{path}: {section!r} differs; if that is intended, run `make golden`"
        raise AssertionError("\n".join([problem, *diff]))


def _heading(section: str) -> str:
    return f"=== {section} ===\n"


def _sections(content: bytes) -> dict[str, str]:
    _, *pieces = HEADING.split(content.decode())
    names, texts = pieces[::2], pieces[1::2]
    return {name: text.rstrip("\n") for name, text in zip(names, texts, strict=True)}


def _store(path: Path, section: str, text: str) -> None:
    """Replace or add a section.

    The workers share the file: it is locked, and sorted so that their order does not matter.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        sections = _sections(file.read())
        sections[section] = text
        blocks = [f"{_heading(name)}{sections[name]}\n" for name in sorted(sections)]
        file.truncate(0)
        file.write("\n".join(blocks).encode())
