"""Limits the size of dictionaries whose keys come from outside, so that they cannot fill the memory."""


def put_bounded[Key, Value](table: dict[Key, Value], key: Key, value: Value, size_max: int) -> None:
    """Set `table[key]`, and delete the oldest key if there are more than `size_max`.

    A known key keeps its age.
    """
    table[key] = value
    if len(table) > size_max:
        del table[next(iter(table))]
