"""Ten runs of the shipped cron line on a real Socket.IO chat, which is broken in runs 3 to 6.

The runs follow each other at once, and last 25 s. CANARY_CRON_FOR=2m gives them their real length.
With `-s`, the test prints what the destinations got.
"""

import os
import shutil
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.task import variables
from tests.outputs.receiver import Receiver
from tests.servers.custom.stacks import SocketIo
from tests.servers.on_redis import HTTP_PORT
from tests.support.pagerduty import PagerDutyAlerts
from tests.support.proving import CANARY, ROOT, check_said

pytestmark = [pytest.mark.servers, pytest.mark.long, pytest.mark.timeout(1800)]

BROKEN_RUNS = range(3, 7)

PASSWORD_PAUSE_S = 180.0
"""The journal keeps the pause after a password's second refusal. Real runs are minutes apart."""


class Chat(SocketIo):
    network = "127.0.79"

    def tables(self) -> str:
        """Return the region and the shard, without the short times of other tests."""
        config = self.config()
        return config[config.index("[regions.") :]

    def restart(self, start: Callable[[Chat, str], object]) -> None:
        for name in self.names:
            if name in self.processes:
                self.kill(name)
            start(self, name)

    def start_without_routes(self, name: str) -> None:
        host = self.host(name)
        program = f"http.createServer((_, out) => out.writeHead(404).end()).listen({HTTP_PORT}, '{host}')"
        self.run(name, ["node", "-e", program], host, HTTP_PORT)

    def start_with_other_password(self, name: str) -> None:
        self.run(name, self.command(name), self.host(name), HTTP_PORT, {"CHAT_PASSWORD": "another"})


BREAKAGES = {
    "lost-events": lambda chat, name: chat.start(name, "--without-adapter"),
    "404": Chat.start_without_routes,
    "refused-login": Chat.start_with_other_password,
    "down": lambda chat, name: None,
}


class Job:
    """A machine with the crontab, and its destinations."""

    def __init__(self, chat: Chat, folder: Path, keeps_journal: bool, stack: ExitStack) -> None:
        self.pager, self.slack = stack.enter_context(Receiver()), stack.enter_context(Receiver())
        self._chat, self._folder, self._keeps_journal = chat, folder, keeps_journal
        folder.mkdir()
        (folder / "secrets").write_text(f"CHAT_SECRET={chat.secret}\nKEY={'k' * 32}\nHOOK={self.slack.url}\n")
        (folder / "regions.toml").write_text(
            f'fleet = "{folder.name}"\n{chat.tables()}\n'
            f'[alerts.pager]\nkind = "pagerduty"\nrouting_key_env = "KEY"\nurl = "{self.pager.url}"\n'
            '[alerts.chat]\nkind = "slack"\nurl_env = "HOOK"\n'
        )

    def run(self) -> subprocess.CompletedProcess[str]:
        crontab = (ROOT / "deploy/cron/canary").read_text()
        for shipped, here in {
            "/opt/canary/bin": CANARY.parent,
            "/etc/canary": self._folder,
            "/var/lib/canary-cron": self._folder / "state",
            "--for 2m": f"--for {os.environ.get('CANARY_CRON_FOR', '25s')}",
        }.items():
            assert shipped in crontab
            crontab = crontab.replace(shipped, str(here))
        command = ["/bin/sh", "-c", crontab.splitlines()[-1].split(maxsplit=6)[-1]]
        done = subprocess.run(
            command, capture_output=True, text=True, cwd=self._folder, env=variables(crontab)
        )
        check_said(done.stdout + done.stderr, self._chat.secret)
        if not self._keeps_journal:
            shutil.rmtree(self._folder / "state")
        return done

    def alerts(self) -> PagerDutyAlerts:
        return PagerDutyAlerts(request.json for request in self.pager.requests)

    def messages(self) -> list[str]:
        return [request.json["text"] for request in self.slack.requests]


@pytest.mark.parametrize("breakage", BREAKAGES)
def test_pagerduty_wakes_a_person_once_and_nothing_stays_open(tmp_path, breakage):
    with Chat(tmp_path / "chat") as chat, ExitStack() as stack, ThreadPoolExecutor() as pool:
        kept, fresh = Job(chat, tmp_path / "kept", True, stack), Job(chat, tmp_path / "fresh", False, stack)
        for number in range(1, 11):
            if number in (BROKEN_RUNS.start, BROKEN_RUNS.stop):
                chat.restart(BREAKAGES[breakage] if number in BROKEN_RUNS else Chat.start)
            if number == BROKEN_RUNS.stop and breakage == "refused-login":
                time.sleep(PASSWORD_PAUSE_S)
            for job, done in zip((kept, fresh), pool.map(Job.run, (kept, fresh)), strict=True):
                open_count = len(job.alerts().open_keys)
                print(
                    f"run {number}: exit {done.returncode}, {open_count} open", *done.stdout.splitlines()[-1:]
                )
                if number in BROKEN_RUNS:
                    assert (open_count, bool(done.returncode)) == (1, True), done.stdout
                assert bool(done.stdout + done.stderr) == bool(done.returncode)
    for job in (kept, fresh):
        print(*job.messages(), sep="\n\n")
        assert (len(job.alerts().opened), job.alerts().open_keys) == (1, set())
    assert sum("PAGE" in message for message in kept.messages()) == 1
    assert "RESOLVED" in kept.messages()[-1]
