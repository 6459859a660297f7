"""The directory in which `canary rehearse` keeps its journal and logs."""

import fcntl
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from canary.cli.console import exit_with

REHEARSALS = Path(".rehearsals")


@contextmanager
def work_directory(keep: Path | None, name: str) -> Iterator[Path]:
    """Create the directory `keep`, or else .rehearsals/NAME without the files of the previous rehearsal.

    Raises click.BadParameter if `keep` exists already. Prints an error and exits if the directory cannot be
    created, or if another rehearsal is within this block for the same one.
    """
    if keep is not None and keep.exists():
        raise click.BadParameter(f"{keep} exists already; give a new directory", param_hint="--keep")
    work = keep or REHEARSALS / name
    with ExitStack() as stack:
        try:
            if keep is None:
                REHEARSALS.mkdir(exist_ok=True)
                lock = stack.enter_context((REHEARSALS / f"{name}.lock").open("w"))
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if work.exists():
                    shutil.rmtree(work)
            work.mkdir(parents=True)
        except BlockingIOError:
            exit_with(f"another rehearsal is using {work}; wait for it, or name a new directory with --keep")
        except OSError as error:
            remedy = "name a directory that can be written with --keep"
            exit_with(f"cannot create {work}: {error.strerror}; {remedy}")
        yield work
