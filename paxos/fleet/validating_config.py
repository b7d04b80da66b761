"""The high-level configuration store client with schema validation."""

from __future__ import annotations

from paxos.fleet.validating_store import ValidatingStore
from statemachines.common.client import MachineClient
from statemachines.edge_config.json_client import ConfigStore


class ValidatingConfig(ConfigStore):
    """A ``ConfigStore`` that validates values against their schemas before sending them.

    Reuse the instance, because it caches schemas and detects schema changes automatically. Every
    method that writes can also raise ``paxos.fleet.validating_store.ValueRefused``.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
    """

    def __init__(self, client: MachineClient, machine: str = "config") -> None:
        super().__init__(client, machine)
        self._store = ValidatingStore(client, machine)
