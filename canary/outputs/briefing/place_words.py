"""Words a `Place` as the line of a briefing that begins with `Where:`.

The line names what fails, then what works, and then what is known about the network. `[is|was]` has the
present and the past tense. For example:

    Where: messages sent through us-2 (build 1.4). The other tests work.
"""

from canary.events import Doubt, FailingUsers, Form, PathEvidence, PathFinding, Pattern
from canary.judge.place.failing_paths import FailingPaths
from canary.judge.place.place import Place
from canary.lists import first_names_text, short_list_text
from canary.outputs.briefing.functions import function_wording
from canary.outputs.briefing.wordings import (
    NAMES_MAX,
    agreeing,
    in_tense,
    joined,
    names_text,
    regions_text,
    sentences,
)
from canary.outputs.scope_words import REGION_RELATIONS, property_words
from canary.outputs.text import clock_text, one_line, percent

PATHS_MAX, USERS_MAX = 3, 8
"""The line names at most so many `FailingPaths` and so many test users. It counts the others."""

PATTERNS = {
    Form.SPLIT: "between {count} groups of clients, which [do|did] not get each other's messages{nodes}.",
    Form.SCATTERED: "each message [reaches|reached] at most one of {count} groups of clients{nodes}.",
    Form.OLD_DEAF: "on older connections. New ones [get|got] messages.",
    Form.NEW_DEAF: "on new connections. Older ones [get|got] messages.",
    Form.NEW_REFUSED: "",  # the row for connect shows it
}

NETWORK = {
    PathFinding.UNREACHABLE: "No packet that [is|was] sent to the chat [is|was] acknowledged.",
    PathFinding.PARTLY_UNREACHABLE: "No packet to {addresses} [is|was] acknowledged.",
    PathFinding.STUCK: "The packets of some connections [get|got] no answer, while others [pass|passed].",
    PathFinding.LOSSY: "The network [loses|lost] packets: {resent} [are|were] resent or out of order.",
    PathFinding.SLOW: "A round trip on the network [takes|took] {now_ms:.0f} ms, up from {usual_ms:.0f} ms.",
    PathFinding.MUTE: "Packets [are|were] still acknowledged.",
    PathFinding.UNKNOWN: "",
}

DOUBTS = {
    Doubt.CHANCE: "With so few failures, that may be chance.",
    Doubt.ONE_ACCOUNT: "Each failed test [uses|used] the same account, which may be the cause.",
}
"""These stand in place of the words for what works, until the place is certain."""

_COUNTS = {2: "two", 3: "three", 4: "four"}


def place_text(place: Place, is_over: bool, with_builds: bool = True) -> str:
    """Return the line that begins with `Where:`. It is empty if no place was measured."""
    if place.is_way_in:
        return in_tense(
            "Where: at the public address. Clients on the nodes themselves [work|worked].", is_over
        )
    failing = sentences(
        _pattern_text(place.pattern, is_over) if place.pattern else "",
        _users_text(place.users, is_over) if place.users else "",
        _down_text(place, is_over),
    )
    listed = "; ".join(paths_text(paths, with_builds) for paths in place.paths[:PATHS_MAX])
    if further := len(place.paths[PATHS_MAX:]):
        listed += f"; and {further} more"
    if listed and failing:
        failing += f" Also {listed}."
    elif listed:
        failing = f"{listed}."
    network = _network_text(place.network, is_over, follows_place=bool(failing)) if place.network else ""
    text = sentences(failing, _working_text(place, is_over), network)
    return one_line(f"Where: {text}") if text else ""


def _working_text(place: Place, is_over: bool) -> str:
    if place.working:
        return f"{names_text(place.working)} {agreeing('works', 'work', place.working)}."
    if place.doubt and place.paths:
        return in_tense(DOUBTS[place.doubt], is_over)
    return in_tense("The other tests [work|worked].", is_over) if place.others_work else ""


def paths_text(paths: FailingPaths, with_build: bool = True) -> str:
    """Return words such as `messages sent through us-2 (build 1.4)`."""
    functions = short_list_text([function_wording(name).noun for name in paths.functions], NAMES_MAX)
    if paths.is_everywhere:
        return sentences(functions, "on all tested nodes")
    shard = f"of {paths.shard}" if paths.shard and not paths.nodes else ""
    where = sentences(*property_words(paths.properties), _nodes_words(paths), shard, _region_words(paths))
    lacks_noun = bool(where) and not functions
    text = sentences(_heartbeat_noun(paths) if lacks_noun else functions, where)
    if paths.nodes:
        return f"{text} (build {paths.build})" if paths.build and with_build else text
    if paths.is_of_some_clients:
        text = joined(", ", text, "on only some connections")
    if paths.build:
        text = joined(", ", text, f"through build {paths.build}")
    return text


