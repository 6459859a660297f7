"""Words an `Advice` as the line of a briefing that begins with `Next:`."""

from canary.judge.coverage import remedy_text
from canary.judge.people import PEOPLE_REMEDY
from canary.outputs.briefing.advice import Advice, Findings, Remedy
from canary.outputs.briefing.functions import function_wording
from canary.outputs.briefing.next_step import advice_without_rollout
from canary.outputs.briefing.wordings import names_text, regions_text
from canary.outputs.text import one_line

WORDS = {
    Remedy.ROLL_BACK: "roll back {names}",
    Remedy.UNDO_ROLLOUT: "undo the rollout of {names}",
    Remedy.TAKE_OUT: "take {names} out of the load balancer, and close the connections there",
    Remedy.CLOSE_CONNECTIONS: (
        "close the connections on {names}: it is no longer listed, but its clients are still connected"
    ),
    Remedy.CHECK_LOST_NODE: "check {names}, and whether the load balancer still sends clients there",
    Remedy.READ_LOGS: "read the logs of {names}",
    Remedy.FIND_RESTARTING: "compare the uptimes of the nodes, and read the logs of the youngest",
    Remedy.CHECK_SERVERS: "check the nodes, any proxy in front of them, and the services that they use",
    Remedy.CHECK_SHARED: "check the services that all nodes use",
    Remedy.CHECK_NODE_LINKS: "check how the nodes pass messages to each other",
    Remedy.CHECK_FEDERATION: "check the federation between {names}: DNS, certificate and firewall",
    Remedy.CHECK_ROOMS_SERVER: "check {names}, the other server that has the rooms, and the connection to it",
    Remedy.CHECK_NETWORK: "check the network from {names} to the chat",
    Remedy.CHECK_REGION: "check what only the clients in {names} use: their network, a proxy or a node",
    Remedy.TRY_ELSEWHERE: "try the chat from outside {names}, because dead machines look like a dead network",
    Remedy.RENEW_CERTIFICATE: "check the chat's certificate: its dates, names and issuer",
    Remedy.CHECK_HTTP2: "check HTTP/2 at the load balancer or CDN: browsers use it, and HTTP/1.1 works",
    Remedy.CHECK_DNS: "check the DNS records of the chat's name",
    Remedy.CHECK_PODS: "check the pods' number, events and readiness checks, and the Service's selector",
    Remedy.CHECK_SELECTOR: "compare the Service's selector with the pods' labels, and check their number",
    Remedy.CHECK_WAY_IN: (
        "check the ingress or load balancer, and where it sends clients: "
        "in Kubernetes, the selector and `targetPort` of the Service"
    ),
    Remedy.CHECK_RATE_LIMIT: "check the rate limits of the chat and its proxy",
    Remedy.SLOW_DOWN: "if this rate limit is intended, give canary a longer `period`; else check the limiter",
    Remedy.CHECK_LOGIN: "check the chat's login service, and whether canary's secret was changed",
    Remedy.CHECK_SCRIPT: "open the page, and read the error in the browser's console",
    Remedy.CHECK_DESCRIPTION: (
        "if this description has worked before, read the chat's logs; "
        "else compare {names} with what a browser sends and gets"
    ),
    Remedy.CHECK_FUNCTION: "check {names}",
    Remedy.CHECK_ACCOUNTS: "find what these users share, such as a partition of the user database",
    Remedy.RECONNECT_CLIENTS: "make clients reconnect, and check what has ended their subscriptions",
    Remedy.CHECK_SUBSCRIPTIONS: "check how new connections subscribe; a restart would end those that work",
    Remedy.TEST_NODES: "test {names} directly",
    Remedy.TEST_OLD_CLIENT: "check a client that has stayed connected, or make all clients reconnect",
    Remedy.CHECK_TEST_CLIENTS: "check that the test clients can connect and send",
    Remedy.REACH_MORE_NODES: "",  # `remedy_text` has the words
    Remedy.REMOVE_PEOPLE: PEOPLE_REMEDY,
    Remedy.CHECK_PROXY: "check the proxy in front of the chat, and whether each node accepts connections",
    Remedy.AWAIT_TESTS: "wait for canary's next message, which shows whether removing {names} has helped",
    Remedy.CHECK_TIME_LIMIT: "find the time limit on connections, such as a timeout of the load balancer",
    Remedy.CHECK_ROLLOUT: "check whether the rollout is being undone, because its nodes are being replaced",
    Remedy.TRY_OTHER_ACCOUNT: "try {names} with another account, and read the logs there",
    Remedy.READ_CHAT_LOGS: "read the chat's logs from when this began, and find what changed then",
}
"""`{names}` stands for the names of the advice."""

_WITH_SHARED_PARTS = frozenset({Remedy.CHECK_SERVERS, Remedy.CHECK_SHARED, Remedy.CHECK_NODE_LINKS})
"""The actions whose words end with what the nodes share, such as `(on Synapse: Redis)`."""


def advice_text(advice: Advice | None, findings: Findings) -> str:
    """Return the line that begins with `Next:`. It is empty without advice."""
    if advice is None:
        return ""
    if advice.action is Remedy.REACH_MORE_NODES and findings.coverage:
        remedy = remedy_text(findings.coverage)
        return f"Next: {remedy[0].lower()}{remedy[1:]}"
    rollout = findings.suspects.rollout
    if rollout and advice == Advice(Remedy.UNDO_ROLLOUT):
        otherwise = _advice_words(advice_without_rollout(findings, rollout), findings)
        of_pods = f" of StatefulSet {rollout.stateful_set}" if rollout.stateful_set else ""
        return one_line(f"Next: if that was a rollout{of_pods}, undo it. If not, {otherwise}.")
    words = _advice_words(advice, findings)
    if rollout and advice.action is Remedy.CHECK_ROLLOUT:
        words += f". If not, {_advice_words(advice_without_rollout(findings, rollout), findings)}"
    return one_line(f"Next: {words}.")


def _advice_words(advice: Advice, findings: Findings) -> str:
    words = WORDS[advice.action].format(names=_names_words(advice))
    if advice.to_build:
        words += f" to {advice.to_build}"
    if advice.action in _WITH_SHARED_PARTS and (parts := findings.topology.shared_parts):
        words += f" ({parts})"
    if findings.may_be_at_limit:
        words += f". Canary holds {findings.sessions} connections; if that reaches a limit, set `canaries`"
    return words


def _names_words(advice: Advice) -> str:
    match advice.action:
        case Remedy.CHECK_FUNCTION:
            return function_wording(advice.names[0]).check
        case Remedy.CHECK_NETWORK | Remedy.CHECK_REGION | Remedy.TRY_ELSEWHERE:
            return regions_text(advice.names)
    return names_text(advice.names)
