"""The task of ``benchmarks.task_queues``, which all three systems run."""

import time
from importlib import import_module
from typing import Any

from paxos.tasks import task

LOCK_RETRY_S = 0.2
"""How soon Celery retries a task whose tenant is busy. Sooner wastes the workers on retries."""


def work(path: str, sent: float, seconds: float) -> int:
    """Sleep, and append the times of submission, start and end to a file."""
    started = time.monotonic()
    if seconds:
        time.sleep(seconds)
    with open(path, "a", encoding="ascii") as file:
        file.write(f"{sent} {started} {time.monotonic()}\n")
    return 1


replicated_work = task(work)


def celery_app(url: str, prefetch: int = 1) -> Any:
    """Return Celery as it is configured for tasks that must survive a crash and vary in length."""
    app = import_module("celery").Celery(broker=url, backend=url)
    app.conf.update(task_acks_late=True, worker_prefetch_multiplier=prefetch)
    app.task(name="work")(work)

    def tenant_work(self: Any, tenant: str, path: str, sent: float, seconds: float) -> int:
        """Run one task of a tenant at a time. Celery has no such limit, so lock or retry."""
        lock = app.backend.client.lock(f"tenant/{tenant}", timeout=60)
        if not lock.acquire(blocking=False):
            raise self.retry(countdown=LOCK_RETRY_S)
        try:
            return work(path, sent, seconds)
        finally:
            lock.release()

    app.task(name="tenant_work", bind=True, max_retries=None, shared=False)(tenant_work)
    return app


if __name__ == "__main__":
    import sys

    celery_app(sys.argv[1], int(sys.argv[2])).worker_main(["worker", *sys.argv[3:]])
