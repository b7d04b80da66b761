"""Python functions as replicated tasks.

Example::

    @task
    def add(a: int, b: int) -> int:
        return a + b

    async with client.tasks.worker(add):
        handle = await client.tasks.submit(add, 1, 2)
        assert await handle.result() == 3
"""

from paxos.tasks.attempt import RunningTask, current_task
from paxos.tasks.client import BatchIncomplete, TaskHandle, TaskQueue
from paxos.tasks.functions import TaskCall, TaskFunction, task
from paxos.tasks.options import TaskOptions
from paxos.tasks.schedule import Schedule
from paxos.tasks.status import TaskStatus
from paxos.tasks.worker import WorkerOptions
from statemachines.task_log import TaskLog
from statemachines.task_log.responses import TaskUnknown
from statemachines.worker.handlers import NodeUnable, TaskDeferred, TaskFailed
from statemachines.worker.pipelines import TaskNotDone

__all__ = [
    "BatchIncomplete",
    "NodeUnable",
    "RunningTask",
    "Schedule",
    "TaskCall",
    "TaskDeferred",
    "TaskFailed",
    "TaskFunction",
    "TaskHandle",
    "TaskLog",
    "TaskNotDone",
    "TaskOptions",
    "TaskQueue",
    "TaskStatus",
    "TaskUnknown",
    "WorkerOptions",
    "current_task",
    "task",
]
