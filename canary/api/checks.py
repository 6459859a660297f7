"""The spot check as one call, for programs."""

import logging
import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import trio

from canary.api.spot_check import SpotCheck, beats_for, plan_check, require_new
from canary.config import Config
from canary.errors import UserError, innermost_errors
from canary.events import Event
from canary.judge.spotcheck.latency import LatencyLimit
from canary.loading.config_file import load_config
from canary.outputs.console.summary import Summary


def check(
    config: Config | str | os.PathLike[str] = "regions.toml",
    *,
    regions: Sequence[str] = (),
    shards: Sequence[str] = (),
    heartbeats: int | None = None,
    max_p50_s: float | None = None,
    max_p95_s: float | None = None,
    max_p99_s: float | None = None,
    journal: str | os.PathLike[str] | None = None,
    only: Sequence[str] = (),
) -> Summary:
    """Send a few heartbeats on every route, probe the configured functions, and return the result.

    A chat that fails is a result and raises nothing. The call takes some seconds and works in any thread.
    Under trio use `check_async`; under asyncio use `await asyncio.to_thread(check)`. It exports no traces.
    Warnings go to the logger `canary`.

    Args:
        config: the path of a configuration file, or the result of `canary.config.parse`.
        regions: the regions from which to check; empty means all.
        shards: the shards to check; empty means all.
        heartbeats: how many each sender sends. Default: 2, or as many as the latency limits need.
        max_p50_s: the highest median latency to accept on each shard, in seconds. Above it, the health is
            `SLOW`.
        max_p95_s: the same for 95 % of the deliveries.
        max_p99_s: the same for 99 %.
        journal: a new file in which to keep the results, for `canary trace --journal`.
        only: the functions to probe; empty means all that the shards list, and `["text"]` none.

    Raises:
        UserError: if the configuration is wrong, the chat rejects the credentials, forbids the reads or has
            switched off a function, or `journal` exists.
        ValueError: if `heartbeats` or a limit is not above zero.
    """
    return trio.run(
        partial(
            check_async,
            config,
            regions=regions,
            shards=shards,
            heartbeats=heartbeats,
            max_p50_s=max_p50_s,
            max_p95_s=max_p95_s,
            max_p99_s=max_p99_s,
            journal=journal,
            only=only,
        )
    )


async def check_async(
    config: Config | str | os.PathLike[str] = "regions.toml",
    *,
    regions: Sequence[str] = (),
    shards: Sequence[str] = (),
    heartbeats: int | None = None,
    max_p50_s: float | None = None,
    max_p95_s: float | None = None,
    max_p99_s: float | None = None,
    journal: str | os.PathLike[str] | None = None,
    only: Sequence[str] = (),
) -> Summary:
    """Do the same as `check`, in a running trio loop. Cancelling the call closes all sessions."""
    given = {50: max_p50_s, 95: max_p95_s, 99: max_p99_s}
    limits = [
        LatencyLimit(percentile, limit_s) for percentile, limit_s in given.items() if limit_s is not None
    ]
    if (heartbeats is not None and heartbeats < 1) or not all(limit.limit_s > 0 for limit in limits):
        raise ValueError("heartbeats and latency limits must be above zero")
    path = None if journal is None else require_new(Path(journal), "check")
    loaded = config if isinstance(config, Config) else load_config(os.fspath(config))
    plan = plan_check(loaded, _names(regions), _names(shards), _names(only))
    spot = SpotCheck(plan, "canary check", heartbeats or beats_for(plan, limits), limits)
    events: list[Event] = []
    try:
        troubles = await spot.send(events, path, logging.getLogger("canary").warning)
    except ExceptionGroup as group:
        errors = innermost_errors(group)
        if all(isinstance(error, UserError) for error in errors):
            raise errors[0] from None  # several canaries raise the same one
        raise
    return spot.summary(events, troubles, path)


def _names(names: Sequence[str]) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(names)
