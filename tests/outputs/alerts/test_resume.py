"""What the notifier reads from the journal at its start."""

from canary.journal import follow
from canary.outputs.alerts.memory import NOTE
from canary.outputs.alerts.resume import StoredAlerts
from tests.journal.journals import opened


def test_the_keys_that_an_old_note_has_with_its_subjects_are_open_keys(tmp_path):
    subject = {"fleet": "f", "agent": "a", "keys": {"pager": "second"}, "replaced_keys": {"pager": "first"}}
    with opened(path := tmp_path / "old.sqlite") as journal:
        journal.write_notes({NOTE: {"subjects": {"i1": subject}}})
    with follow(path) as follower:
        stored = StoredAlerts(follower, path)
    assert stored.memory.open_keys == {"alerts.pager": {"i1": ["first", "second"]}}
    assert stored.problem() == ""
