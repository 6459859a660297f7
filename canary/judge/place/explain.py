"""Finds the scope of a failure from the failure rates of its cells. The terms are in `scope.py`.

`explain` uses no routes, times, alarms or kinds of failure. A conjunction becomes a rule if two failure
rates, one inside it and one outside, are much likelier than a single rate for all cells. Each literal has a
price, so that chance does not produce rules.

For fast counting, a set of cells is an int with one bit for each cell. The *extension* of a conjunction is
the set of cells in which it holds. `CellCounts` adds up the trials of any set, and `CellTable` searches.

Of many channels, those that fail more often than the others form one literal, `channel=a,b,c`.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from functools import reduce
from heapq import nlargest
from itertools import combinations, product
from math import comb, inf, log
from operator import and_, attrgetter, or_

from canary.events import UNKNOWN, Aspect, Conjunction, Labels, Literal, Rate, Rule, Scope
from canary.judge.place.scope import (
    ATTRIBUTES,
    ATTRIBUTES_OF,
    RULES_MAX,
    SENDER_ATTRIBUTES,
    SHAPE_ATTRIBUTES,
    Cells,
    gain,
    rated,
)
from canary.judge.record.rates import contrast, log_likelihood

FEW_CHANNELS = 2
"""While no shard has more channels, each is a condition like any other."""

CHANNELS_MARGIN = 2.0
"""How much better than chance a set of channels must explain the failures, as a natural logarithm."""


def channel_reader(cells: Cells) -> Callable[[Labels], str]:
    """Return a function that gives the value of the literal on the channel that a cell meets, if any."""
    channels = {(labels.shard, labels.shape.channel) for labels in cells}
    channels_by_shard = Counter(shard for shard, _ in channels)
    if max(channels_by_shard.values()) <= FEW_CHANNELS:
        return ATTRIBUTES["channel"]
    broken = _broken_channels(_heartbeats_by_channel(cells))
    value = ",".join(sorted(broken, key=lambda channel: (len(channel), channel)))
    return lambda labels: value if labels.shape.channel in broken else ""


def _heartbeats_by_channel(cells: Cells) -> dict[str, Rate]:
    """Return for each channel how many of its heartbeats have failed.

    Each of many channels carries few heartbeats. Counted by deliveries, one that all receivers miss would
    look like a broken channel. The worst receiver stands for all, because cells do not name their heartbeats.
    """
    by_sender = defaultdict[tuple[str, str], defaultdict[str, list[Rate]]](lambda: defaultdict(list))
    for labels, rate in cells.items():
        by_sender[labels.shape.channel, labels.sender.canary][labels.receiver.canary].append(rate)
    by_channel = defaultdict[str, list[Rate]](list)
    for (channel, _), by_receiver in by_sender.items():
        rates = [Rate.sum_of(parts) for parts in by_receiver.values()]
        worst = Rate(max(rate.missed for rate in rates), max(rate.total for rate in rates))
        by_channel[channel].append(worst)
    return {channel: Rate.sum_of(rates) for channel, rates in by_channel.items() if channel}


def _broken_channels(rates: Mapping[str, Rate]) -> set[str]:
    """Return the worst channels if they fail more often than the others.

    The channels with at least two failures are sorted by their rates. The worst one is tried, then the worst
    two, and so on. The score is as in `CellTable._score`, except that the price of a set is the logarithm of
    the number of sets of its size: 2 of 10 channels can be chosen in 45 ways, and chance makes some look bad.
    """
    # In a spot check a channel has only one or two heartbeats. There it is enough that a few channels have
    # nothing but failures and the others have none: any other label would fit worse.
    failing = {name for name, rate in rates.items() if rate.missed}
    if len(failing) <= RULES_MAX and all(rates[name].missed == rates[name].total for name in failing):
        return failing
    whole = Rate.sum_of(rates.values())
    worst = sorted((name for name in rates if rates[name].missed > 1), key=lambda name: -rates[name].share)
    best, best_score = set[str](), CHANNELS_MARGIN
    for size in range(1, len(worst) + 1):
        inside = Rate.sum_of(rates[name] for name in worst[:size])
        rest = Rate(whole.missed - inside.missed, whole.total - inside.total)
        score = contrast(inside, rest) - log(comb(len(rates), size)) - 0.5 * log(whole.total)
        if score > best_score:
            best, best_score = set(worst[:size]), score
    return best


DEPTH_MAX = 3
"""Most conditions in a rule."""

BEAM = 24
"""Width of the beam search: how many of the best pairs of conditions are extended by a third."""

LITERALS_MAX = 64
"""Most different sets of cells that are tried as conditions, those with the most failures first.

