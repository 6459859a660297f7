"""Opens a session at the address of one node, and records what a failed attempt shows about that node.

NodeLeft is an error that does not count against the chat. The `Occupants` of a seat are its clients and their
open sessions.
"""

from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any

from canary.drivers import AttachError, NodeLeft, OwnFault, Unreachable
from canary.events import Canary
from canary.fleet.nodes.failures import MOVES, failures_of_node, raise_if_in_doubt, raise_if_left
from canary.fleet.nodes.node_list import NodeList
from canary.fleet.nodes.seat import SeatState
from canary.fleet.nodes.sessions import Occupants


async def open_session(
    stack: AsyncExitStack, opening: AbstractAsyncContextManager[Any], node_list: NodeList, address: str
) -> Any:
    """Enter a driver's `opening` on `stack`, and return its session.

    Raises NodeLeft if it fails at a node that has left the list, or may have.
    """
    if node_list.is_empty:  # its nodes may still answer, but users are not led to them
        raise Unreachable(node_list.empty_text, code=node_list.empty_code)
    try:
        return await stack.enter_async_context(opening)
    except Exception as error:  # it may be a group, and is raised again
        await raise_if_left(error, node_list, address)
        raise_if_in_doubt(error, node_list, address)
        for failure in failures_of_node(error):
            failure.add_address(node_list.nodes.pod_at(address).name or address)
        raise


def handle_failed_attempt(
    error: Exception, canary: Canary, occupants: Occupants, node_list: NodeList, address: str
) -> None:
    """Record that a node has not opened a canary's session.

    If the canary was moving there and still has its session on the old node, end that and raise NodeLeft.
    """
    current_session = occupants.newest(canary)
    if isinstance(error, NodeLeft) and current_session is None:
        # It does not count against the chat, but the seat is without a session all the same.
        occupants.note_state(canary, address, SeatState.FAILING)

    failures = failures_of_node(error)
    # An `OwnFault` among them is a missing route or a failed last hop, as at the address of a deleted pod.
    is_refused_or_unreachable = any(isinstance(failure, AttachError | OwnFault) for failure in failures)
    if not is_refused_or_unreachable:
        return
    if any(isinstance(failure, Unreachable) for failure in failures):
        node_list.nodes.note_unreachable(address)
    node_list.note_failure(address)
    occupants.failed_nodes[canary.name] = node_list.node_at(address)
    occupants.note_state(canary, address, SeatState.FAILING)

    if current_session is not None and current_session.address != address:
        # The judge would count the error as a failed renewal on the old node, which works. NodeLeft excuses
        # it. Once the old session has ended, the canary's next attempts count against the new node.
        current_session.end()
        raise NodeLeft(MOVES) from error
