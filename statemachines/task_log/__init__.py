"""The task log: a replicated task queue with placement, leases and dependencies."""

from statemachines.task_log.machine import TaskLog

__all__ = ["TaskLog"]
