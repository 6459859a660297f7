"""`canary maintenance`: starts, ends and lists maintenance windows in the journal of an agent."""

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import click
import msgspec
from msgspec.structs import replace

from canary.cli.console import exit_on_error, exit_with, print_json, say
from canary.events import MaintenanceChanged, MaintenanceWindow
from canary.journal import Follower, JournalDamaged, JournalUnwritable, follow
from canary.journal.database import remedy_for
from canary.journal.maintenance import (
    DURATION_MAX_S,
    SHARING,
    STORED,
    SharedWindow,
    in_effect,
    known_shards,
    read_windows,
    store_window,
)
from canary.outputs.text import moment_text, one_line, shards_text, window_text

CONFIRMED_WITHIN_S = 5.0
"""How long to wait for the agent, which looks for new maintenance every two seconds."""

SHARED_WITHIN_S = 15.0
"""How long to wait for the peers. They ask the agent every five seconds, and it asks them as often."""


def start(
    duration_s: float, shards: tuple[str, ...], why: str, begin_wall: float | None, journal: Path
) -> None:
    """Run `canary maintenance start`. The arguments are its options."""
    now = time.time()
    reason = one_line(why)
    if not 0 < duration_s <= DURATION_MAX_S:
        raise click.BadParameter("it must be more than 0 and at most 7d", param_hint="DURATION")
    if not reason:
        raise click.BadParameter("it is empty", param_hint="--why")
    if begin_wall is not None and begin_wall < now:
        raise click.BadParameter(f"{moment_text(begin_wall)} is in the past", param_hint="--at")
    with open_for_writing(journal) as follower:
        _check_shards(follower, journal, shards)
        begin = now if begin_wall is None else begin_wall
        name = _new_id(begin, follower.notes(STORED, MaintenanceWindow))
        window = MaintenanceWindow(name, begin, begin + duration_s, tuple(dict.fromkeys(shards)), reason)
        position = follower.newest_transition()
        store_window(follower, window, now)
        is_seen = begin_wall is not None or _is_confirmed(follower, name, position)
        if is_seen:
            _wait_for_peers(follower, [window])
    click.echo(window_text(window, begin_wall is None))
    if not is_seen:
        say(
            f"canary: no running agent has confirmed this within {CONFIRMED_WITHIN_S:.0f} s; "
            f"it applies as soon as `canary run` uses the journal {journal}"
        )


def end(ids: tuple[str, ...], journal: Path) -> None:
    """End the maintenance windows `ids` early, or all that are in effect if `ids` is empty."""
    now = time.time()
    with open_for_writing(journal) as follower:
        windows = {window.id: window for window in read_windows(follower, now)}
        for name in ids:
            if name not in windows:
                known = ", ".join(windows) or "nothing"
                exit_with(f"{journal}: there is no maintenance {name}; in effect or planned: {known}")
        chosen = dict.fromkeys(ids or in_effect(windows.values(), now))
        ended = [replace(windows[name], end_wall=now) for name in chosen]
        for window in ended:
            store_window(follower, window, now)
        _wait_for_peers(follower, ended)
    for window in ended:
        what = "Ended" if window.begin_wall <= now else "Cancelled"
        click.echo(f"{what}: {shards_text(window)}, {one_line(window.why)} [{window.id}]")
    if not ended:
        click.echo("No maintenance is in effect.")


def _wait_for_peers(follower: Follower, windows: list[MaintenanceWindow]) -> None:
    """Return when the peers that answer have these windows, so that the agent may be stopped.

    Report the other peers.
    """
    began_at = time.monotonic()
    while (sharing := follower.notes(SHARING, tuple[SharedWindow, ...]).get("")) is not None:
        waited_s = time.monotonic() - began_at
        shared = [one for one in sharing if one.window in windows]
        if len(shared) < len(windows):
            if waited_s > CONFIRMED_WITHIN_S:
                say(
                    "canary: no running agent has passed this on to its peers; "
                    "type the command on an agent that runs"
                )
                return
        elif waited_s > SHARED_WITHIN_S or not any(one.is_spreading for one in shared):
            if lacking := sorted({name for one in shared for name in one.lacking}):
                say(f"canary: these agents have not taken this over yet: {'; '.join(lacking)}")
            return
        time.sleep(0.1)


def list_(journal: Path, as_json: bool) -> None:
    """Print the maintenance that is in effect or planned."""
    now = time.time()
    with open_for_writing(journal) as follower:
        windows = read_windows(follower, now)
    current = in_effect(windows, now)
    if as_json:
        print_json([msgspec.to_builtins(window) | {"in_effect": window.id in current} for window in windows])
        return
    for window in windows:
        origin = f", started on the agent in {window.peer}" if window.peer else ""
        click.echo(window_text(window, window.id in current) + origin)
    if not windows:
        click.echo("No maintenance is in effect or planned.")


@contextmanager
def open_for_writing(journal: Path) -> Iterator[Follower]:
    """Open the journal of an agent. If it cannot be opened or written, exit with an error."""
    with exit_on_error(), follow(journal) as follower:
        try:
            yield follower
        except JournalUnwritable as error:
            if isinstance(error, JournalDamaged):  # its text has the remedy
                raise
            exit_with(f"cannot write the journal {journal}: {error}; {remedy_for(error)}")


def _check_shards(follower: Follower, journal: Path, shards: Iterable[str]) -> None:
    known = known_shards(follower)
    if not known:
        exit_with(f"{journal}: this journal does not list its shards yet; start `canary run` with it first")
    for shard in shards:
        if shard not in known:
            exit_with(f"{journal}: there is no shard `{shard}`; there are: {', '.join(known)}")


def _new_id(begin_wall: float, known: Iterable[str]) -> str:
    """Return an id for maintenance that begins at `begin_wall`.

    It is `20261224T020000Z`, or `20261224T020000Z-2` if that is `known`.
    """
    first = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(begin_wall))
    names = (first if number == 1 else f"{first}-{number}" for number in count(1))
    return next(name for name in names if name not in known)


def _is_confirmed(follower: Follower, name: str, position: int) -> bool:
    """Return whether the agent reports within 5 s that it has begun the maintenance `name`.

    Only journal rows after `position` count.
    """
    give_up_at = time.monotonic() + CONFIRMED_WITHIN_S
    while time.monotonic() < give_up_at:
        rows = follower.transitions_after(position, 1000, [MaintenanceChanged])
        if any(isinstance(row.event, MaintenanceChanged) and row.event.window.id == name for row in rows):
            return True
        time.sleep(0.1)
    return False
