"""Renders the runbooks of `docs/runbooks/` as HTML: what to do when a kind of failure pages."""

import re
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

from markdown_it import MarkdownIt
from markdown_it.token import Token
from markupsafe import Markup

PACKAGE = Path(__file__).parents[2]
RUNBOOKS = PACKAGE / "runbooks" if (PACKAGE / "runbooks").is_dir() else PACKAGE.parent / "docs" / "runbooks"
"""The folder in a wheel, or in the repository."""
NAMES = frozenset(path.stem for path in RUNBOOKS.glob("*.md"))
FIRST_STEPS = "Do now"
"""The section of a runbook that is shown beside an incident."""


@cache
def runbook(name: str) -> Markup:
    """Return the runbook for a kind of failure, such as `undelivered`, as HTML.

    It is empty if there is none.
    """
    return _html(_tokens(name))


@cache
def first_steps(name: str) -> Markup:
    """Return the section `Do now` of the runbook for a kind of failure as HTML.

    It is empty if there is none.
    """
    return _html(list(_section(_tokens(name), FIRST_STEPS)))


def _tokens(name: str) -> list[Token]:
    if name not in NAMES:
        return []
    tokens = _markdown().parse((RUNBOOKS / f"{name}.md").read_text(encoding="utf-8"))
    tokens = [token for token in tokens if token.info != "{toctree}"]
    for number, token in enumerate(tokens):
        if token.type == "heading_open":
            token.attrs["id"] = _anchor(tokens[number + 1].content)
        if token.children:
            token.children = list(_links(token.children))
    return tokens


def _anchor(heading: str) -> str:
    """Return the anchor that GitHub and the site of the manual give a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def _section(tokens: Sequence[Token], title: str) -> Iterator[Token]:
    is_inside = False
    for number, token in enumerate(tokens):
        if token.type == "heading_open" and token.tag == "h2":
            is_inside = tokens[number + 1].content == title
        elif is_inside and tokens[number - 1].type != "heading_open" and token.type != "heading_close":
            yield token


def _links(tokens: Sequence[Token]) -> Iterator[Token]:
    # Links between runbooks lead to the pages here. The page has no other files of the documentation, so it
    # names them.
    file = ""
    for token in tokens:
        if token.type == "link_open":
            href = str(token.attrs["href"])
            path, mark, anchor = href.partition("#")
            if (name := path.removeprefix("../runbooks/").removesuffix(".md")) in NAMES:
                token.attrs["href"] = f"runbook?kind={name}{mark}{anchor}"
            elif not href.startswith("https://"):
                file = path.replace("../", "docs/")
        if not file:
            yield token
        elif token.type == "link_close":
            yield Token("text", "", 0, content=": ")
            yield Token("code_inline", "code", 0, content=file)
            file = ""
        elif token.type != "link_open":
            yield token


@cache
def _markdown() -> MarkdownIt:
    return MarkdownIt("commonmark", {"html": False}).enable("table")


def _html(tokens: Sequence[Token]) -> Markup:
    markdown = _markdown()
    return Markup(markdown.renderer.render(tokens, markdown.options, {}))