This limits the time of an evaluation, whatever names a shard gives to its nodes.
"""

NAMES_MAX = 4 * LITERALS_MAX
"""Most conditions that describe these sets. Several may describe one set, such as a node and its only
canary."""


class CellCounts:
    """The trials and failures of each cell, and the extension of each literal on the attributes `names`.

    Numbers are stored as bit *planes*: for each binary digit, the set of cells whose number has a one there.
    If three cells have 1, 2 and 3 failures, the planes are 0b110 (twos) and 0b101 (ones). A sum over any set
    of cells then takes one `&` and one `bit_count` for each plane.
    """

    def __init__(self, cells: Cells, names: Sequence[str], ignored_values: Collection[str]) -> None:
        self._missed = _planes([rate.missed for rate in cells.values()])
        self._total = _planes([rate.total for rate in cells.values()])
        self.every_cell = (1 << len(cells)) - 1
        self.failed_cells = reduce(or_, self._missed, 0)
        """The cells that have at least one failure."""
        self.literals = {
            (name, value): extension
            for (name, value), extension in _literals(cells, self._missed, names).items()
            if value not in ignored_values
        }

    def missed(self, extension: int) -> int:
        return _count(extension, self._missed)

    def rate(self, extension: int) -> Rate:
        return Rate(_count(extension, self._missed), _count(extension, self._total))


class CellTable:
    """The search within one set of cells, `searched`. A table never changes.

    `best` finds the cells in which failures stand out, `descriptions` names them, and `without` returns the
    table for the next search. `tolerated_loss` is the failure rate of a healthy shard.
    """

    def __init__(self, counts: CellCounts, searched: int, tolerated_loss: float) -> None:
        self.counts = counts
        self._searched = searched
        self._tolerated_loss = tolerated_loss
        self.all = counts.rate(searched)
        # A literal that holds in all of these cells, or in none, separates nothing.
        separating = {cells & searched for cells in counts.literals.values()} - {searched, 0}
        most_missed = nlargest(LITERALS_MAX, separating, key=lambda cells: (counts.missed(cells), cells))
        self._extensions = set(most_missed)
        """The extensions of the literals that are tried. `_literals` has these by literal."""
        self._literals = {
            literal: cells & searched
            for literal, cells in counts.literals.items()
            if cells & searched in self._extensions
        }
        self._single_rate = log_likelihood(self.all, self.all.share) + 0.5 * log(max(self.all.total, 1))
        """What two rates must beat in `_score`: the log-likelihood of one rate, plus the price of another."""
        self._price = log(max(len(self._extensions), 1))
        """What each literal takes from the score of a conjunction."""

    def without(self, extension: int) -> CellTable:
        return CellTable(self.counts, self._searched & ~extension, self._tolerated_loss)

    def best(self) -> int | None:
        """Return the set of cells in which failures stand out most, or None if they stand out nowhere."""
        # All single conditions and all pairs are tried, and the best pairs are combined with a third
        # condition.
        scores: dict[int, float] = {}
        level = {self._searched}
        for depth in range(1, DEPTH_MAX + 1):
            narrower = {base & literal for base, literal in product(level, self._extensions)}
            unscored = narrower - scores.keys()
            level = {extension for extension in unscored if extension & self.counts.failed_cells}
            scores |= {extension: self._score(extension, depth) for extension in level}
            if depth >= 2:
                level = set(nlargest(BEAM, level, key=scores.__getitem__))
        if not scores:
            return None
        # Among equal scores the smallest int wins, so that the result depends only on the cells.
        best = max(scores, key=lambda extension: (scores[extension], -extension))
        return best if scores[best] > 0 else None

    def parts(self, extension: int, most: int) -> list[int]:
        """Split `extension` into up to `most` smaller sets that have all its failures. Else return it alone.

        If two of a shard's three nodes are broken, `best` may find the whole shard, because that needs only
        one literal. A search within the shard then finds the two nodes, and leaves no failure over.
        """
        whole = self.counts.rate(extension)
        if whole.missed == whole.total:
            return [extension]
        rest = CellTable(self.counts, extension, self._tolerated_loss)
        parts: list[int] = []
        while len(parts) < most and (part := rest.best()) is not None:
            parts.append(part)
            rest = rest.without(part)
        is_rest_clean = not rest.all.missed
        if is_rest_clean and len(parts) > 1 and all(self.descriptions(part) for part in parts):
            return parts
        return [extension]

    def _score(self, extension: int, depth: int) -> float:
        """Return how much better two failure rates, inside and outside these cells, fit than a single rate.

        It is the logarithm of a likelihood ratio, less two prices for what would fit better by mere chance:

            the second rate                half the logarithm of the trials (Bayesian information criterion)
            each of the `depth` literals   the logarithm of the number of literals from which it was chosen

        If 20 of 20 trials fail inside and 0 of 40 outside, the log-likelihood is about 0 with two rates, and
        -38 with one. The second rate costs 2, and one literal of 8 costs 2, so the score is 34.
        """
        inside = self.counts.rate(extension)
        rest = Rate(self.all.missed - inside.missed, self.all.total - inside.total)
        inside_share, rest_share = inside.share, rest.share
        if inside_share <= rest_share:
            return -inf
        two_rates = log_likelihood(inside, inside_share)
        # The rate assumed for the rest is at least that of a healthy shard.
        two_rates += log_likelihood(rest, max(rest_share, self._tolerated_loss))
        return two_rates - self._single_rate - depth * self._price

    def descriptions(self, extension: int) -> list[Conjunction]:
        """Return the shortest conjunctions that hold in exactly these cells. A result of `best` has some."""
        # Only literals that hold in every cell of `extension` can be part of its description.
        holding = {literal: cells for literal, cells in self._literals.items() if extension & ~cells == 0}
        for depth in range(1, DEPTH_MAX + 1):
            exact = []
            for literals in combinations(holding, depth):
                if reduce(and_, (holding[literal] for literal in literals)) == extension:
                    exact.append(tuple(sorted(literals, key=_written_order)))
            if exact:
                return exact
        return []


def _literals(cells: Cells, missed: list[int], names: Iterable[str]) -> dict[Literal, int]:
    """Return the extension of each literal on the attributes `names`. `missed` are the planes of failures."""
    # There are about as many cells as paths times shapes, so each attribute is read once for each path or
    # each shape. A shape is a heartbeat's channel, size and alphabet.
    by_shape = _groups(cells, attrgetter("shape"))
    by_path = _groups(cells, attrgetter("shard", "sender", "receiver", "session"))
    extensions: defaultdict[Literal, int] = defaultdict(int)
    for name in names:
        read = channel_reader(cells) if name == "channel" else ATTRIBUTES[name]
        groups = by_shape if name in SHAPE_ATTRIBUTES else by_path
        for labels, group in groups:
            if value := read(labels):
                extensions[name, value] |= group
    most_missed = nlargest(NAMES_MAX, extensions, key=lambda literal: _count(extensions[literal], missed))
    return {literal: extensions[literal] for literal in most_missed}


def _groups(cells: Cells, key: Callable[[Labels], Hashable]) -> list[tuple[Labels, int]]:
    """Return, for each value of `key`, the labels of one cell that has it and the set of all such cells."""
    groups: defaultdict[Hashable, int] = defaultdict(int)
    for bit, value in enumerate(map(key, cells)):
        groups[value] |= 1 << bit
    labels_by_bit = list(cells)
    return [(labels_by_bit[group.bit_length() - 1], group) for group in groups.values()]


def _planes(numbers: list[int]) -> list[int]:
    """Return the bit planes of one number for each cell, the highest digit first."""
    planes = []
    for digit in reversed(range(max(numbers, default=0).bit_length())):
        # Parsing a binary number is faster than setting one bit after the other.
        bits = "".join(["01"[number >> digit & 1] for number in reversed(numbers)])
        planes.append(int(bits, 2))
    return planes


def _count(extension: int, planes: list[int]) -> int:
    """Return the sum of the numbers of the cells in `extension`, from their binary digits."""
    number = 0
    for plane in planes:
        number = 2 * number + (extension & plane).bit_count()
    return number


def _written_order(literal: Literal) -> int:
    return list(ATTRIBUTES).index(literal[0])


PREFERENCE = (
    "sender.build",
    "same_node",
    "same_region",
    "shard",
    "receiver.build",
    "same_build",
    "sender.region",
    "receiver.region",
    "sender.node",
    "receiver.node",
    "channel",
    "size",
    "text",
    "session",
    "sender",
    "receiver",
)
"""Order of equivalent explanations: the one whose attributes come first here is named first.

