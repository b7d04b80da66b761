"""The configuration store of a Python program, with its schemas."""

from __future__ import annotations

from paxos.fleet.validating_store import ValidatingStore
from statemachines.common.client import MachineClient
from statemachines.edge_config.json_client import ConfigStore


class ValidatingConfig(ConfigStore):
    """As ``ConfigStore``. What does not fit its schema is refused before it is sent.

    Keep it: it remembers the schemas, and learns by itself when one has changed. Each method that
    writes also raises ``paxos.fleet.validating_store.ValueRefused``.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the store.
    """

    def __init__(self, client: MachineClient, machine: str = "config") -> None:
        super().__init__(client, machine)
        self._store = ValidatingStore(client, machine)
