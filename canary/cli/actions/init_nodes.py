"""Writes the keys of `canary init` for the nodes behind one address: their names, and their number."""

import sys
from collections.abc import Collection, Iterator

import trio

from canary.cli.chat import toml_value
from canary.cli.console import say
from canary.cli.questions import ask_number
from canary.config import Shard
from canary.config.document import NODES_MAX
from canary.drivers.network import Sockets, count_nodes
from canary.drivers.node_names import ObservedAnswers, last_node, name_in_cookie
from canary.judge.coverage import ONE_NODE_HINT

CERTAIN_HEADERS = ("X-Node", "X-Chat-Node")
USUAL_HEADERS = (
    *CERTAIN_HEADERS,
    *("X-Upstream", "X-Upstream-Addr", "X-Backend", "X-Backend-Server", "X-Pod", "X-Pod-Name"),
    *("X-Node-Id", "X-Instance", "X-Instance-Id", "X-Server", "X-Server-Id", "X-Hostname", "X-Served-By"),
)
CACHE_PREFIX = "cache-"
"""Begins the names that Fastly gives its own servers in `X-Served-By`."""

USUAL_COOKIES = (
    *("node", "serverid", "srv", "srv_id", "route", "routeid", "lb", "ingresscookie", "gclb", "__cflb"),
    *("server_id", "arraffinity", "arraffinitysamesite"),
    *("awsalb", "awsalbcors", "awsalbtg", "awsalbtgcors", "awselb", "awselbcors"),
    *(f"awsalbapp-{part}" for part in range(4)),  # a long value is divided among up to four cookies
)
"""The sticky cookies of load balancers, in lower case."""

MANUAL = "docs/howto/one-address.md"
QUESTION = "How many nodes are behind this address, at least? (Enter if you do not know)"


def node_lines(
    shard: Shard, answers: ObservedAnswers, offline: bool, nodes: Collection[str] = ()
) -> list[str]:
    """Return lines for the shard's table, and print what they rest on. Asks only on a terminal.

    `answers` are those of the test connection. `nodes` are those that its sessions have reported.
    """
    entry = shard.entries[0]
    if entry.node or shard.address_per_node:
        return []
    if not (offline or shard.driver.opens_pages) and (count := trio.run(count_nodes, entry.url, Sockets())):
        say(
            f"{entry.url} has {count} private addresses. "
            "Canary takes each for a node, and follows them as they change."
        )
        return [
            "# Remove this line if the addresses of the name in `url` are those of a load balancer.",
            "address_per_node = true",
        ]
    lines, has_names = list(_cookie_lines(answers)), bool(nodes)
    if shard.node_from is None:
        place, is_certain = _place_of_names(answers)
        if is_certain:
            lines.append(f"node_from = {toml_value(place)}")
        elif not has_names:
            lines.append(f"# node_from = {toml_value(place)}  # lets alerts name a node; see {MANUAL}")
        has_names |= is_certain
    if len(nodes) > 1 and not shard.min_nodes:
        count = min(len(nodes), NODES_MAX)
        say(f"{count} nodes have answered. Lower `min_nodes` if the chat may normally have fewer.")
        return [*lines, _minimum_line(count)]
    return [*lines, *_declaration_lines(shard, has_names or shard.node_from is not None)]


def _sticky_cookies(answers: ObservedAnswers) -> list[str]:
    return sorted(name for name in answers.cookies if name.lower() in USUAL_COOKIES)


def _cookie_lines(answers: ObservedAnswers) -> Iterator[str]:
    if names := _sticky_cookies(answers):
        say(f"The cookie {names[0]} seems to keep a client on its node.")
        yield "# Each session begins without these cookies, so that it can reach another node."
        yield f"sticky_cookies = {toml_value(names)}"


def _place_of_names(answers: ObservedAnswers) -> tuple[str, bool]:
    """Return the best value for `node_from`, and whether it is certain enough to be used."""
    places = {
        f"header:{name}": {last_node(headers.get(name, "")) for headers in answers.headers}
        for name in USUAL_HEADERS
    }
    for name in _sticky_cookies(answers):
        places[f"cookie:{name}"] = set(map(name_in_cookie, answers.cookies[name]))
    for place, nodes in places.items():
        if nodes and all(node and not node.startswith(CACHE_PREFIX) for node in nodes):
            kind, _, name = place.partition(":")
            is_certain = len(nodes) > 1 or name in CERTAIN_HEADERS  # one value may be the proxy's own name
            remedy = "" if is_certain else " If so, remove the `#` before `node_from`."
            say(f"The {kind} {name} seems to name the node, such as {min(nodes)}.{remedy}")
            return place, is_certain
    return "header:X-Node", False


def _minimum_line(count: int) -> str:
    return f"min_nodes = {count}  # canary reports if its test clients reach fewer nodes"


def _declaration_lines(shard: Shard, has_names: bool) -> Iterator[str]:
    """Yield the keys that state what is behind the address. Only the operator can declare a single node."""
    if shard.min_nodes or shard.unnamed_nodes:  # given with `--set`
        return
    count = ask_number(QUESTION, NODES_MAX) if sys.stdin.isatty() else 0
    if count:
        yield _minimum_line(count)
    if count == 1 or (count and has_names):
        return
    if has_names:
        say(f"`canary check` is inconclusive unless it reaches two nodes. {ONE_NODE_HINT}")
    elif count:
        say(f"`canary check` is inconclusive until `node_from` names the nodes; see {MANUAL}.")
    else:
        say(
            "No names of nodes were found, so delivery between nodes will not be shown (`unnamed_nodes`). "
            f"If the chat has several, see {MANUAL}."
        )
        yield "unnamed_nodes = true  # accepts that delivery between nodes without names is not shown"
