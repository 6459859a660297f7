"""Decides whether an error of a driver counts against the node at which it occurred."""

from canary.drivers import (
    DriverError,
    LookImpossible,
    NodeLeft,
    OwnFault,
    Part,
    SenderRefused,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)
from canary.drivers.codes import code_of
from canary.errors import innermost_errors
from canary.events import ErrorClass
from canary.fleet.nodes.node_list import NodeList

MOVES = "the test client moves to another node"
"""The reason of a NodeLeft. It names no node, because the live page may show it long after that node is
gone: the reason of an unjudged probe stays there until the next probe."""


def failures_of_node(error: Exception) -> list[DriverError]:
    """Return the errors in an exception or a group, or [] unless the node may have caused all of them."""
    failures = []
    for inner in innermost_errors(error):
        if not isinstance(inner, DriverError) or _is_unrelated_to_node(inner):
            return []
        failures.append(inner)
    return failures


def _is_unrelated_to_node(error: DriverError) -> bool:
    if isinstance(error, OwnFault):
        return error.part not in (Part.HOST, Part.ROUTE)  # the address of a deleted pod has no route
    return isinstance(error, SenderRefused | LookImpossible)


def is_refusal(error: Exception) -> bool:
    """Return True if the node has refused the account, or speaks another protocol."""
    return any(isinstance(failure, Unauthorized | WrongProtocol) for failure in failures_of_node(error))


def is_closed_to_calls(error: Exception) -> bool:
    """Return True if the node has refused a new connection or an HTTP call, as it does while it drains."""
    return not _classes_of(error).isdisjoint((ErrorClass.CONNECTION_REFUSED, ErrorClass.HTTP_STATUS))


def is_by_session(error: Exception) -> bool:
    """Return True if the node has refused a call in the chat's own protocol, and so still serves."""
    return _classes_of(error) == {ErrorClass.REFUSED_BY_CHAT}


def _classes_of(error: Exception) -> set[ErrorClass]:
    return {code.error_class for failure in failures_of_node(error) if (code := code_of(failure))}


async def raise_if_left(error: Exception, node_list: NodeList, address: str) -> None:
    """Raise NodeLeft, which does not count against the chat, if the failing node is no longer listed."""
    if failures_of_node(error) and await node_list.has_left(address):
        raise NodeLeft(f"the test client's node is no longer listed by {node_list.source}") from error


def raise_if_in_doubt(error: Exception, node_list: NodeList, address: str) -> None:
    """Raise NodeLeft if nothing answers at an address, and an outdated list may be the cause."""
    is_unreachable = any(isinstance(failure, Unreachable | OwnFault) for failure in failures_of_node(error))
    if is_unreachable and node_list.is_outdated:
        pod = node_list.node_at(address)
        raise NodeLeft(
            f"the Kubernetes API fails, so canary cannot tell whether {pod} was replaced"
        ) from error
