"""A fleet on a real prosody whose rooms are on a second one, which fails."""

import json
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest

from canary.events import Incident
from canary.outputs.briefing import briefing
from tests.servers.fleet import fleet_on, watching
from tests.servers.synapse import Processes
from tests.support.proving import canary, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

OWN, OTHER = "127.0.38.1", "127.0.38.2"
"""The addresses of the servers are also their domains, so that they find each other without DNS."""

COMMON = """
run_as_root = true
data_path = {data}
log = {{ info = "*console" }}
interfaces = {{ "{host}" }}
modules_enabled = {{ "dialback", "disco", "mam", "ping", "register_ibr", "roster",
    "saslauth", "smacks", "version" }}
authentication = "internal_hashed"
allow_registration = true
c2s_require_encryption = false
s2s_require_encryption = false
s2s_secure_auth = false
"""
HOSTS = {
    OWN: f'VirtualHost "{OWN}"\n',
    OTHER: f'VirtualHost "unused.test"\nComponent "{OTHER}" "muc"\nmodules_enabled = {{ "muc_mam" }}\n',
}


@contextmanager
def both_running(place: Path) -> Iterator[Processes]:
    processes = Processes(place)
    try:
        for host, hosts in HOSTS.items():
            (place / host).mkdir()
            config = place / f"{host}.cfg.lua"
            config.write_text(COMMON.format(data=json.dumps(str(place / host)), host=host) + hosts)
            processes.run(host, "prosody", "--config", str(config), "-F")
        for host in HOSTS:
            log = place / f"{host}.log"
            wait_until(lambda log=log: "Activated service 's2s'" in log.read_text())
        yield processes
    finally:
        processes.close()


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "silent"])
def test_a_failure_of_the_server_of_the_rooms_is_not_blamed_on_the_own(tmp_path: Path, fault: signal.Signals):
    config = watching("xmpp", {"own": f"xmpp://{OWN}:5222"}, domain=OWN, rooms=OTHER)
    config = config.replace("[heartbeat]", '[heartbeat]\nrenew = "10s"')
    environ = {"CHAT_SECRET": "a long password"}
    with both_running(tmp_path) as servers, fleet_on(tmp_path / "fleet", config, environ) as fleet:
        fleet.begin()
        servers.running[OTHER].send_signal(fault)
        fleet.wait("incident", within_s=60.0)
        checked = canary("check", "--config", tmp_path / "fleet" / "regions.toml", within_s=120, **environ)
        wait_until(lambda: fleet.passed_s() > 30.0, 60.0)
        for event in fleet.events("incident"):
            brief = briefing(msgspec.convert(event["incident"], Incident))
            print(f"{fleet.after_s(event):.1f} s: {brief.text}")
            assert OTHER in brief.next_step
            assert not re.search("is down|load balancer|how the nodes pass", brief.text)
    print(checked.stdout, checked.stderr)
    assert checked.code != 0
    assert f"{OTHER}, the server of the rooms" in " ".join((checked.stdout + checked.stderr).split())
