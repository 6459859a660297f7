"""Asks questions on the terminal. They go to standard error, because standard output may be JSON."""

import sys
from collections.abc import Sequence
from typing import Any

import click

from canary.cli.console import fitted
from canary.config import Secret


def ask_text(question: str, default: str | None = None, choices: Sequence[str] = ()) -> str:
    """Return the answer. Without a `default`, an empty one is refused."""
    question += f" ({', '.join(choices)})" if choices else ""
    question += f" [{default}]" if default else ""
    return _prompt(question, default, click.Choice(choices) if choices else click.STRING)


def ask_number(question: str, most: int) -> int:
    """Return a number up to `most`, or 0 for an empty answer."""
    return int(_prompt(question, "0", click.IntRange(0, most)))


def ask_secret(question: str, before: Secret | None = None) -> Secret:
    question += f" (not shown{'; Enter keeps the last one' if before else ''})"
    return Secret(_prompt(question, before.reveal() if before else None, click.STRING, is_hidden=True))


def _prompt(question: str, default: str | None, kind: click.ParamType[Any], is_hidden: bool = False) -> str:
    answer = click.prompt(
        fitted(f"{question}:", sys.stderr),
        default,
        hide_input=is_hidden,
        type=kind,
        prompt_suffix=" ",
        show_default=False,
        show_choices=False,
        err=True,
    )
    return str(answer).strip()
