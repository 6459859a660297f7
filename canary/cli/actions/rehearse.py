"""`canary rehearse`: replays an incident on a local cluster and scores how the monitor reported it."""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NoReturn

import click

from canary.agent import View, wall_offset_s
from canary.cli.catalogue import play_all, print_catalogue_score, print_faults, print_result
from canary.cli.console import (
    exit_on_error,
    exit_with,
    format_json,
    output_console,
    run_main,
    say,
)
from canary.cli.inputs import refuse_overwriting
from canary.cli.options import SHIPPED_FILES
from canary.cli.result_files import write_report
from canary.cli.scenarios import CATALOGUE, SCENARIOS, known_scenarios
from canary.cli.score_text import score_lines
from canary.cli.signals import run_until_signal
from canary.cli.timeline import StepDisplay
from canary.cli.work_directory import work_directory
from canary.config import Config
from canary.judge.spotcheck import Health
from canary.loading.config_file import load_config
from canary.loading.encoding import read_text
from canary.outputs.console.background import background_output
from canary.outputs.console.terminal import WrappedText
from canary.outputs.log.lines import run_lines
from canary.plan import Plan
from canary.rehearsal.agents import journal_of
from canary.rehearsal.catalogue import Catalogue, parse_catalogue
from canary.rehearsal.confusion import CatalogueScore
from canary.rehearsal.play import Rehearsal, rehearse
from canary.rehearsal.scenario import LINK_FAULTS, parse_scenario
from canary.rehearsal.score import RegionScore, Score


def rehearse_command(
    scenario: str | None,
    whole: bool,
    only: tuple[str, ...],
    listed: bool,
    repeat: int,
    score_path: Path | None,
    pace: float,
    seed: int,
    net: int | None,
    keep: Path | None,
    otlp: str | None,
    config_path: str,
    listen: str = "",
    agents: str = "one",
    verbose: bool = False,
    balancer: str | None = None,
) -> None:
    """Run `canary rehearse`. `whole` is `--all`, `listed` is `--list`, and `score_path` is `--json`."""
    if listed:
        print_faults(load_catalogue(only))
        sys.exit(0)
    events_path = _cleared_events_path(score_path) if score_path else None
    config = _configuration(config_path)
    options_of_scenario = {
        "--pace": pace != 1.0,
        "--otlp": otlp is not None,
        "--listen": bool(listen),
        "--agents": agents != "one",
        "--verbose": verbose,
        "--balancer": balancer is not None,
    }
    _check_usage(
        scenario, whole or bool(only), [name for name, given in options_of_scenario.items() if given]
    )
    if scenario is None:
        _rehearse_catalogue(only, repeat, config, seed, keep, net or 0, score_path)
    per_region = agents == "per-region"
    with exit_on_error():
        text, name = _scenario_text(scenario)
        played = parse_scenario(name, text, pace)
    if balancer and any(step.kind in LINK_FAULTS for step in played.steps):
        raise click.UsageError("--balancer bypasses the link that this SCENARIO breaks; leave the option out")
    options = _cluster_options(config, net, otlp, balancer)
    with work_directory(keep, name) as work, _event_file(None if per_region else events_path) as write_event:
        timeline = StepDisplay(work / "journal.sqlite", verbose, has_one_agent=not per_region)
        rehearsal = Rehearsal(
            played.behind_one_address() if balancer else played,
            config,
            seed,
            work,
            say,
            partial(_views, timeline, write_event),
            options,
            listen,
            timeline.show_step,
            per_region,
            shows_waits=timeline.has_log,
            show_alert=None if timeline.has_log else timeline.show,
            say_export=timeline.note_export,
        )
        with background_output():
            score = run_main(partial(run_until_signal, lambda: rehearse(rehearsal, wall_offset_s())))
    figures = score_path or work / "score.json"
    write_report(figures, format_json(score).decode())
    print(f"\n{score.scenario}: {played.title}")
    _print_score(score, work, figures)
    with exit_on_error():
        timeline.finish()
    sys.exit(_exit_code(score))


def _views(
    timeline: StepDisplay, write_event: Callable[[str], object] | None, plan: Plan, offset_s: float
) -> list[View]:
    views = timeline.views(plan, offset_s)
    if write_event is not None:
        views.append(partial(run_lines, write=write_event, as_json=True, wall_offset_s=offset_s))
    return views


def _check_usage(scenario: str | None, is_catalogue: bool, given: Sequence[str]) -> None:
    """Raise click.UsageError if the arguments of `canary rehearse` contradict each other.

    Exit if this is not Linux. `given` are the given options that apply only to a scenario, such as `--pace`.
    """
    if sys.platform != "linux":
        exit_with("the test cluster needs Linux; rehearse in a Linux container or virtual machine")
    if scenario is None and not is_catalogue:
        raise click.UsageError("give a SCENARIO, or --all for the catalogue of faults")
    if scenario is not None and is_catalogue:
        raise click.UsageError("give either a SCENARIO, or --all or --only")
    if given and is_catalogue:
        raise click.UsageError(f"{given[0]} applies only to a SCENARIO, not to the catalogue")
    if {"--listen", "--agents"} <= set(given):
        raise click.UsageError("--listen applies only to one agent, not to --agents per-region")


