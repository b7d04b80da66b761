"""The client and wait helpers shared by the ``paxos task`` and ``paxos node`` commands."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from paxos.cli.connect import open_client
from paxos.cli.options import Target
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import DONE, Task
from statemachines.task_log.responses import ChangesCompacted, TaskUnknown

REDRAW_INTERVAL_S: Final = 1.0
"""Maximum interval between refreshes of a live table, so that its times stay current."""

DEBOUNCE_S: Final = 0.2
"""Minimum delay between refreshes of a live table, to coalesce bursts of changes."""


@asynccontextmanager
async def open_task_log(
    target: Target, machine: str, idle_timeout_s: float | None = None
) -> AsyncIterator[TaskLogClient]:
    """Open a task log client for the duration of the context."""
    async with open_client(target, idle_timeout_s=idle_timeout_s) as client:
        yield TaskLogClient(client, machine)


def is_finished(task: Task) -> bool:
    """Return whether the task is done, dead or cancelled."""
    return task.state >= DONE


async def wait_until_finished(log: TaskLogClient, task_id: str) -> Task:
    """Wait until a task is done, dead or cancelled, and return it.

    Raises:
        TaskUnknown: The task does not exist, or has finished and been discarded.
    """
    while True:
        result = await log.get_detailed(task_id)
        if result.task is None:
            raise TaskUnknown(task_id)
        if is_finished(result.task):
            return result.task
        try:
            await log.watch_once("task", task_id, result.revision)
        except ChangesCompacted:
            pass  # only the current state matters, so read it again


async def wait_for_change(log: TaskLogClient, revision: int) -> None:
    """Wait for a change after ``revision``, or until a live table is due for a refresh."""
    with trio.move_on_after(REDRAW_INTERVAL_S):
        try:
            await log.watch_once("everything", "", revision)
        except ChangesCompacted:
            pass  # compaction implies that something changed
    await trio.sleep(DEBOUNCE_S)
