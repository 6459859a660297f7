"""The words for each condition of a scope. To add a condition, add it here for both of its readers.

The statistics of an incident (`text.py`) use the exact terms.
A briefing (`briefing/place_words.py`) uses words for a person on call.
The results contain names from the chat, so the caller must pass them through `one_line`.
"""

from typing import NamedTuple

from canary.events import ASPECTS, Aspect, Conjunction, Kind, Literal
from canary.lists import short_list_text

CHANNELS_NAMED = 8


class PropertyWords(NamedTuple):
    """The words that follow `messages` for a condition that is not about a place."""

    exact: str
    plain: str


PROPERTIES: dict[Literal, PropertyWords] = {
    ("size", "large"): PropertyWords("larger than 4 kB", "larger than 4 kB"),
    ("size", "small"): PropertyWords("smaller than 4 kB", "smaller than 4 kB"),
    ("text", "unicode"): PropertyWords("with letters beyond ASCII", "with non-ASCII text"),
    ("text", "ascii"): PropertyWords("in nothing but ASCII", "with only ASCII text"),
    ("session", "old"): PropertyWords("older than a minute", "to connections older than a minute"),
    ("session", "new"): PropertyWords("younger than a minute", "to connections younger than a minute"),
}


REGION_RELATIONS = {"no": "in other regions", "yes": "in the sender's region"}
"""The words of a briefing for the receivers, by the value of `same_region`."""


def channel_words(value: str) -> str:
    """Describe a condition on the channel: `in channel a`, or `in channels a, b and c`.

    Commas separate the names in `value`.
    """
    names = value.split(",")
    noun = "channel" if len(names) == 1 else "channels"
    return f"in {noun} {short_list_text(names, CHANNELS_NAMED)}"


def property_words(conjunction: Conjunction) -> tuple[str, ...]:
    """Return the words of a briefing for each condition other than a place, such as `larger than 4 kB`."""
    words = []
    for key, value in conjunction:
        if key == "channel":
            words.append(channel_words(value))
        elif (key, value) in PROPERTIES:
            words.append(PROPERTIES[key, value].plain)
    return tuple(words)


# --- the exact terms ----------------------------------------------------------------------------------------

NOUNS = {Aspect.SESSION: "sessions", Aspect.CONNECT: "new sessions", Aspect.READ: "reads"}
"""What fails, for the aspects whose trials are not messages."""


class _Phrase(NamedTuple):
    verb: str
    """The verb that the words follow: `accepted` in `accepted on node a`.

    If it is empty, they follow the noun.
    """
    words: str
    """`{}` stands for the value of the condition."""


def _message_phrases(sender_verb: str, preposition: str, receiver_verb: str) -> dict[str, _Phrase]:
    # The order of the verbs here is their order in a text.
    return {
        "shard": _Phrase("", "on shard {}"),
        "size": _Phrase("", "{}"),
        "text": _Phrase("", "{}"),
        "session": _Phrase("", "to sessions {}"),
        "sender": _Phrase("", "from the test client {}"),
        "sender.region": _Phrase("sent", "from region {}"),
        "sender.node": _Phrase(sender_verb, preposition + " node {}"),
        "sender.build": _Phrase(sender_verb, preposition + " build {}"),
        "receiver.node": _Phrase(receiver_verb, "on node {}"),
        "receiver.build": _Phrase(receiver_verb, "on build {}"),
        "receiver.region": _Phrase(receiver_verb, "in region {}"),
        "receiver": _Phrase("", "to the test client {}"),
    }


_DELIVERIES = _message_phrases("accepted", "on", "received")
_UNMEASURED = _message_phrases("sent", "to", "expected")
_LOOKUPS = _message_phrases("accepted", "on", "asked for") | {
    "receiver": _Phrase("asked for", "by the test client {}")
}
_LEAKS = _DELIVERIES | {"receiver": _Phrase("received", "by the test client {}")}
# A send has no receiver. Its labels for that end describe the sender's own session.
_SENDS = _message_phrases("sent", "to", "") | {
    "session": _Phrase("", "from sessions {}"),
    "receiver": _Phrase("", "from the test client {}"),
    "receiver.node": _Phrase("", "from sessions on node {}"),
    "receiver.build": _Phrase("", "from sessions on build {}"),
    "receiver.region": _Phrase("", "from sessions in region {}"),
}
_SESSIONS = {
    "shard": _Phrase("", "on shard {}"),
    "session": _Phrase("", "{}"),
    "sender": _Phrase("", "of the test client {}"),
    "sender.node": _Phrase("", "on node {}"),
    "sender.build": _Phrase("", "on build {}"),
    "sender.region": _Phrase("", "from region {}"),
    "receiver": _Phrase("", "of the test client {}"),
    "receiver.node": _Phrase("", "on node {}"),
    "receiver.build": _Phrase("", "on build {}"),
    "receiver.region": _Phrase("", "from region {}"),
}
_PHRASES = {
    Aspect.LIVE: _DELIVERIES,
    Aspect.ARRIVAL: _DELIVERIES,
    Aspect.LOOK: _LOOKUPS,
    Aspect.LEAK: _LEAKS,
    Aspect.SEND: _SENDS,
    Aspect.SESSION: _SESSIONS,
    Aspect.CONNECT: _SESSIONS,
    Aspect.READ: _SESSIONS,
}


def exact_words(conjunction: Conjunction, kind: Kind, noun: str) -> str:
    """Return `noun` with all conditions.

    An example is `messages larger than 4 kB, accepted on node a and received on node b`.
    """
    if not conjunction:
        return f"all {noun}"
    phrases = _UNMEASURED if kind is Kind.UNMEASURED else _PHRASES[ASPECTS[kind]]
    # A relation describes the end that no other condition names: `received on another node`, or
    # `accepted on another node`.
    named_ends = {key.partition(".")[0] for key, _ in conjunction}
    other_end = "sender" if "receiver" in named_ends and "sender" not in named_ends else "receiver"

    words_by_verb: dict[str, list[str]] = {phrase.verb: [] for phrase in phrases.values()}
    for literal in conjunction:
        verb, words = _phrase(literal, phrases, other_end)
        if words not in words_by_verb[verb]:
            words_by_verb[verb].append(words)

    attributes = words_by_verb.pop("")
    subject = " ".join([noun, *attributes])
    clauses = [f"{verb} {' '.join(words)}" for verb, words in words_by_verb.items() if words]
    if not clauses:
        return subject
    separator = ", " if attributes else " "
    return subject + separator + " and ".join(clauses)


def _phrase(literal: Literal, phrases: dict[str, _Phrase], other_end: str) -> _Phrase:
    key, value = literal
    if key.startswith("same_"):
        label = key.removeprefix("same_")
        verb, words = phrases[f"{other_end}.{label}"]
        relation = "the same" if value == "yes" else "another"
        return _Phrase(verb, words.replace(label + " {}", f"{relation} {label}"))
    if key == "channel":
        return _Phrase("", channel_words(value))
    if key == "user":
        names = value.split(",")
        noun = "test client" if len(names) == 1 else "test clients"
        return _Phrase("", f"of the {noun} {short_list_text(names, CHANNELS_NAMED)}")
    if key not in phrases:
        return _Phrase("", f"with {key} {value}")
    verb, words = phrases[key]
    value_words = PROPERTIES[literal].exact if literal in PROPERTIES else value
    return _Phrase(verb, words.replace("{}", value_words))
