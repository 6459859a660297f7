"""The notes of a release have the changes and the upgrade steps of its version."""

import pytest

from canary import __version__
from tools.release_notes import CHANGELOG, release_notes

FILES_URL = "https://git.example/blob/v2.0"
TWO_VERSIONS = """\
# Changelog
## 2.0
### New
[A page](docs/page.md), and [a site](https://site.example).
## 1.0
An old change.
## Upgrade steps
### To 2.0
A new step.
### To 1.0
An old step.
"""


def test_the_notes_have_only_their_version_and_whole_links():
    assert release_notes(TWO_VERSIONS, "2.0", FILES_URL).split("\n\n") == [
        f"### New\n[A page]({FILES_URL}/docs/page.md), and [a site](https://site.example).",
        "### Upgrade steps",
        f"If you skip versions, first follow [their steps]({FILES_URL}/CHANGELOG.md#upgrade-steps).",
        "A new step.",
    ]


@pytest.mark.parametrize("heading", ["## 2.0", "### To 2.0"])
def test_a_heading_that_still_reads_unreleased_stops_the_release(heading):
    changelog = TWO_VERSIONS.replace(heading, heading.replace("2.0", "Unreleased"))
    with pytest.raises(SystemExit, match=f'no text under "{heading}"'):
        release_notes(changelog, "2.0", FILES_URL)


def test_the_changelog_has_the_notes_of_the_present_version():
    assert "### Upgrade steps" in release_notes(CHANGELOG.read_text(), __version__, FILES_URL)