*   Builds come first. They differ during a rollout only, and then the change is the likely cause.
*   Relations between places come before single nodes: a relation is a cause, a list of nodes is its effect.
*   Properties of the message come after all places, because in the first seconds a place has received few
    kinds of messages.
*   A single canary comes last. If it is the only one on its node, the node is the likelier cause.
"""


def explain(
    cells: Cells, tolerated_loss: float, aspect: Aspect = Aspect.LIVE, ignored: Collection[str] = ()
) -> Scope:
    """Find out what the failed trials have in common, such as `sender.node=us-1`.

    Returns up to three rules, one for each fault. Trials that meet a rule fail significantly more often than
    others. If trials fail at the same rate everywhere, there is one rule without a condition. If nothing
    stands out, there is no rule.

    Args:
        tolerated_loss: the failure rate, 0 to 1, of a healthy shard.
        aspect: decides which labels are compared.
        ignored: attributes that are not compared.
    """
    counted = {labels: rate for labels, rate in cells.items() if rate.total}
    if not counted:
        return Scope((), Rate(0, 0))
    # A call that no node has answered has an unknown node and build. That is an effect of its failure, so
    # "unknown" must not become a condition.
    ignored_values = [UNKNOWN] if aspect in (Aspect.SESSION, Aspect.CONNECT, Aspect.READ, Aspect.SEND) else []
    names = [name for name in ATTRIBUTES_OF[aspect] if name not in ignored]
    counts = CellCounts(counted, names, ignored_values)
    table = CellTable(counts, counts.every_cell, tolerated_loss)
    rules = _find_rules(table, aspect)
    if any(_names_sender_and_its_node(rule.conjunctions[0]) for rule in rules):
        # Senders take turns, so it is chance which of them has used the node while it failed.
        return explain(cells, tolerated_loss, aspect, ignored=[*ignored, "sender"])
    if not rules and _fails_everywhere(table.all, tolerated_loss):
        everywhere: Conjunction = ()
        return Scope((Rule((everywhere,), table.all),), Rate(0, 0))
    return rated(Scope(tuple(rules), Rate(0, 0)), counted)


def _find_rules(table: CellTable, aspect: Aspect) -> list[Rule]:
    """Find one rule after the other. The cells of each are left out of the next search."""
    rules: list[Rule] = []
    while len(rules) < RULES_MAX:
        extension = table.best()
        if extension is None:
            break
        for part in table.parts(extension, RULES_MAX - len(rules)):
            descriptions = sorted(table.descriptions(part), key=_preference)
            if aspect is Aspect.LEAK:
                # The receiver's node decides to which channels its clients belong. So it is the likelier
                # cause of a leak, and descriptions that name a sender come last.
                descriptions.sort(key=_names_sender)
            rules.append(Rule(tuple(descriptions), table.counts.rate(part)))
            table = table.without(part)
    return rules


def _fails_everywhere(rate: Rate, tolerated_loss: float) -> bool:
    """Return True if all trials together fail so often that this is worth the price of a rule."""
    # The prices of one literal and of a second rate, as in `CellTable._score`.
    price = log(len(ATTRIBUTES)) + 0.5 * log(rate.total)
    return gain(rate, tolerated_loss) > price


def _preference(conjunction: Conjunction) -> tuple[bool, list[int], Conjunction]:
    """Return the key by which equivalent conjunctions are sorted, the best first."""
    # A canary that never had a session has met no build. That is an effect of its failure.
    has_unknown = any(value == UNKNOWN for _, value in conjunction)
    return has_unknown, sorted(PREFERENCE.index(name) for name, _ in conjunction), conjunction


def _names_sender(conjunction: Conjunction) -> bool:
    return any(name in SENDER_ATTRIBUTES for name, _ in conjunction)


def _names_sender_and_its_node(conjunction: Conjunction) -> bool:
    names = {name for name, _ in conjunction}
    return "sender" in names and "sender.node" in names
