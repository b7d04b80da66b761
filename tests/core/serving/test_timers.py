"""State machine timers fire at the same slot on every replica, even without writes."""

from __future__ import annotations

import pytest

from paxos import codec
from paxos.core.config import Configuration
from paxos.core.consensus.quorum import Quorums
from paxos.core.consensus.value import Value
from paxos.core.ids import Voter
from paxos.core.messages import OpenSession, Submit
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import Stamp, Timed
from paxos.testing.stepped import SteppedCluster
from tests.core.serving.alarm import SECOND, Alarm, set_alarm


def cluster() -> tuple[SteppedCluster, dict[int, Alarm]]:
    alarms: list[Alarm] = []

    def machines() -> dict[str, Alarm]:
        alarms.append(Alarm())
        return {"alarm": alarms[-1]}

    voters = frozenset(Voter(node, 100 + node) for node in (1, 2, 3))
    founding = Configuration(1, Quorums.majority(voters))
    stepped = SteppedCluster(machines=machines, initial_configuration=founding)
    stepped.run(3)
    return stepped, dict(zip((1, 2, 3), alarms, strict=True))


def test_timed_protocol_is_satisfied_without_inheritance() -> None:
    assert isinstance(Alarm(), Timed)


def test_timer_fires_in_an_idle_cluster() -> None:
    stepped, alarms = cluster()
    leader = set_alarm(stepped, 2 * SECOND)
    slot = stepped.replicas[leader].learner.decided_through
    due = alarms[leader].at
    assert due is not None
    stepped.run(1.5)
    assert stepped.replicas[leader].learner.decided_through == slot  # not a slot before it is due
    stepped.run(1)
    (rang,) = alarms[leader].rang
    assert rang.slot == slot + 1
    assert due <= rang.time <= due + 0.1 * SECOND  # a heartbeat interval
    assert [alarms[node].rang for node in (1, 2, 3)] == [[rang]] * 3
    stepped.run(2)
    assert stepped.replicas[leader].learner.decided_through == slot + 1  # and none after it


def test_timer_fires_after_failover() -> None:
    stepped, alarms = cluster()
    leader = set_alarm(stepped, 2 * SECOND)
    due = alarms[leader].at
    assert due is not None
    stepped.stop(leader)
    stepped.run(5)
    left = [node for node in (1, 2, 3) if node != leader]
    assert [len(alarms[node].rang) for node in left] == [1, 1]
    assert due <= alarms[left[0]].rang[0].time <= due + 0.2 * SECOND


class ExecutorDriver:
    """An executor with state machines, fed with one batch after another."""

    def __init__(self, **machines: Alarm) -> None:
        self.executor = Executor(machines, codec.unpack_batch, 10, 10)
        self.faults: list[tuple[str, int, str]] = []
        self.executor.on_error = lambda name, slot, error: self.faults.append(
            (name, slot, str(error))
        )
        self.apply(1, codec.wrap_submission(codec.encode(OpenSession(1))))

    def apply(self, time: int, commands: bytes = b"") -> None:
        self.executor.apply(self.executor.applied_through + 1, Value(time, commands, None, time))

    def set_alarm(self, name: str, time: int, after: int, number: int = 1) -> None:
        submit = Submit(1, number, 0, name, (b"%d" % after,))
        self.apply(time, codec.wrap_submission(codec.encode(submit)))


def test_due_timer_fires_before_the_commands_of_the_batch() -> None:
    alarm = Alarm()
    log = ExecutorDriver(a=alarm)
    log.set_alarm("a", 10, 5)
    log.set_alarm("a", 15, 7, number=2)
    assert [(at.slot, at.position, at.time) for at in alarm.rang] == [(3, 0, 15)]
    assert (alarm.at, log.executor.due) == (22, 22)


def test_next_deadline_is_the_earliest_of_all_state_machines() -> None:
    one, other = Alarm(), Alarm()
    log = ExecutorDriver(one=one, other=other)
    assert log.executor.due is None
    log.set_alarm("one", 10, 50)
    log.set_alarm("other", 11, 5, number=2)
    assert log.executor.due == 16
    log.apply(20)
    assert (len(one.rang), len(other.rang)) == (0, 1)
    assert log.executor.due == 60


class FailingPassTime(Alarm):
    """An alarm that raises when it fires."""

    def pass_time(self, at: Stamp) -> None:
        raise RuntimeError("cannot ring")


class FailingDue(Alarm):
    def due(self) -> int | None:
        raise RuntimeError("no idea")


def test_failing_timer_is_reported_and_does_not_block_other_state_machines() -> None:
    sound = Alarm()
    log = ExecutorDriver(broken=FailingPassTime(), clueless=FailingDue(), sound=sound)
    log.set_alarm("broken", 10, 5)
    log.set_alarm("sound", 11, 5, number=2)
    log.faults.clear()
    log.apply(20)
    assert len(sound.rang) == 1
    assert log.faults == [("broken", 4, "cannot ring"), ("clueless", 4, "no idea")]
    assert log.executor.due == 20  # the broken one is due again, from the time of its failure


class OutOfMemory(Alarm):
    def due(self) -> int | None:
        raise MemoryError


def test_memory_error_in_the_due_hook_propagates() -> None:
    log = ExecutorDriver(exhausted=Alarm())
    log.executor._timers.machines["exhausted"] = OutOfMemory()
    with pytest.raises(MemoryError):
        _ = log.executor.due
    with pytest.raises(MemoryError):
        log.apply(20)
