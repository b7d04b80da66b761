"""Retrying uploads while the cluster's quota is full.

Unlike other refusals, a quota refusal is temporary: it ends when data is deleted. A refused write
therefore stays pending, and the edge keeps following the cluster meanwhile.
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

It is long because even a refused attempt is written to the cluster's log, and many edges may be
retrying.
"""


async def retry_while_full(upload: Callable[[], Awaitable[T]], log: NodeLog) -> T:
    """Call ``upload``, retrying for as long as the quota is full. Log only the first refusal."""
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
