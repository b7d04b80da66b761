"""A task function that succeeds on its second attempt."""

from __future__ import annotations

import sys
import threading
from datetime import timedelta

from paxos.tasks import current_task, task


@task(backoff=timedelta(0))
async def second_try() -> int:
    if current_task().attempt == 1:
        sys.exit(3)
    return threading.get_ident()
