"""Joins names into a list for people to read, and counts those for which there is no room."""

from collections.abc import Sequence


def list_text(words: Sequence[str], conjunction: str = "and") -> str:
    """Return all words, such as `a, b and c`."""
    if len(words) < 2:
        return "".join(words)
    return f"{', '.join(words[:-1])} {conjunction} {words[-1]}"


def short_list_text(names: Sequence[str], items_max: int, conjunction: str = "and") -> str:
    """Return a list for a sentence: `a, b and c`, or `a, b and 3 more`.

    The count is one of the `items_max` items.
    """
    if len(names) <= items_max:
        return list_text(names, conjunction)
    return first_names_text(names, items_max - 1, conjunction)


def first_names_text(names: Sequence[str], named_max: int, conjunction: str = "and") -> str:
    """Return up to `named_max` names with commas, and count the others: `a, b`, or `a, b, c and 1 more`."""
    named = ", ".join(names[:named_max])
    if len(names) <= named_max:
        return named
    return f"{named} {conjunction} {len(names) - named_max} more"


def number_text(count: int, noun: str) -> str:
    """Return a number with its noun, such as `1 canary` or `3 canaries`.

    The noun must have a regular plural.
    """
    if count == 1:
        return f"1 {noun}"
    if noun.endswith("y"):
        return f"{count} {noun[:-1]}ies"
    return f"{count} {noun}s"
