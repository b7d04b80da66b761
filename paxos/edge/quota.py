"""Retrying uploads while the cluster's quota is full.

Unlike other refusals, this one ends when data is deleted. A refused write therefore stays pending,
and the edge keeps following the cluster meanwhile.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from paxos.core.state_machine import CommandFailed
from paxos.logging.setup import NodeLog
from statemachines.common.quota import QUOTA_EXCEEDED

T = TypeVar("T")

RETRY_S = 5.0
"""The retry interval.

Every refused attempt is still logged by the cluster, and many edges may be retrying.
"""


async def retry_while_full(upload: Callable[[], Awaitable[T]], log: NodeLog) -> T:
    """Call ``upload`` until the quota does not refuse it, and log the first refusal."""
    is_logged = False
    while True:
        try:
            return await upload()
        except CommandFailed as refusal:
            if not str(refusal).startswith(QUOTA_EXCEEDED):
                raise
            if not is_logged:
                log.warning("upload postponed", why=str(refusal))
                is_logged = True
        await trio.sleep(RETRY_S)
