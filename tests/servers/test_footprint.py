"""What the file of `canary init` leaves on real servers, and the clean-ups of the manual beside a person's
old data.
"""

import os
import re
import signal
import subprocess
import time
from hashlib import sha1

import pytest

from tests.servers import ejabberd
from tests.servers.postgres import USER
from tests.servers.sites import on_ejabberd, on_synapse
from tests.servers.synapse import Person
from tests.support.proving import CANARY, ROOT, canary, canary_running, wait_until

pytestmark = [pytest.mark.servers, pytest.mark.long]

DAY_S = 86400


def compare_users(place, site, on_server):
    """Check the server's users against `canary config`, and return the footprint of each command."""
    listed = {
        one["command"]: one for one in canary("config", "--json", cwd=place, **site.environ).json["footprint"]
    }
    print("users:", {command: len(one["users"]) for command, one in listed.items()})
    assert on_server == {*listed["init"]["users"], *listed["run"]["users"]}
    return listed


def test_on_synapse_the_agent_deletes_its_old_messages_and_files_and_none_of_a_person(tmp_path):
    with on_synapse(tmp_path, has_admin=True) as site:

        def rows(statement):
            return site.servers.database.query("synapse", statement)

        alice = Person(site.servers.admin_url, site.environ["ADMIN_TOKEN"])
        hers = alice.call("POST", "createRoom")["room_id"]
        for text in ("old", "last"):
            alice.write(hers, text)
        file = alice.call("POST", "/_matrix/media/v3/upload")["content_uri"].removeprefix("mxc://")
        path = tmp_path / "regions.toml"
        path.write_text(path.read_text().replace("[shards.chat]", '[shards.chat]\nkeep_heartbeats = "200s"'))
        of_init, began_ms = len(rows("SELECT 1 FROM room_aliases")), time.time() * 1000

        with canary_running(
            "run", "--json", "--listen", "none", out=tmp_path / "events", cwd=tmp_path, environ=site.environ
        ) as agent:
            agent.wait_event("probed", within_s=600)
            time.sleep(60)
            span = f"BETWEEN {began_ms} AND {time.time() * 1000}"
            # Synapse keeps the last old event of each room.
            old = (
                f"SELECT count(*) FROM events WHERE state_key IS NULL AND received_ts {span} GROUP BY room_id"
            )
            before = rows(old)
            wait_until(lambda: time.sleep(5) or set(rows(old)) <= {"1"}, within_s=600)
            # The first probe of a pair creates its room. There are four pairs, and one more of `init`.
            direct = "SELECT 1 FROM room_aliases WHERE room_alias LIKE '#direct-%'"
            wait_until(lambda: time.sleep(5) or len(rows(direct)) >= 5, within_s=600)
            agent.end(signal.SIGTERM)

        print("old messages:", sum(map(int, before)), "then", len(rows(old)))
        assert max(map(int, before)) > 1
        assert alice.stored(hers) == ["old", "last"]
        assert alice.request("GET", f"/_matrix/client/v1/media/download/{file}").is_success
        users = {name[1:].partition(":")[0] for name in rows("SELECT name FROM users")} - {"alice"}
        listed = compare_users(tmp_path, site, users)
        rooms = {command: len(one["channels"]) + one["direct_chats"] for command, one in listed.items()}
        of_run = len(rows("SELECT 1 FROM room_aliases")) - of_init
        print("rooms on the server:", of_init, "after init, and", of_run, "of run; listed:", rooms)
        assert (of_init, of_run) == (rooms["init"], rooms["run"])
        assert rows(f"SELECT 1 FROM local_media_repository WHERE created_ts {span}") == []
        assert "lost" not in {event["incident"]["kind"] for event in agent.events("incident")}


def test_on_ejabberd_the_clean_up_of_the_how_to_deletes_only_the_old_data_of_canaries(tmp_path):
    (script,) = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/howto/xmpp.md").read_text(), re.DOTALL)
    domain = ejabberd.DOMAIN
    with on_ejabberd(tmp_path, rooms=ejabberd.ROOMS) as site:

        def rows(statement):
            return set(site.servers.database.query("ejabberd", statement))

        canary("run", "--for", "30s", cwd=tmp_path, **site.environ)
        compare_users(tmp_path, site, rows("SELECT username FROM users"))
        uploads = site.servers.place / "upload"
        old_rows, old_files = rows("SELECT id FROM archive"), set(uploads.glob("*/*/*"))
        assert old_files
        assert rows("SELECT kind FROM archive") == {"chat", "groupchat"}

        for owner, peer, kind in (
            ("alice", "bob", "chat"),
            ("alice", "here-at-n1", "chat"),
            ("here-at-home", "here-at-work", "chat"),
            (f"heartbeats@{ejabberd.ROOMS}", "alice", "groupchat"),
        ):
            values = (
                f"'{owner}', {time.time_ns() // 1000}, '{peer}@{domain}', '{peer}@{domain}', '<message/>', "
                f"'{kind}'"
            )
            rows(f"INSERT INTO archive (username, timestamp, peer, bare_peer, xml, kind) VALUES ({values})")
        hers = uploads / sha1(f"alice@{domain}".encode()).hexdigest() / "slot" / "photo"
        hers.parent.mkdir(parents=True)
        hers.write_text("photo")
        rows(f"UPDATE archive SET timestamp = timestamp - {3 * DAY_S * 10**6}")
        for path in uploads.rglob("*"):
            os.utime(path, (time.time() - 3 * DAY_S,) * 2)
        canary("check", "--only", "attachment", cwd=tmp_path, **site.environ)
        all_rows, all_files = rows("SELECT id FROM archive"), set(uploads.glob("*/*/*"))

        database = {"PGHOST": ejabberd.DATABASE, "PGUSER": USER, "PGDATABASE": "ejabberd"}
        places = {"DOMAIN": domain, "DOCROOT": str(uploads), "PATH": f"{CANARY.parent}:{os.environ['PATH']}"}
        subprocess.run(
            ["sh", "-ec", script], cwd=tmp_path, env=os.environ | site.environ | database | places, check=True
        )

        print(f"old: {len(old_rows)} of {len(all_rows)} rows, {len(old_files)} of {len(all_files)} files")
        assert rows("SELECT id FROM archive") == all_rows - old_rows
        assert set(uploads.glob("*/*/*")) == all_files - old_files > {hers}
