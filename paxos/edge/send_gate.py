"""The start of a run, which must be in an edge's log before the first command that a site sends.

A run has a random ID, so that the commands of two copies of a data directory can be told apart. It
starts with the first ``send``, not with the process. An edge must start on a full disk, and one
that never sends should stay readable by the release that created it.

The same command sets the size limit of the queues, so that a replay refuses the same commands.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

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
    Kind,
    encode_request,
    is_send,
)

RETRY_S: Final = 1.0

DISK_CHECK_INTERVAL_S: Final = 2.0

RESERVE_FILES: Final = 3
"""The free space that a queue must leave, in multiples of the directory's largest file.

An upload writes to the log too, so a queue that had filled the disk could never drain. The largest
file is a log segment or a snapshot, and the edge needs space for a new one of each.
"""


class SendGate:
    """Keeps ``send`` requests from the edge's log until this process has started its run.

    Args:
        directory: The directory of the edge's log.
        queue_bytes_max: The size limit of the send queues.
        log: Logs why a run cannot start.
    """

    def __init__(self, directory: Path, queue_bytes_max: int, log: NodeLog) -> None:
        self._directory = directory
        self._queue_bytes_max = queue_bytes_max
        self._log = log
        self._is_needed = trio.Event()
        self._is_open = False

    def admits(self, commands: Sequence[bytes]) -> bool:
        """Return whether commands for the local replica may pass. If not, they soon will."""
        if self._is_open or not any(map(is_send, commands)):
            return True
        self._is_needed.set()
        return False

    async def run(self, open_local: ClientFactory) -> NoReturn:
        """Start the run once it is needed, and close the queues while the disk is nearly full.

        Args:
            open_local: Opens a client of the local replica.
        """
        await self._is_needed.wait()
        run_id, logged_limit = secrets.token_bytes(ID_BYTES), None
        while True:
            has_space = await trio.to_thread.run_sync(_has_reserve, self._directory)
            limit = self._queue_bytes_max if has_space else 0
            if limit == logged_limit:
                await trio.sleep(DISK_CHECK_INTERVAL_S)
                continue
            try:
                async with open_local() as local:
                    await _raise_feature_level(local)
                    await local.execute(EDGE_MACHINE, encode_request(Kind.START_RUN, run_id, limit))
            except PaxosError as error:
                self._log.warning("the send queue cannot be opened", why=str(error))
                logged_limit = None
                await trio.sleep(RETRY_S)
            else:
                self._is_open, logged_limit = True, limit


def _has_reserve(directory: Path) -> bool:
    sizes = [0]
    with suppress(FileNotFoundError):  # a file was just deleted, so there is more space
        sizes += (path.stat().st_size for path in directory.iterdir())
        return shutil.disk_usage(directory).free >= RESERVE_FILES * max(sizes)
    return True


async def _raise_feature_level(local: Client) -> None:
    """Upgrade an older directory. Its release then refuses it, instead of dropping the queue."""
    configuration = (await local.latest_configuration()).configuration
    if configuration.feature < FEATURE_SEND:
        await local.reconfigure(with_feature_level(configuration, FEATURE_SEND))
