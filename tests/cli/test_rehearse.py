"""The cluster, the directory and the list of faults of `canary rehearse`."""

from dataclasses import replace

import pytest

from canary.cli.actions.rehearse import _cluster_options
from canary.cli.work_directory import work_directory
from canary.config import Traces
from tests.support.proving import invoke
from tests.support.simulated import demo_config


@pytest.mark.parametrize(
    ("net", "otlp", "configured", "options"),
    [
        (None, None, None, ()),
        (0, None, None, ("--net", "0")),
        (None, None, "http://configured", ("--otlp", "http://configured")),
        (3, "http://given", None, ("--net", "3", "--otlp", "http://given")),
        (None, "http://given", "http://configured", ("--otlp", "http://given")),
    ],
)
def test_the_cluster_gets_the_options_of_the_command_before_those_of_the_configuration(
    net, otlp, configured, options
):
    config = replace(demo_config(), traces=Traces(endpoint=configured))
    assert _cluster_options(config, net, otlp, None) == options


def test_a_rehearsal_deletes_the_files_of_a_finished_one_but_not_of_a_running_one(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with work_directory(None, "2020-12-09") as work:
        (journal := work / "journal.sqlite").write_text("of the first")
        second = invoke("rehearse", "2020-12-09", cwd=tmp_path)
    assert (second.code, journal.read_text()) == (2, "of the first")
    assert "another rehearsal is using .rehearsals/2020-12-09" in second.stderr

    with work_directory(None, "2020-12-09"):
        assert not journal.exists()


def test_the_faults_of_the_catalogue_are_listed_without_playing_them():
    listed = invoke("rehearse", "--list", "--only", "late-8s")
    assert (listed.code, "late-8s" in listed.stdout, "lost" in listed.stdout) == (0, True, False)


def test_a_terminal_shows_the_faults_as_a_table_of_its_width(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    heading, fault, *_ = invoke("rehearse", "--list", "--only", "late-8s").stdout.splitlines()
    assert "reported as" in heading
    assert fault.startswith("late-8s")
    assert len(fault) <= 80