def _heartbeat_noun(paths: FailingPaths) -> str:
    """Return the noun for paths that name no function. Words such as `at us-2` need none."""
    if paths.properties:
        return "messages"
    if paths.at_nodes:
        return ""
    return "clients" if paths.are_calls else "messages"


def _region_words(paths: FailingPaths) -> str:
    from_region = f"from region {paths.sender_region}" if paths.sender_region else ""
    to_region = f"in region {paths.region}" if paths.region else REGION_RELATIONS.get(paths.same_region, "")
    are_clients_named = paths.are_calls or paths.receivers or paths.is_between_nodes
    if to_region and not are_clients_named:
        to_region = f"to clients {to_region}"
    return sentences(from_region, to_region)


def _nodes_words(paths: FailingPaths) -> str:
    if paths.at_nodes:
        return f"at {names_text(paths.at_nodes)}"
    if paths.around:
        return f"to and from {names_text(paths.around)}"
    if not paths.nodes:
        return "between nodes" if paths.is_between_nodes else ""
    unnamed_end = "other nodes" if paths.is_between_nodes else ""
    words = []
    if senders := names_text(paths.senders) or unnamed_end:
        words.append(f"sent through {senders}")
    if receivers := names_text(paths.receivers) or unnamed_end:
        words.append(f"to clients of {receivers}")
    return sentences(*words)


def _down_text(place: Place, is_over: bool) -> str:
    """Return the sentence about nodes that are down or no longer reached. Empty if there are none."""
    if place.is_chat_down:
        return f"on {names_text(place.down)}." if place.down else ""  # the headline states that it is down
    if place.down and place.refuses_logins:
        verb = in_tense(agreeing("[refuses|refused]", "[refuse|refused]", place.down), is_over)
        return f"{names_text(place.down)} {verb} logins."
    if place.down:
        verb = in_tense(agreeing("[is|was]", "[are|were]", place.down), is_over)
        return f"{names_text(place.down)} {verb} down."
    if not place.lost:
        return ""
    names = [node.name for node in place.lost]
    lost_time = clock_text(min(node.wall for node in place.lost))
    if any(node.is_silent for node in place.lost):
        event = f"had stopped answering by {lost_time}"
    else:
        event = f"dropped {agreeing('its', 'their', names)} connections at {lost_time}"
    return f"{names_text(names)} {event}, and {agreeing('has', 'have', names)} not been reached since."


def _pattern_text(pattern: Pattern, is_over: bool) -> str:
    if pattern.confining_nodes:
        reach = in_tense("[reach|reached]", is_over)
        return f"the missing messages {reach} only clients of {names_text(pattern.confining_nodes, 'or')}."
    groups = pattern.groups
    nodes = ""
    has_nodes_for_each_group = all(groups)
    if has_nodes_for_each_group:
        nodes = ": " + first_names_text([f"one on {names_text(group)}" for group in groups], NAMES_MAX)
    count = _COUNTS.get(len(groups), len(groups))
    return in_tense(PATTERNS[pattern.form], is_over).format(count=count, nodes=nodes)


def _users_text(users: FailingUsers, is_over: bool) -> str:
    names = short_list_text([one_line(name) for name in users.names], USERS_MAX)
    return sentences(
        f"test {agreeing('client', 'clients', users.names)} {names}.",
        f"Canary no longer tests {names_text(users.untested)}." if users.untested else "",
        in_tense("Other users [work|worked] through the same nodes.", is_over),
    )


def _network_text(path: PathEvidence, is_over: bool, follows_place: bool) -> str:
    found = in_tense(NETWORK[path.finding], is_over).format(
        addresses=names_text(path.addresses, "or"),
        resent=percent(path.resent_share),
        now_ms=1000 * path.round_trip_s,
        usual_ms=1000 * path.usual_round_trip_s,
    )
    works = in_tense("[works|worked]", is_over)
    elsewhere = f"From {names_text(path.works_from)} it {works}." if path.works_from else ""
    if follows_place or not (found or elsewhere):
        return sentences(elsewhere, found)
    return sentences(f"seen from {regions_text(path.regions)}.", elsewhere, found)
