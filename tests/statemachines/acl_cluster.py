"""One executor with the built-in state machines, named callers, and a feature level to raise."""

from __future__ import annotations

from paxos.core.acl import ACCESS, Grant, change
from paxos.core.config import FEATURE, Configuration, Governing
from paxos.core.ids import Voter
from paxos.core.messages import OpenSession, Proved, Status, Submit
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log.machine import TaskLog
from tests.golden.any_release import Executor, Quorums, Value, results_by_sender


class AclCluster:
    """The task log is hosted as ``jobs``, so that nothing can rely on its usual name."""

    def __init__(self, *grants: Grant, feature: int = FEATURE) -> None:
        self.feature = feature
        self._batch = []
        self.executor = self._executor()
        self.run("admin", ACCESS, change("grant", [Grant("admin", "administer"), *grants]))

    def _executor(self):
        machines = {"config": EdgeConfig(), "jobs": TaskLog()}
        return Executor(machines, lambda *_: self._batch, 1000, 10)

    def _apply(self, *batch):
        self._batch = batch
        slot = self.executor.applied_through + 1
        return self.executor.apply(slot, Value(slot, b"batch", calendar=slot), self.feature)

    def attempt(self, name: str, machine: str, command: bytes):
        session = self._apply(Proved(name), OpenSession(1)).opened[0][1]
        applied = self._apply(Proved(name), Submit(session, 1, 0, machine, (command,)))
        return results_by_sender(applied)[session, name][0]

    def run(self, name: str, machine: str, command: bytes) -> bytes:
        result = self.attempt(name, machine, command)
        assert result.status is Status.DONE, result.data
        return result.data

    def refusal(self, name: str, machine: str, command: bytes) -> str:
        result = self.attempt(name, machine, command)
        assert result.status is Status.FAILED
        return result.data.decode()

    def may_read(self, name: str, machine: str, query: bytes) -> bool:
        status, data = self.executor.query(machine, query, name)
        assert status is Status.DONE or data.startswith(b"not allowed: "), data
        return status is Status.DONE

    def restart_from_snapshot(self) -> None:
        configuration = Configuration(1, Quorums.majority([Voter(1, 1)]), feature=self.feature)
        before = self.executor
        self.executor = self._executor()
        self.executor.restore(before.snapshot((Governing(1, configuration),)))
        assert self.executor.digest() == before.digest()
