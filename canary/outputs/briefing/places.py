"""Words the scope of a failure for a briefing: the nodes by name, and equal explanations as one sentence."""

from collections.abc import Iterator, Sequence

from canary.events import ASPECTS, UNKNOWN, Aspect, Conjunction, Incident, Kind, Rate, Rule, Scope
from canary.functions import TEXT
from canary.outputs.briefing.federation import direction_words, has_only_remote_receivers, is_between_servers
from canary.outputs.briefing.functions import function_symptom, is_local, nouns_text
from canary.outputs.briefing.suspects import ENDS, end_nodes, explanations, is_link, scope_nodes
from canary.outputs.briefing.wordings import WORDINGS, agreeing, in_tense, names_text
from canary.outputs.scope_words import REGION_RELATIONS, RELATIONS, property_words, relation_words
from canary.outputs.text import EXPLANATIONS_MAX, one_line, percent

MOST = 0.9
"""From this failure rate on, a sentence about a place gives no share. Trials from just before the onset lower the rate."""

_OTHER_NODE = ("same_node", "no")

_BEFORE_RECEIVERS = {Aspect.LOOK: "read from", Aspect.LEAK: "delivered by"}
"""The words before the nodes of the receivers, for the aspects in which they are not `to clients of`."""


def place_sentences(
    scope: Scope, kind: Kind, is_over: bool, function: str = TEXT, is_federated: bool = False
) -> str:
    """Return a sentence for each fault of the scope, such as `Messages sent through us-2 do not arrive`."""
    sentences, earlier = [], list[Rule]()
    for rule in _joined(scope.rules, kind) if function == TEXT and not is_federated else scope.rules:
        if not rule.conjunctions:
            continue
        if function == TEXT and is_federated and is_between_servers(rule, kind):
            sentences.append(_federation_sentence(rule, kind, is_over))
        elif function == TEXT:
            sentences.append(_message_sentence(rule, kind, is_over, _overlaps(rule, earlier)))
            earlier.append(rule)
        elif kind is not Kind.UNMEASURED:
            sentences.append(_probe_sentence(rule, kind, is_over, function))
    return " ".join(dict.fromkeys(sentences))


def _overlaps(rule: Rule, earlier: Sequence[Rule]) -> bool:
    """Return True if an earlier rule has failures between the same nodes. A rule's share leaves those out."""
    senders, receivers = set(rule.sender_nodes), set(rule.receiver_nodes)
    return any(senders & set(one.sender_nodes) and receivers & set(one.receiver_nodes) for one in earlier)


def _joined(rules: Sequence[Rule], kind: Kind) -> Iterator[Rule]:
    """Yield one rule for those that differ only in the node or test user that they name. Its conditions are alternatives."""
    alike: dict[object, list[Rule]] = {}
    for rule in (one for one in rules if one.conjunctions):
        keys = tuple(key for words in explanations(rule) for key, _ in words)
        is_one_end = len(keys) == 1 and keys[0].removesuffix(".node") in ENDS and not _has_share(rule, kind)
        alike.setdefault(keys if is_one_end else rule, []).append(rule)
    for first, *others in alike.values():
        if not others:
            yield first
            continue
        key, _ = first.conjunctions[0][0]
        conditions = tuple(sorted(one.conjunctions[0][0] for one in (first, *others)))
        if key not in ENDS:
            conditions = ((key, UNKNOWN),)  # `end_nodes` then takes the names from the rule's lists of nodes
        nodes = tuple(scope_nodes(Scope((first, *others), first.inside)))
        yield Rule((conditions,), first.inside, sender_nodes=nodes, receiver_nodes=nodes)


def is_partial(inside: Rate) -> bool:
    """Return True if only a part of the trials in a place fail, so that a sentence about it gives the share."""
    return 0 < inside.share < MOST


def _has_share(rule: Rule, kind: Kind) -> bool:
    return ASPECTS[kind] in (Aspect.LIVE, Aspect.SEND) and is_partial(rule.inside)


def _sentence(clause: str) -> str:
    # `str.capitalize` would change the names in the rest of the clause.
    return one_line(f"{clause[0].upper()}{clause[1:]}.")


def _end_text(rule: Rule, conjunction: Conjunction, end: str, with_noun: bool = False) -> str:
    """Name the end `sender` or `receiver` as well as the record permits. Empty if the conjunction does not limit it.

    `with_noun` puts `node` or `nodes` before their names.
    """
    values = dict(conjunction)
    nodes = end_nodes(rule, conjunction, end)
    if users := [value for key, value in conjunction if key == end]:
        # Behind one address, other canaries may meet that node too.
        unknown = agreeing("an unknown node", "one or more unknown nodes", users)
        place = f"{names_text(nodes)} (seen only" if nodes else f"{unknown} (seen"
        return f"{place} by test {agreeing('user', 'users', users)} {names_text(users)})"
    if nodes and with_noun:
        return f"{agreeing('node', 'nodes', nodes)} {names_text(nodes)}"
    if nodes:
        return names_text(nodes)
    build = values.get(f"{end}.build", UNKNOWN)
    if build != UNKNOWN:
        return f"nodes with build {build}"
    if f"{end}.node" in values or f"{end}.build" in values:
        return "an unnamed node"
    return ""


# --- text messages -------------------------------------------------------------------------------------------------


def _federation_sentence(rule: Rule, kind: Kind, is_over: bool) -> str:
    best = rule.conjunctions[0]
    words = ["messages", *property_words(best), direction_words(rule, kind, is_over)]
    if is_partial(rule.inside) and has_only_remote_receivers(best):
        words.insert(0, f"{percent(rule.inside.share)} of")
    return _sentence(" ".join(words))


