"""The blocking version of ``client.tasks``; see ``paxos.tasks``."""

from __future__ import annotations

import builtins
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import AbstractContextManager
from datetime import datetime
from functools import partial
from typing import Any, Generic, ParamSpec, TypeVar, Unpack, overload

from paxos import tasks
from paxos.client.bridge.requests import NO_TARGET, CallRequest
from paxos.client.sync.interface import BlockingClient
from paxos.client.sync.wrappers import (
    AsyncAdapter,
    SyncIterator,
    SyncWrapper,
    run_sync,
    sync_method,
)
from paxos.tasks import Schedule, TaskCall, TaskFunction, TaskStatus, WorkerOptions
from paxos.tasks.handlers import Source
from paxos.tasks.options import Duration
from paxos.tasks.worker import EmbeddedWorker

P = ParamSpec("P")
R = TypeVar("R")


class TaskHandle(SyncWrapper[tasks.TaskHandle[R]], Generic[R]):
    """A submitted task; see ``paxos.tasks.TaskHandle``."""

    @property
    def id(self) -> str:
        """The task ID."""
        return self._wrapped.id

    def result(
        self, timeout: Duration | None = None, *, on_progress: Callable[[str], object] | None = None
    ) -> R:
        """Wait for the task's result; see ``paxos.tasks.TaskHandle.result``."""
        return run_sync(self._wrapped.result(timeout, on_progress=on_progress))

    def status(self) -> TaskStatus:
        """Return the task's current state, or raise ``TaskUnknown``."""
        return run_sync(self._wrapped.status())

    def logs(self, *, follow: bool = False) -> Iterator[str]:
        """Iterate over the task's log; see ``paxos.tasks.TaskHandle.logs``."""
        return SyncIterator(self._wrapped.logs(follow=follow))

    def cancel(self) -> bool:
        """Cancel the task and its subtasks. Return False if it was already done or dead."""
        return run_sync(self._wrapped.cancel())


class TaskQueue(SyncWrapper[tasks.TaskQueue]):
    """The task queue of a blocking client; see ``paxos.tasks.TaskQueue``."""

    def __init__(self, client: BlockingClient, machine: str = "tasks") -> None:
        super().__init__(tasks.TaskQueue(AsyncAdapter(client), machine))
        self._client = client
        self._machine = machine

    @overload
    def submit(
        self,
        function: TaskFunction[P, Coroutine[Any, Any, R]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> TaskHandle[R]: ...
    @overload
    def submit(
        self, function: TaskFunction[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> TaskHandle[R]: ...
    def submit(
        self, function: TaskFunction[..., Any], /, *args: Any, **kwargs: Any
    ) -> TaskHandle[Any]:
        """Submit a call of ``function``, and return its handle once the task is durable."""
        return TaskHandle(run_sync(self._wrapped.submit(function, *args, **kwargs)))

    @overload
    def submit_many(
        self, calls: Iterable[TaskCall[Coroutine[Any, Any, R]]]
    ) -> builtins.list[TaskHandle[R]]: ...
    @overload
    def submit_many(self, calls: Iterable[TaskCall[R]]) -> builtins.list[TaskHandle[R]]: ...
    def submit_many(self, calls: Iterable[TaskCall[Any]]) -> builtins.list[TaskHandle[Any]]:
        """Submit calls such as ``resize.call(path)`` in order, and return their handles."""
        try:
            return [TaskHandle(each) for each in run_sync(self._wrapped.submit_many(calls))]
        except tasks.BatchIncomplete as error:
            error.handles = [TaskHandle(each) for each in error.handles]
            raise

    @overload
    def handle(
        self, function: TaskFunction[..., Coroutine[Any, Any, R]], task_id: str
    ) -> TaskHandle[R]: ...
    @overload
    def handle(self, function: TaskFunction[..., R], task_id: str) -> TaskHandle[R]: ...
    def handle(self, function: TaskFunction[..., Any], task_id: str) -> TaskHandle[Any]:
        """Return the handle of an existing task of ``function``."""
        return TaskHandle(self._wrapped.handle(function, task_id))

    def schedule(
        self, when: Schedule, function: TaskFunction[P, Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> datetime:
        """Create or update a schedule that calls ``function``. Return its next occurrence."""
        return run_sync(self._wrapped.schedule(when, function, *args, **kwargs))

    unschedule = sync_method(tasks.TaskQueue.unschedule)
    list = sync_method(tasks.TaskQueue.list)
    limit = sync_method(tasks.TaskQueue.limit)
    retry = sync_method(tasks.TaskQueue.retry)

    def worker(
        self, *functions: Source, **options: Unpack[WorkerOptions]
    ) -> AbstractContextManager[None]:
        """Run task functions, or all those of a module, in threads during a ``with`` block.

        Leaving the block waits for the running tasks. An exception abandons them, as a crash would.
        """
        return EmbeddedWorker(self._machine, functions, options, self._client).run_in_thread(
            lambda run: self._client._client_thread().run_request(
                NO_TARGET, b"", partial(CallRequest, run)
            )
        )
