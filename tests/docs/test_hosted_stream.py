"""The how-to on Stream: its configuration is valid, and the bill on the page is the one that `canary config`
prints.
"""

import re

import pytest

from tests.support.proving import ROOT, invoke

HOW_TO = (ROOT / "docs" / "howto" / "stream.md").read_text()


@pytest.mark.usefixtures("rough_promises")
def test_the_configuration_is_valid_and_has_the_bill_on_the_page(tmp_path):
    (configuration,) = re.findall(r"^```toml\n(.*?)^```", HOW_TO, re.MULTILINE | re.DOTALL)
    (bill,) = re.findall(r"^    (Estimated monthly use .*)$", HOW_TO, re.MULTILINE)
    (tmp_path / "regions.toml").write_text(configuration)
    done = invoke("config", cwd=tmp_path, STREAM_SECRET="a secret")
    assert done.code == 0, done.stderr
    assert bill in done.stdout
    assert "the smallest plan includes" not in done.stdout