def _configuration(config_path: str) -> Config:
    """Read the configuration.

    If `config_path` is `regions.toml` and that file does not exist, read the packaged example.
    """
    if config_path == "regions.toml" and not Path(config_path).exists():
        config_path = str(SHIPPED_FILES / config_path)
    with exit_on_error(config_path):
        return load_config(
            config_path, read_secret=lambda _: "unused: the rehearsal's cluster has its own secret"
        )


def _rehearse_catalogue(
    only: tuple[str, ...],
    repeat: int,
    config: Config,
    seed: int,
    keep: Path | None,
    net: int,
    score_path: Path | None,
) -> NoReturn:
    catalogue = load_catalogue(only)
    with work_directory(keep, "catalogue") as work:
        play = partial(play_all, catalogue, repeat, config, seed, work, net)
        score = run_main(partial(run_until_signal, play))
    if score_path:
        write_report(score_path, format_json(score).decode())
    print_catalogue_score(score, work)
    sys.exit(_exit_code(score))


def _exit_code(score: Score | CatalogueScore) -> int:
    health = Health.INCONCLUSIVE if score.inconclusive else Health.HEALTHY if score.ok else Health.FAILING
    return health.value


def load_catalogue(only: tuple[str, ...]) -> Catalogue:
    """Return the catalogue with the faults `only`, or with all if that is empty.

    If a name is unknown, print an error and exit.
    """
    with exit_on_error():
        return parse_catalogue(CATALOGUE.read_text(encoding="utf-8")).only(only)


def _scenario_text(scenario: str) -> tuple[str, str]:
    """Return the text of a scenario and its name without `.toml`.

    `scenario` is the path of a file, or the name of a shipped scenario, such as `2020-12-09`. Raises
    click.BadParameter if there is no such file or if it cannot be read.
    """
    places = [Path(scenario), Path("scenarios") / f"{scenario}.toml", SCENARIOS / f"{scenario}.toml"]
    for path in places:
        if path.is_file():
            try:
                return read_text(path), path.stem
            except (OSError, ValueError) as error:
                raise click.BadParameter(f"cannot read {path}: {error}", param_hint="SCENARIO") from None
    known = ", ".join(known_scenarios())
    raise click.BadParameter(f"no scenario `{scenario}`; there are {known}", param_hint="SCENARIO")


def _cluster_options(
    config: Config, net: int | None, otlp: str | None, balancer: str | None
) -> tuple[str, ...]:
    """Return the options for `python -m cluster up`.

    Without `otlp`, the cluster's traces go to the collector in `config`.
    """
    endpoint = otlp or config.traces.endpoint
    return (
        *(("--net", str(net)) if net is not None else ()),
        *(("--otlp", endpoint) if endpoint else ()),
        *(("--balancer", balancer) if balancer else ()),
    )


def _print_score(score: Score, work: Path, figures: Path) -> None:
    console = output_console()
    for line in score_lines(score):
        console.print(WrappedText(line), soft_wrap=True)
    console.print(
        f"{score.heartbeats} heartbeats on {score.routes_covered} of {score.routes} routes, "
        f"{score.false_pages} false pages"
    )
    console.print(
        f"{score.withheld} deliveries were withheld: {score.missed} not noticed, "
        f"{score.invented} others falsely reported"
    )
    for region, seen in score.agents.items():
        console.print(f"The agent of {region} paged {_pages_text(seen)}")
    console.print(f"Every figure as JSON: {figures}", soft_wrap=True)
    journals = [journal_of(work, region) for region in score.agents] or [work / "journal.sqlite"]
    print_result(console, score.failures, journals[0], score.inconclusive, journals[1:])


def _pages_text(regions: Mapping[str, RegionScore]) -> str:
    """Return how soon an agent alerted people, such as `us-east after 5.9 s, singapore not at all`."""
    return ", ".join(
        f"{shard} not at all" if one.page_after_s is None else f"{shard} after {one.page_after_s:.1f} s"
        for shard, one in regions.items()
    )


def _cleared_events_path(score_path: Path) -> Path:
    """Return the path for the events beside a score, and remove the events of an earlier run from it."""
    path = score_path.with_suffix(".events.jsonl")
    refuse_overwriting("the event file", path, click.get_current_context().params)
    with _writing(path):
        if path.is_file():
            path.write_text("")
    return path


@contextmanager
def _event_file(path: Path | None) -> Iterator[Callable[[str], object] | None]:
    if path is None:
        yield None
        return
    with _writing(path):
        lines = path.open("w", encoding="utf-8")
    with lines:
        yield lines.write


@contextmanager
def _writing(path: Path) -> Iterator[None]:
    """Print the reason and exit if the `with` block cannot write the file `path`."""
    try:
        yield
    except OSError as error:
        exit_with(f"cannot write {path}: {error.strerror}")