def _message_sentence(rule: Rule, kind: Kind, is_over: bool, is_rest: bool) -> str:
    clauses = [_clause(rule, conjunction, kind, is_over, is_rest) for conjunction in explanations(rule)]
    clauses = list(dict.fromkeys(clauses))
    if len(clauses) == 1:
        return _sentence(clauses[0])
    if len(clauses) > EXPLANATIONS_MAX:
        clauses = [*clauses[:EXPLANATIONS_MAX], "something else"]
    return _sentence(f"the place is not certain: either {', or '.join(clauses)}")


def _clause(rule: Rule, conjunction: Conjunction, kind: Kind, is_over: bool, is_rest: bool) -> str:
    """Return one explanation, such as `20% of messages to clients of us-2 do not arrive`."""
    if not conjunction:
        return in_tense("all tested nodes [are|were] affected", is_over)
    wording = WORDINGS[kind]
    suffers = in_tense(wording.suffers, is_over)
    senders = _end_text(rule, conjunction, "sender")
    receivers = _end_text(rule, conjunction, "receiver")
    values = dict(conjunction)
    if wording.is_about_clients:
        return f"clients {_client_words(values, senders or receivers)} {suffers}"

    words = ["messages", *property_words(conjunction)]
    if _has_share(rule, kind):
        words.insert(0, f"{percent(rule.inside.share)} of{' the other' if is_rest else ''}")
    if senders:
        words.append(f"sent through {senders}")
    elif "shard" in values and not receivers:
        words.append(f"on {values['shard']}")

    nothing_arrives = kind is Kind.UNDELIVERED and rule.inside.share >= MOST
    is_at_all_other_nodes = _OTHER_NODE in conjunction and not receivers and not is_link(conjunction)
    if nothing_arrives and is_at_all_other_nodes:
        own_node = agreeing(
            "that node", "the node that accepted them", end_nodes(rule, conjunction, "sender")
        )
        words.append(in_tense(f"[reach|reached] only clients of {own_node}", is_over))
    else:
        words += _receiver_words(conjunction, ASPECTS[kind], senders, receivers)
        words.append(suffers)
    return " ".join(words)


def _client_words(values: dict[str, str], nodes: str) -> str:
    words = []
    if place := nodes or values.get("shard"):
        words.append(f"of {place}")
    if region := values.get("receiver.region") or values.get("sender.region"):
        words.append(f"in region {region}")
    return " ".join(words)


def _receiver_words(conjunction: Conjunction, aspect: Aspect, senders: str, receivers: str) -> list[str]:
    values = dict(conjunction)
    if "receiver.region" in values:
        region = f"in region {values['receiver.region']}"
    else:
        region = REGION_RELATIONS.get(values.get("same_region", ""), "")
    relations = relation_words(conjunction)
    other_end = relations[0].other_end if relations else ""

    words = []
    if other_end and receivers and not senders:  # so the relation describes the senders
        words.append(f"sent through {other_end}")
    if place := receivers or other_end:
        words.append(f"{_BEFORE_RECEIVERS.get(aspect, 'to clients of')} {place}")
    elif region:
        words.append("for clients")
    if region:
        words.append(region)
    return words


# --- probed functions ----------------------------------------------------------------------------------------------


def _probe_sentence(rule: Rule, kind: Kind, is_over: bool, function: str) -> str:
    """Return the best explanation, such as `Typing indicators do not arrive at node n2`."""
    clause = f"{function_symptom(function, kind, is_over)} {_probe_place(rule, kind, function)}"
    if is_partial(rule.inside):
        clause += f", in {percent(rule.inside.share)} of the tests"
    return _sentence(clause)


def parts_place_sentences(parts: Sequence[Incident], is_over: bool) -> str:
    """Return a sentence for each place at which some of an incident's functions fail."""
    by_place: dict[str, list[Incident]] = {}
    for part in parts:
        rules = [rule for rule in part.scope.rules if rule.conjunctions and part.kind is not Kind.UNMEASURED]
        if place := " and ".join(_probe_place(rule, part.kind, part.function) for rule in rules):
            by_place.setdefault(place, []).append(part)
    verb = in_tense("[are|were] affected", is_over)
    sentences = [
        _sentence(f"{'they' if len(there) == len(parts) else nouns_text(there)} {verb} {place}")
        for place, there in by_place.items()
    ]
    return " ".join(sentences[:EXPLANATIONS_MAX])


def _probe_place(rule: Rule, kind: Kind, function: str) -> str:
    is_at_one_end = ASPECTS[kind] is Aspect.SEND or is_local(function)
    conjunction = rule.conjunctions[0]
    senders = _end_text(rule, conjunction, "sender", with_noun=True)
    receivers = _end_text(rule, conjunction, "receiver", with_noun=True)
    relations = relation_words(conjunction)
    if _OTHER_NODE in conjunction and (senders or receivers):
        # `from node a to other nodes` is shorter than `from node a between different nodes`.
        relation = RELATIONS[_OTHER_NODE]
        relations.remove(relation)
        senders = senders or relation.other_end
        receivers = receivers or relation.other_end

    words = []
    if senders and not is_at_one_end:
        words.append(f"from {senders} to {receivers}" if receivers else f"from {senders}")
    elif senders or receivers:
        words.append(f"at {senders or receivers}")
    words += [relation.both_ends for relation in relations]
    words += property_words(conjunction)
    return " ".join(words) or "on all tested nodes"
