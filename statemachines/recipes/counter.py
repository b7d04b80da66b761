"""A distributed counter with atomic increments.

The store performs the addition. With a compare-and-set loop instead, a slightly slower client could
starve under contention.
"""

from __future__ import annotations

from paxos.core.state_machine import CommandFailed
from paxos.error_texts import NotAnInteger, parse_failure
from statemachines.common.client import MachineClient
from statemachines.common.requests import RequestInvalid, request, unpack_response
from statemachines.edge_config import format as fmt
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.recipes.key_layout import recipe_key


class Counter:
    """A distributed integer counter that starts at 0 and holds up to 600 digits.

    Args:
        client: The client to use.
        name: The counter's name, such as ``site-7/visitors``. Its key is ``counter/NAME``.
        machine: The state machine name of the configuration store.
    """

    def __init__(self, client: MachineClient, name: str, machine: str = "config") -> None:
        self._client = client
        self._machine = machine
        self._key = recipe_key("counter", name)

    def __repr__(self) -> str:
        return f"<Counter at key {self._key!r}>"

    async def get(self) -> int:
        """Return the current value."""
        item = (await EdgeConfigClient(self._client, self._machine).get(self._key)).item
        try:
            return 0 if item is None else fmt.parse_integer(item.value, self._key)
        except CommandFailed as failure:
            raise RequestInvalid(str(failure)) from None

    async def add(self, number: int = 1) -> int:
        """Atomically add ``number``, which may be negative, and return the new value.

        After ``OutcomeUnknown`` or a cancellation, it was added once or not at all.
        """
        if type(number) is not int:
            raise TypeError(f"the number to add must be an int, not {type(number).__name__}")
        try:
            _, response = await self._client.execute(self._machine, add_command(self._key, number))
        except CommandFailed as failure:
            if isinstance(parse_failure(failure), NotAnInteger):
                raise RequestInvalid(str(failure)) from None
            raise
        return int(unpack_response(response, 2, fmt.FORMAT, "edge configuration")[1])


def add_command(key: str, number: int) -> bytes:
    """Build a command that adds ``number`` to the integer stored in ``key``."""
    return request(fmt.FORMAT, fmt.ADD, key, b"%d" % number)
