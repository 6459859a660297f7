"""A running agent, real processes and signals: it reloads its configuration and does not depend on a reader
of its output.
"""

import os
import re
import signal
import socket
import subprocess
from contextlib import suppress

import pytest

from tests.support.proving import (
    CANARY,
    HANG_S,
    ROOT,
    canary,
    canary_running,
    cluster_running,
    invoke,
    wait_until,
)
from tests.support.terminal import terminal

NET = 66


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with cluster_running(
        tmp_path_factory.mktemp("reload") / "up", NET, "--regions", "east,west", "--nodes", "1"
    ) as up:
        yield up


@pytest.fixture
def systemd():
    """Return a socket like that of systemd, which `canary run` reports its state to."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")
        manager.settimeout(HANG_S)
        yield manager


def reported(manager):
    """Wait for the next message about the state of the service, and return its first line."""
    while True:
        line = manager.recv(4096).decode().partition("\n")[0]
        if line.startswith(("READY", "RELOADING", "STOPPING")):
            return line


@pytest.mark.slow
def test_sighup_reads_the_configuration_again(cluster, tmp_path, systemd):
    both = cluster.config().read_text()
    east = cluster.place / "east.toml"
    east.write_text(only_east(both))
    environ = {"NOTIFY_SOCKET": "@" + systemd.getsockname()[1:].decode()}
    words = ["run", "--config", east, "--journal", tmp_path / "j.sqlite"]
    with canary_running(*words, out=tmp_path / "out", environ=environ) as agent:
        assert reported(systemd) == "READY=1"
        wait_until(lambda: "attached to east-1" in agent.out.read_text(), HANG_S)
        east.write_text(both)
        agent.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "west-1" in agent.out.read_text(), HANG_S)
        again = "the configuration was read again; 6 clients on east, west"
        wait_until(lambda: again in agent.err.read_text(), HANG_S)
        assert [reported(systemd) for _ in range(2)] == ["RELOADING=1", "READY=1"]

        east.write_text(both.replace("[regions.west]", "[regions.wets]"))
        agent.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "the previous one stays in effect" in agent.err.read_text(), HANG_S)
        assert "shards.west.region: there is no region `west`; did you mean `wets`?" in agent.err.read_text()
        assert [reported(systemd) for _ in range(2)] == ["RELOADING=1", "READY=1"]

        agent.process.send_signal(signal.SIGTERM)
        assert reported(systemd) == "STOPPING=1"
        assert agent.process.wait(HANG_S) == 0


@pytest.mark.slow
def test_settings_with_which_the_canaries_cannot_connect_are_not_taken_over(cluster, tmp_path):
    config = cluster.config()
    text, url = config.read_text(), cluster.nodes("east")["east-1"]["url"]
    mistakes = {
        text.replace("proving-ground", "proving-gruond"): "api_key",
        re.sub(r"secret_(file|env) = .*", 'secret_env = "OTHER"', text): "secret",
        text.replace(url, f"{url[:-1]}9"): "restart the agent to use them untried",
    }
    words = ["run", "--json-changes", "--config", config, "--journal", tmp_path / "j.sqlite"]
    with canary_running(*words, out=tmp_path / "out", environ={"OTHER": "x" * 40}) as agent:
        wait_until(lambda: agent.out.read_text().count('"attached"') == 6, HANG_S)
        for count, (mistake, cause) in enumerate(mistakes.items(), 1):
            config.write_text(mistake)
            agent.process.send_signal(signal.SIGHUP)
            wait_until(lambda count=count: agent.err.read_text().count("stays in effect") == count, HANG_S)
            assert cause in agent.err.read_text().splitlines()[-1]
        assert "read again" not in agent.err.read_text()
        assert agent.out.read_text().count('"attached"') == 6
        assert '"detached"' not in agent.out.read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "said"),
    [
        (signal.SIGHUP, "the configuration was read again"),
        (signal.SIGTERM, "stopped by SIGTERM during the start"),
        (signal.SIGUSR1, "SIGUSR1 is ignored"),
    ],
)
def test_no_signal_ends_an_agent_silently_while_it_starts(cluster, tmp_path, number, said):
    config = cluster.config()
    pipe = config.with_name(f"{number.name}.toml")
    os.mkfifo(pipe)
    with canary_running("run", "--config", pipe, "--journal", tmp_path / "j", out=tmp_path / "out") as agent:
        with pipe.open("w") as file:  # returns when the agent begins to read
            agent.process.send_signal(number)
            pipe.unlink()
            pipe.write_text(config.read_text())  # for the reload
            file.write(config.read_text())
        wait_until(lambda: said in agent.err.read_text(), HANG_S)
        if number == signal.SIGTERM:
            assert agent.process.wait(HANG_S) == 0
        else:
            wait_until(lambda: "attached to" in agent.out.read_text(), HANG_S)


@pytest.mark.slow
def test_an_agent_for_some_shards_keeps_to_them_when_it_reads_the_configuration_again(cluster, tmp_path):
    words = ["run", "--shard", "east", "--config", cluster.config(), "--journal", tmp_path / "j.sqlite"]
    with canary_running(*words, out=tmp_path / "out") as agent:
        wait_until(lambda: "attached to east-1" in agent.out.read_text(), HANG_S)
        agent.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "read again; 3 clients on east\n" in agent.err.read_text(), HANG_S)
        assert "west-1" not in agent.out.read_text()


@pytest.mark.slow
def test_a_new_address_for_metrics_that_is_taken_leaves_the_previous_configuration_in_effect(
    cluster, tmp_path
):
    config = cluster.config()
    text = config.read_text()
    with canary_running(
        "run", "--config", config, "--journal", tmp_path / "j.sqlite", out=tmp_path / "out"
    ) as agent:
        wait_until(lambda: "attached to" in agent.out.read_text(), HANG_S)
        taken = cluster.nodes("east")["east-1"]["url"].removeprefix("http://")
        config.write_text(f'{text}\n[metrics]\nlisten = "{taken}"\n')
        agent.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "the previous configuration stays in effect" in agent.err.read_text(), HANG_S)
        sent = agent.out.read_text().count("attached to")
        wait_until(lambda: agent.out.read_text().count("attached to") > sent, HANG_S)
        assert agent.process.poll() is None


@pytest.mark.slow
def test_an_agent_continues_when_the_reader_of_its_lines_is_gone(cluster, tmp_path):
    journal = tmp_path / "j.sqlite"
    command = [CANARY, "run", "--json", "--for", "6s", "--config", cluster.config(), "--journal", journal]
    agent = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    try:
        assert agent.stdout.readline()
        agent.stdout.close()
        _, said = agent.communicate(timeout=HANG_S)
    finally:
        agent.kill()
    assert "standard output is closed (Broken pipe); the agent continues without it" in said
    assert "Traceback" not in said
    assert agent.returncode == 0  # deliveries were measured to the end, and all arrived
    assert invoke("trace", "--journal", journal).code == 0


@pytest.mark.slow
def test_an_agent_whose_output_is_not_read_measures_and_ends_after_sigterm(cluster, tmp_path, systemd):
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writing, b"\n")
    os.set_blocking(writing, True)
    command = [CANARY, "run", "--json", "--config", cluster.config(), "--journal", tmp_path / "j.sqlite"]
    environ = os.environ | {"NOTIFY_SOCKET": "@" + systemd.getsockname()[1:].decode()}
    agent = subprocess.Popen(command, cwd=ROOT, stdout=writing, stderr=writing, env=environ)
    try:
        assert reported(systemd) == "READY=1"
        agent.send_signal(signal.SIGUSR1)  # which is answered with a line
        agent.send_signal(signal.SIGHUP)
        assert [reported(systemd) for _ in range(2)] == ["RELOADING=1", "READY=1"]
        agent.send_signal(signal.SIGTERM)
        assert agent.wait(HANG_S) == 0
    finally:
        agent.kill()
        os.close(reading)
        os.close(writing)


@pytest.mark.slow
def test_an_agent_ends_when_its_terminal_is_closed(cluster, tmp_path):
    journal = tmp_path / "j.sqlite"
    with terminal("run", "--config", cluster.config(), "--journal", journal) as screen:
        wait_until(lambda: "heartbeats sent" in screen.text, HANG_S)
        os.close(screen.master)
        screen.master = os.open(os.devnull, os.O_RDONLY)  # the fixture closes it
        assert screen.wait_ended(HANG_S) == 0


@pytest.mark.slow
def test_a_name_that_the_locale_cannot_encode_is_printed_with_escapes(cluster):
    config = cluster.config()
    config.write_text(config.read_text().replace('watches = ["east"', 'watches = ["zürich"'))
    done = canary("config", "--config", config, LC_ALL="C", PYTHONIOENCODING="ascii", PYTHONUTF8="0")
    assert done.code == 2
    assert "there is no shard `z\\xfcrich`" in done.stderr


def only_east(text: str) -> str:
    """The configuration without the shard `west`."""
    lines, keep = [], True
    for line in text.splitlines():
        if line.startswith("["):
            keep = "shards.west" not in line
        if keep:
            lines.append(line.replace('["east", "west"]', '["east"]'))
    return "\n".join(lines) + "\n"
