"""Deterministic state machines with one planted bug each."""

from __future__ import annotations

from typing import Any

from jepsen_like.workload import machines
from jepsen_like.workload.keyed import DataType
from paxos.core.state_machine import Stamp
from statemachines.edge_config.machine import EdgeConfig

LOSS_INTERVAL = 7
"""About one in this many updates is lost."""


def _forget_addition(held: Any, value: Any) -> tuple[Any, Any]:
    return (held if held % LOSS_INTERVAL == 1 else held + value), None


class ForgetfulCounter(machines.Counter):
    """Loses an addition now and then."""

    data_type = DataType(0, {"add": _forget_addition}, machines.Counter.data_type.queries)


def _forget_write(held: Any, value: Any) -> tuple[Any, Any]:
    return (held if value % LOSS_INTERVAL == 1 else value), None


class ForgetfulRegister(machines.Register):
    """Loses a write now and then."""

    data_type = DataType(
        None,
        {**machines.Register.data_type.commands, "write": _forget_write},
        machines.Register.data_type.queries,
    )


def _forget_append(held: Any, value: Any) -> tuple[Any, Any]:
    return (held if value % LOSS_INTERVAL == 1 else [*held, value]), None


class ForgetfulList(machines.AppendList):
    """Loses an element now and then."""

    data_type = DataType([], {"append": _forget_append}, machines.AppendList.data_type.queries)


class ForgetfulQueue(machines.Queue):
    """Loses an element now and then."""

    data_type = DataType([], {**machines.Queue.data_type.commands, "enqueue": _forget_append}, {})


def _acquire_anyway(held: Any, _value: Any) -> tuple[Any, Any]:
    return [held[1] + 1, held[1] + 1], held[1] + 1


class GenerousMutex(machines.Mutex):
    """Grants every acquire, even while it is held."""

    data_type = DataType(
        [None, 0], {**machines.Mutex.data_type.commands, "acquire": _acquire_anyway}, {}
    )


class Unfenced(EdgeConfig):
    """Inverts the create-revision guard, so that clients without the lock can write."""

    def apply(self, command: bytes, at: Stamp) -> bytes:
        return super().apply(command.replace(b"lock\x02\x00", b"lock\x02\x01"), at)
