"""Keeps a command from writing its result over a file that canary reads.

That is a journal, a configuration, a secret or a certificate.
Files are compared by identity, so links and other spellings of a path count. The configuration and the
journal in their default places are protected from every command, and so is any file that is recognised as one
of them by its content.
"""

import os
import tomllib
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from canary.cli.console import exit_with
from canary.cli.default_files import DEFAULT_CONFIG, DEFAULT_JOURNAL
from canary.config.variables import expand
from canary.loading.encoding import read_text

SIDE_FILES = ("-wal", "-shm", "-journal", ".sent", ".reserve", ".lock")
"""The endings of the files that SQLite and the agent keep beside a journal."""

SQLITE_HEADER = b"SQLite format 3\0"

Files = dict[Path, str]
"""Path -> what the file is, such as `the configuration`."""


def refuse_overwriting(option: str, output: Path, options: Mapping[str, Any]) -> None:
    """Print an error and exit with code 2 if writing `output` would destroy an input.

    `option` is the command-line option that names `output`.
    `options` are all options of the command, by the names of their parameters.
    """
    journals = [*options.get("journals", ()), options.get("journal"), DEFAULT_JOURNAL]
    inputs = _configuration_files(options)
    for journal in filter(None, [*journals, os.environ.get("CANARY_JOURNAL")]):
        inputs |= _journal_files(Path(journal))
    if description := _description_among(output, inputs) or _description_by_content(output):
        exit_with(f"{option} {output} would overwrite {description}; name another file")


def refuse_journal_over_input(journal: Path, options: Mapping[str, Any]) -> None:
    """Exit with 2 and an error if `journal` or a file beside it is an input, or is of another journal."""
    inputs = _configuration_files(options)
    for file in _journal_files(journal):
        if description := _description_among(file, inputs) or _description_as_side_file(
            file, besides=journal
        ):
            exit_with(f"--journal {journal} would overwrite {description}; name another file")


def _description_among(path: Path, files: Files) -> str | None:
    """Return what `path` is if it is one of `files`, else None."""
    if os.path.exists(path) and not os.path.isfile(path):
        return None  # a terminal, a pipe or /dev/null loses nothing
    return next((description for file, description in files.items() if _is_same(path, file)), None)


def _is_same(first: Path, second: Path) -> bool:
    try:
        return first.samefile(second)
    except OSError:  # one of them does not exist yet
        return _real(first) == _real(second)


def _real(path: Path) -> Path:
    return Path(os.path.realpath(path))  # `Path.resolve` raises an error for a loop of links


def _journal_files(journal: Path) -> Files:
    beside = {Path(f"{_real(journal)}{ending}"): f"a part of the journal {journal}" for ending in SIDE_FILES}
    return {journal: f"the journal {journal}"} | beside


def _description_by_content(path: Path) -> str | None:
    if _is_database(path):
        return "a journal or another SQLite database"
    if "shards" in _document(path, tomllib.loads):
        return "a configuration"
    return _description_as_side_file(path)


def _description_as_side_file(path: Path, besides: Path | None = None) -> str | None:
    """Return what `path` is if it belongs to an existing database other than `besides`, else None."""
    real = str(_real(path))
    for ending in SIDE_FILES:
        if not real.endswith(ending):
            continue
        database = Path(real.removesuffix(ending))
        is_own = besides is not None and _is_same(database, besides)
        if _is_database(database) and not is_own:
            return f"a part of the journal {database}"
    return None


def _is_database(path: Path) -> bool:
    if os.path.isfile(path):
        with suppress(OSError), path.open("rb") as file:
            return file.read(len(SQLITE_HEADER)) == SQLITE_HEADER
    return False


def _configuration_files(options: Mapping[str, Any]) -> Files:
    """Return the files that a command with these options may read.

    These are its configurations, the files that they name, its secret and its scenario.
    """
    files: Files = {}
    for name in filter(None, [options.get("config_path"), os.environ.get("CANARY_CONFIG"), DEFAULT_CONFIG]):
        files[Path(name)] = f"the configuration {name}"
        files |= _named_in(Path(name), tomllib.loads)
    for key, what in (("secret_file", "the secret"), ("scenario", "the scenario")):
        if name := options.get(key):
            files[Path(name)] = f"{what} {name}"
    return files


def _named_in(path: Path, parse: Callable[[str], Any]) -> Files:
    """Return the files that the keys `*_file` and `token_command` of a document name.

    Those in its web configuration are included.
    """
    files: Files = {}
    for key, text in _texts(_document(path, parse)):
        names_file = key.endswith("_file") or key == "token_command"
        if not names_file or "\0" in text:
            continue
        with suppress(ValueError):  # a variable that is not set
            file = path.parent / expand(text, os.environ)
            files[file] = f"the file that `{key}` of {path} names"
            if key == "web_config_file" and parse is tomllib.loads:  # a web configuration could name itself
                files |= _named_in(file, _yaml)
    return files


def _texts(value: Any, key: str = "") -> Iterator[tuple[str, str]]:
    """Yield each text in a document, at any depth, after its innermost key."""
    if isinstance(value, str):
        yield key, value
    elif isinstance(value, list):
        for part in value:
            yield from _texts(part, key)
    elif isinstance(value, dict):
        for name, part in value.items():
            yield from _texts(part, str(name))


def _document(path: Path, parse: Callable[[str], Any]) -> Mapping[str, Any]:
    # A pipe is not read, because its content would then be lost to the command. The command reports an
    # invalid file itself.
    with suppress(OSError, ValueError, RecursionError):
        if os.path.isfile(path) and isinstance(document := parse(read_text(path)), dict):
            return document
    return {}


def _yaml(text: str) -> Any:
    import yaml  # here because few configurations need it

    with suppress(yaml.YAMLError):
        return yaml.safe_load(text)
