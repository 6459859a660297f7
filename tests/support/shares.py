"""Divides the tests among workers: each gets a whole file at a time, the files that take longest first."""

TOGETHER = ("tests/cluster/", "tests/sdk/")
"""Folders whose files share clusters, which only one worker can use at a time.

Each other file has addresses of its own.
"""

FIRST = (
    "tests/cluster/",
    "tests/cli/test_on_cluster.py",
    "tests/test_agent.py",
    "tests/outputs/traces/test_exporter.py",
    "tests/judge/incident/",
    "tests/cli/",
    "tests/outputs/alerts/test_notifier",
    "tests/fleet/",
    "tests/outputs/alerts/receivers/",
    "tests/outputs/page/test_worker.py",
    "tests/simulation/",
    "tests/drivers/test_strangers.py",
    "tests/test_",
    "tests/properties/",
    "tests/e2e/test_collectors.py",
    "tests/e2e/test_alerts.py",
    "tests/docs/test_reader.py",
    "tests/e2e/test_schedule.py",
    "tests/e2e/test_prometheus.py",
    "tests/e2e/test_rehearsal.py",
    "tests/e2e/test_incident_amid_troubles.py",
    "tests/e2e/test_own_faults.py",
    "tests/e2e/test_gate.py",
    "tests/servers/test_matrix.py",
    "tests/servers/test_matrix_as_installed.py",
    "tests/servers/test_xmpp.py",
)
"""The files that take longest, in the order in which they begin.

So no worker is left alone with one of them at the end.
"""


def share_of(nodeid: str) -> str:
    """Return the file or folder with which a test goes to one worker."""
    return next((folder for folder in TOGETHER if nodeid.startswith(folder)), nodeid.partition("::")[0])


def rank_of(nodeid: str) -> int:
    return next((at for at, one in enumerate(FIRST) if nodeid.startswith(one)), len(FIRST))
