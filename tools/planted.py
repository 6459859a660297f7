"""The bugs that `tools/mutants.py` plants, each with the tests that must find it.

They are mistakes that a change could really make: a comparison that is wrong at its limit, a forgotten reset,
a wrong unit, a guard that is gone. When a change moves the text of a bug, adapt the bug; when it removes what
the bug breaks, remove the bug.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Bug:
    name: str
    """The wrong behaviour, in a sentence."""
    module: str
    """The changed module, as a path below `canary/` without `.py`."""
    old: str
    new: str
    play: str = ""
    """For a false message: the play of `PLAYS` in which the simulation must find it."""

    @property
    def tests(self) -> tuple[str, ...]:
        return (f"{PLAYS}[{self.play}]",) if self.play else matching_tests(self.module)

    @property
    def file(self) -> str:
        """The path of the changed file from the root of the repository."""
        return f"canary/{self.module}.py"


PLAYS = "tests/simulation/whole/test_plays.py::test_each_message_is_true"

BUGS = (
    Bug(
        "what arrives exactly at the deadline is called late",
        "judge/ledger/verdicts",
        "state.receipt.at > entry.deadline_at",
        "state.receipt.at >= entry.deadline_at",
    ),
    Bug(
        "the deadline of a heartbeat sent late counts from its intended time",
        "judge/ledger/entry_table",
        "deadline_at = began_at + self._timings",
        "deadline_at = heartbeat.due_at + self._timings",
    ),
    Bug(
        "silence on a half-open socket counts against the fan-out",
        "judge/ledger/silence",
        "lived = state.receiver.alive_at > entry.began_at",
        "lived = state.receiver.session is not None",
    ),
    Bug(
        "a store's no is final when it was answered late, however early asked",
        "judge/ledger/lookups",
        "is_final_no = not answer.found and answer.began_at >= self.final_from",
        "is_final_no = not answer.found and answer.at >= self.final_from",
    ),
    Bug(
        "every round has a miss, because every outcome is true",
        "judge/detector/rounds",
        "missed = missed or live is MISSED",
        "missed = missed or bool(live)",
    ),
    Bug(
        "an excused round counts as a healthy one",
        "judge/detector/rounds",
        "        if not counted:\n            return None\n",
        "        if not counted:\n            return 0.0\n",
    ),
    Bug(
        "silence never counts towards a page, not even when it is overdue",
        "judge/detector/rounds",
        "forgiven = cutoff.overdue_only and self.live[place] is EXPECTED",
        "forgiven = cutoff.overdue_only and self.live[place] in WAITING",
    ),
    Bug(
        "evidence is kept when the incident that it raised is resolved",
        "judge/detector/shard",
        "        self._trials.reset()\n",
        "",
    ),
    Bug(
        "a heartbeat that arrives late stays counted as overdue",
        "judge/incident/symptoms/tally",
        "            if before and had_failed is not None:\n                self.counts.count(before, -1)\n",
        "            if before and had_failed is False:\n                self.counts.count(before, -1)\n",
    ),
    Bug(
        "excused heartbeats count as proof that the failure is over",
        "judge/incident/symptoms/tally",
        "                elif heartbeat.arrived:\n",
        "                else:\n",
    ),
    Bug(
        "every archive lookup finds every heartbeat",
        "drivers/xmpp/driver",
        "return wanted & (await self._search(wanted, archive, since_wall)).keys()",
        "return wanted",
    ),
    Bug(
        "a destination can silence alerts for a day with Retry-After",
        "outputs/alerts/retries",
        "min(result.retry_after_s, RETRY_ASKED_MAX_S)",
        "result.retry_after_s",
    ),
    Bug(
        "a span ends before it begins if the wall clock was set back",
        "outputs/traces/builder",
        "end_us = max(start_us + 1, _microseconds(ends_at))",
        "end_us = _microseconds(ends_at)",
    ),
    Bug(
        "the pause between attempts to connect is not reset after a success",
        "fleet/client",
        "if trio.current_time() > opened_at + BACKOFF_MAX_S:",
        "if trio.current_time() < opened_at:",
    ),
    Bug(
        "extra heartbeats exceed the rate limit, because the headroom is rounded",
        "plan",
        "int(min(each, live, calls, shared))",
        "round(min(each, live, calls, shared))",
    ),
    Bug(
        "1 MB of journal is a mebibyte",
        "config/quantities",
        '"MB": 10**6',
        '"MB": 2**20',
    ),
    Bug(
        "a duration of 0s is accepted",
        "config/table",
        "if value_s <= 0:",
        "if value_s < 0:",
    ),
    Bug(
        "the general OTLP variable wins over that of the signal",
        "config/document",
        '("OTEL_EXPORTER_OTLP_{}", f"OTEL_EXPORTER_OTLP_{signal}_{{}}")',
        '(f"OTEL_EXPORTER_OTLP_{signal}_{{}}", "OTEL_EXPORTER_OTLP_{}")',
    ),
    Bug(
        "a secret file that is empty for a moment empties the secret",
        "config/records",
        "self.__read() or self.__value",
        "self.__read()",
    ),
    Bug(
        "an altered text counts as intact",
        "wire",
        "parts = [name, str(text), ",
        "parts = [name, ",
    ),
    Bug(
        "a chat that refuses IPv4 is excused because the machine has no IPv6",
        "drivers/own_fault",
        "if not parts or None in parts:",
        "if not any(parts):",
    ),
    Bug(
        "a token is used after it has expired",
        "drivers/stream/api",
        "now + TOKEN_LIFE_S / 2)",
        "now + TOKEN_LIFE_S * 2)",
    ),
    Bug(
        "a heartbeat that is still on its way counts as absent from the replay",
        "drivers/matrix/driver",
        "self._newest_ns.get(sender_of(heartbeat.id), 0) else None",
        "self._newest_ns.get(sender_of(heartbeat.id), 0) else False",
    ),
    Bug(
        "a heartbeat that Redis may have stored counts as refused",
        "drivers/centrifugo/messages",
        "(SendUnanswered if error.code == INTERNAL else SendRefused)",
        "(SendRefused)",
    ),
    Bug(
        "a control target that has never answered excuses the chat",
        "fleet/control",
        "return bool(self._proven) and not await self.answers()",
        "return not await self.answers()",
    ),
    Bug(
        "a lookup without a result counts as absent",
        "fleet/lookups",
        " if heartbeat.id not in found.unknown]",
        "]",
    ),
    Bug(
        "a late save moves a cursor back, and alerts are repeated",
        "journal/reader",
        "position = max(position, excluded.position)",
        "position = excluded.position",
    ),
    Bug(
        "events discarded while the disk was full are not counted",
        "journal/thread",
        "                self._remove_oldest()\n                self._lost += 1\n",
        "                self._remove_oldest()\n",
    ),
    Bug(
        "an agent ends an alert in Alertmanager that another agent keeps open",
        "outputs/alerts/shared",
        "if found is None or present in found:",
        "if found is None:",
    ),
    Bug(
        "a resolved alert stays open until a clock that was set back catches up",
        "outputs/alerts/receivers/alertmanager_alerts",
        "else min(notice.resolved_wall, now_wall)",
        "else notice.resolved_wall",
    ),
    Bug(
        "an agent with a period of a minute is restarted while it is healthy",
        "outputs/metrics/endpoint",
        "max(STUCK_AFTER_S, STUCK_AFTER_PERIODS * self.period_s)",
        "min(STUCK_AFTER_S, STUCK_AFTER_PERIODS * self.period_s)",
    ),
    Bug(
        "a session that ends during a cancellation ends the probes",
        "fleet/probes/chat",
        "raise cancellation from None",
        "raise group from None",
    ),
    Bug(
        "the heartbeats of a renamed shard are resumed",
        "journal/resuming/takeover",
        "for heartbeat in stored if heartbeat.shard in shards]",
        "for heartbeat in stored]",
    ),
    Bug(
        "a second fault is separated from a kind that the first one has removed",
        "judge/incident/open_failure",
        "tally = self.tallies.get(fault.kind)",
        "tally = self.tallies[fault.kind]",
    ),
    Bug(
        "place: the node that sends is named as the one that receives",
        "judge/place/failing_paths",
        "senders, receivers = (tuple(end_nodes(",
        "receivers, senders = (tuple(end_nodes(",
        play="bad_deploy",
    ),
    Bug(
        "place: a node that has its sessions is called down",
        "judge/timeline/absences",
        "sorted(named - up)",
        "sorted(named)",
        play="dead_node",
    ),
    Bug(
        "share: the share that fails now is divided by the failures too",
        "judge/share/totals",
        "Rate(count_affected(counted), len(counted))",
        "Rate(count_affected(counted), len(counted) + count_affected(counted))",
        play="spreading_loss",
    ),
    Bug(
        "share: the mean includes the time after the last failure",
        "judge/share/reading",
        "return (self.failure.last_failure_wall or inf) - self.offset_s",
        "return inf",
        play="dead_node",
    ),
    Bug(
        "phase: a failure that goes on is called paused",
        "judge/incident/course/course",
        "is_quiet=unproven.is_unseen or _is_quiet(",
        "is_quiet=unproven.is_unseen or not _is_quiet(",
        play="bad_deploy",
    ),
    Bug(
        "phase: a failure that has stopped is never called recovering",
        "judge/incident/course/course",
        "quiet_s = now - max(",
        "quiet_s = -now + max(",
        play="dead_node",
    ),
    Bug(
        "tense: a present failure has a headline in the past tense",
        "outputs/briefing/headline",
        "incident.kind, is_over, incident)",
        "incident.kind, True, incident)",
        play="bad_deploy",
    ),
    Bug(
        "tense: the place of a failure that has ended is in the present tense",
        "outputs/briefing/briefing",
        "place_text(place, incident.has_stopped,",
        "place_text(place, False,",
        play="bad_deploy",
    ),
    Bug(
        "cause: the advice is to roll back the good build",
        "outputs/briefing/suspect_changes",
        "fromkeys(deploy.build for deploy in deploys if",
        "fromkeys(deploy.was for deploy in deploys if",
        play="bad_deploy",
    ),
    Bug(
        "cause: the advice is to roll back the build that has repaired the chat",
        "outputs/briefing/suspect_changes",
        "if deploy.was in faulty}",
        "if not faulty}",
        play="failure_after_a_repair",
    ),
    Bug(
        "cause: the advice is to do nothing",
        "outputs/briefing/next_step",
        "return Advice(step.action, tuple(names), to_build)",
        "return None",
        play="dead_node",
    ),
    Bug(
        "an open alert hides a second fault on its shard",
        "judge/finder",
        "if alarm.tier is Tier.PAGE]:",
        "if alarm.tier is Tier.PAGE and alarm.shard not in self.paging]:",
    ),
    Bug(
        "headline: another row than that of the incident's kind leads",
        "outputs/briefing/figures",
        "if row.activity is ACTIVITIES[kind] and row.hurts",
        "if row.activity is not ACTIVITIES[kind] and row.hurts",
        play="two_rows",
    ),
    Bug(
        "figure: a row leaves out the deliveries to the sender itself",
        "judge/share/heartbeats",
        "elif kind or record.live is Live.ARRIVED:",
        "elif kind or (record.live is Live.ARRIVED and record.route.receiver != record.route.sender):",
    ),
    Bug(
        "figure: a row leaves out the missing heartbeats from another region",
        "judge/share/heartbeats",
        "if record.live is Live.ARRIVED:",
        "if record.live is Live.ARRIVED or record.labels.sender.region != record.labels.receiver.region:",
    ),
    Bug(
        "cause: messages that the store has are called not found",
        "outputs/briefing/rows",
        "missed, total = lookups.rate.missed, lookups.rate.total",
        "missed, total = lookups.rate.total, lookups.rate.total",
        play="bad_deploy",
    ),
)

PROPERTIES = "tests/properties/test_ledger_against_judge.py"
SIMULATION = "tests/simulation/test_seeds.py"
TESTS = {
    "config/document": ("tests/config/test_document.py", "tests/config/test_table.py"),
    "config/records": ("tests/config/test_records.py", "tests/config/test_table.py"),
    "config/table": ("tests/config/test_table.py", "tests/config/test_document.py"),
    "drivers/centrifugo/messages": ("tests/drivers/centrifugo/test_centrifugo.py",),
    "drivers/matrix/driver": ("tests/drivers/matrix/test_matrix.py", "tests/drivers/matrix/test_login.py"),
    "drivers/stream/api": ("tests/drivers/stream/test_api.py", "tests/drivers/stream/test_stream.py"),
    "drivers/xmpp/driver": (
        "tests/drivers/xmpp/test_xmpp.py",
        "tests/drivers/xmpp/test_xmpp_archive.py",
        "tests/drivers/xmpp/test_rate.py",
    ),
    "fleet/client": (
        "tests/fleet/test_reconnecting.py",
        "tests/fleet/test_renewal.py",
        "tests/fleet/test_run.py",
        "tests/fleet/test_bugs.py",
    ),
    "fleet/lookups": ("tests/fleet/test_auditor.py",),
    "fleet/probes/chat": ("tests/fleet/probes/test_bugs.py",),
    "journal/resuming/takeover": ("tests/simulation/whole/test_whole.py",),
    "judge/incident/open_failure": ("tests/judge/incident/test_cause.py",),
    "judge/share/heartbeats": (
        "tests/simulation/whole/test_plays.py::test_rows_have_the_exact_counts_with_two_agents",
    ),
    "judge/finder": (
        "tests/simulation/whole/test_plays.py::test_an_open_alert_does_not_stand_for_a_second_fault",
    ),
    "judge/detector/shard": (
        "tests/judge/detector/test_evidence.py",
        "tests/judge/detector/test_detector.py",
        SIMULATION,
    ),
    "judge/detector/rounds": (
        "tests/judge/detector/test_rounds.py",
        "tests/judge/detector/test_detector.py",
        SIMULATION,
    ),
    "judge/incident/symptoms/tally": (
        "tests/judge/incident/test_symptom.py",
        "tests/judge/incident/test_incident.py",
        SIMULATION,
    ),
    "judge/ledger/entry_table": (
        "tests/judge/ledger/test_ledger.py",
        "tests/judge/ledger/test_ledger_excuses.py",
        PROPERTIES,
        SIMULATION,
    ),
    "judge/ledger/lookups": (
        "tests/judge/ledger/test_verdicts.py",
        "tests/judge/ledger/test_lookups.py",
        PROPERTIES,
        SIMULATION,
    ),
    "judge/ledger/silence": (
        "tests/judge/ledger/test_ledger.py",
        "tests/judge/ledger/test_ledger_excuses.py",
        PROPERTIES,
        SIMULATION,
    ),
    "judge/ledger/verdicts": (
        "tests/judge/ledger/test_ledger.py",
        "tests/judge/ledger/test_verdicts.py",
        PROPERTIES,
        SIMULATION,
    ),
}
"""The tests of modules that have no test file of the same name, or need more than that.

The fastest come first.
"""


def matching_tests(module: str) -> tuple[str, ...]:
    """Return the test files to run for a bug in this module."""
    folder, _, name = module.rpartition("/")
    return TESTS.get(module) or (f"tests/{folder}/test_{name}.py".replace("//", "/"),)
