"""The helper for golden files."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.golden import RENEW_VARIABLE, assert_golden


def test_a_missing_or_changed_text_fails_until_it_is_renewed(tmp_path, monkeypatch):
    monkeypatch.delenv(RENEW_VARIABLE, raising=False)
    with pytest.raises(AssertionError, match="no section"):
        assert_golden("texts", "first", "", folder=tmp_path)

    monkeypatch.setenv(RENEW_VARIABLE, "1")
    assert_golden("texts", "first", "\na\r\n\n  b \n", folder=tmp_path)

    monkeypatch.delenv(RENEW_VARIABLE)
    assert_golden("texts", "first", "\na\r\n\n  b \n", folder=tmp_path)
    with pytest.raises(AssertionError, match=r"\+  c"):
        assert_golden("texts", "first", "\na\r\n\n  c\n", folder=tmp_path)


def test_concurrent_renewals_keep_all_sections(tmp_path, monkeypatch):
    names = [f"text {number}" for number in range(40)]
    monkeypatch.setenv(RENEW_VARIABLE, "1")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: assert_golden("texts", name, name * 50, folder=tmp_path), names))

    monkeypatch.delenv(RENEW_VARIABLE)
    for name in names:
        assert_golden("texts", name, name * 50, folder=tmp_path)
