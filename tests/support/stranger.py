"""What a real user of a chat may write."""

MARK = "zebra"
"""No output of canary may contain this word."""

WORDS = f"{MARK}: I was wrong and cannot come, too many things failed, {MARK}"
"""A text that reads like an error."""

ODD_VALUES = {
    "first half of an emoji": rb'"so sad \ud83d"',
    "second half of an emoji": rb'{"\uDE22":"\ude22\ud83d"}',
    "huge number": b"-1e999",
    "long number": b"9" * 5000,
    "deep lists": b"[" * 200_000 + b"]" * 200_000,
    "deep objects": b'{"a":' * 20_000 + b'"]}"' + b"}" * 20_000,
}
"""JSON that a browser reads, and msgspec does not."""
