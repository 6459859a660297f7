"""Finds a node that can prepare a shard, which means to create its users and channels."""

from collections.abc import Awaitable, Callable

from canary.drivers import LoginHeld
from canary.fleet.nodes.failures import failures_of_node, is_refusal, raise_if_in_doubt
from canary.fleet.nodes.node_list import NodeList


class Preparation:
    def __init__(self, node_list: NodeList) -> None:
        self._node_list = node_list
        self._failed: set[str] = set()
        """The addresses at which a preparation has failed. The next one tries them last."""

    async def try_nodes(self, prepare_at: Callable[[str], Awaitable[None]], preferred: str) -> None:
        """Call `prepare_at` with one listed address after the other, until it works.

        If all fail, a refusal of the account or protocol is raised in preference to other errors.
        """
        addresses = self._node_list.addresses
        in_order = sorted(addresses, key=lambda address: (address in self._failed, address != preferred))
        errors: list[Exception] = []
        for address in in_order:
            try:
                return await prepare_at(address)
            except Exception as error:  # it may be a group, which `failures_of_node` unpacks
                if failures_of_node(error):  # this node may be the cause, so the next one is tried
                    errors.append(error)
                    self._node_list.note_failure(address)
                    self._failed = self._failed.intersection(addresses) | {address}
                elif errors and isinstance(error, LoginHeld):
                    break  # the driver pauses the login, because the address before has refused it
                else:
                    raise
        refusals = [error for error in errors if is_refusal(error)]
        if refusals:
            raise refusals[0]
        raise_if_in_doubt(errors[0], self._node_list, in_order[0])
        raise errors[0]
