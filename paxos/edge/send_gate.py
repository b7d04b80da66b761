"""The start of a run, which must be in an edge's log before the first command that a site sends.

A run has a random ID, so that the commands of two copies of a data directory can be told apart. It
starts with the first ``send``, not with the process. An edge must start on a full disk, and one
that never sends should stay readable by the release that created it.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import Final

import trio

from paxos.client.client import Client
from paxos.core.config import FEATURE_SEND
from paxos.core.errors import PaxosError
from paxos.edge.upstream import ClientFactory
from paxos.logging.setup import NodeLog
from paxos.operations.membership_plans import with_feature_level
from statemachines.common.send_format import (
    EDGE_MACHINE,
    ID_BYTES,
    PREFIX,
    Kind,
    encode_request,
)

RETRY_S: Final = 1.0

_SEND_PREFIX = PREFIX + b"\x93" + bytes([Kind.SEND])  # an array of the kind and two fields


class SendGate:
    """Keeps ``send`` requests from the edge's log until this process has started its run.

    Args:
        queue_bytes_max: The size limit of the send queues.
        log: Logs why a run cannot start.
    """

    def __init__(self, queue_bytes_max: int, log: NodeLog) -> None:
        self._queue_bytes_max = queue_bytes_max
        self._log = log
        self._is_needed = trio.Event()
        self._is_open = False

    def admits(self, commands: Sequence[bytes]) -> bool:
        """Return whether commands for the local replica may pass. If not, they soon will."""
        if self._is_open or not any(each.startswith(_SEND_PREFIX) for each in commands):
            return True
        self._is_needed.set()
        return False

    async def run(self, open_local: ClientFactory) -> None:
        """Start the run once it is needed. ``open_local`` opens a client of the local replica."""
        await self._is_needed.wait()
        command = encode_request(
            Kind.START_RUN, secrets.token_bytes(ID_BYTES), self._queue_bytes_max
        )
        while not self._is_open:
            try:
                async with open_local() as local:
                    await _raise_feature_level(local)
                    await local.execute(EDGE_MACHINE, command)
            except PaxosError as error:
                self._log.warning("the send queue cannot be opened", why=str(error))
                await trio.sleep(RETRY_S)
            else:
                self._is_open = True


async def _raise_feature_level(local: Client) -> None:
    """Upgrade an older directory. Its release then refuses it, instead of dropping the queue."""
    configuration = (await local.latest_configuration()).configuration
    if configuration.feature < FEATURE_SEND:
        await local.reconfigure(with_feature_level(configuration, FEATURE_SEND))
