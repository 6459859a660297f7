"""Prints a version's changes and upgrade steps from the changelog: `release_notes.py VERSION FILES_URL`."""

import re
import sys
from pathlib import Path
from urllib.parse import urljoin

CHANGELOG = Path(__file__).parents[1] / "CHANGELOG.md"


def release_notes(changelog: str, version: str, files_url: str) -> str:
    """Return the notes in Markdown. Their links lead to `files_url`, where the repository's files are.

    Exits if the changelog lacks the changes or the upgrade steps of this version.
    """
    changes, steps = _section(changelog, 2, version), _section(changelog, 3, f"To {version}")
    earlier = "If you skip versions, first follow [their steps](#upgrade-steps)."
    notes = f"{changes}\n\n### Upgrade steps\n\n{earlier}\n\n{steps}"
    return re.sub(r"(?<=\]\()[^)]+", lambda link: urljoin(f"{files_url}/{CHANGELOG.name}", link[0]), notes)


def _section(changelog: str, level: int, title: str) -> str:
    heading = f"{'#' * level} {title}"
    rest = changelog.partition(f"\n{heading}\n")[2]
    text = re.split(rf"^#{{2,{level}}} ", rest, flags=re.MULTILINE)[0].strip()
    if not text:
        sys.exit(f'{CHANGELOG.name} has no text under "{heading}"; add it, and tag that commit')
    return text


if __name__ == "__main__":
    print(release_notes(CHANGELOG.read_text(encoding="utf-8"), *sys.argv[1:]))
