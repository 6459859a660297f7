import pytest


@pytest.fixture
def path(tmp_path):
    return tmp_path / "fleet.journal"


@pytest.fixture
def batch_rows(monkeypatch):
    """Prune and salvage journals in small batches, so that a small journal needs several.

    Return the rows of a batch.
    """
    monkeypatch.setattr("canary.journal.writer.PRUNED_AT_ONCE", 100)
    monkeypatch.setattr("canary.journal.salvage.CHUNK_ROWS", 100)
    return 100
