"""Runs fixed commands on the state machines: ``python -m tests.jepsen_like.sim.state_machines``.

A line for each result, event, snapshot and digest, which must be equal in every process.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator

from jepsen_like.workload.registers import EDGE_CONFIG, REGISTERS_MACHINE, Registers, operation
from paxos import codec
from paxos.core.consensus.value import Value
from paxos.core.messages import OpenSession, Submit
from paxos.core.serving.executor import Executor
from statemachines.edge_config.client import (
    Condition,
    Delete,
    Put,
    compare_and_set_command,
    put_command,
    transaction_command,
    watch_query,
)
from statemachines.edge_config.machine import EdgeConfig

COMMANDS = 60
KEYS = 4


def lines() -> Iterator[str]:
    """Run seeded random commands and yield their output."""
    rng = random.Random(1)
    machines = {name: EdgeConfig() for name in (EDGE_CONFIG, "other", "third")}
    executor = Executor(
        {**machines, REGISTERS_MACHINE: Registers()}, codec.unpack_batch, 100, 10_000
    )
    opened = codec.wrap_submission(codec.encode_submission(OpenSession(7)))
    session = executor.apply(1, Value(1, opened)).opened[0][1]
    for number in range(1, COMMANDS + 1):
        machine = rng.choice((EDGE_CONFIG, EDGE_CONFIG, REGISTERS_MACHINE, "third", "nobody"))
        submit = Submit(session, number, number - 1, machine, (command(rng, machine, number),))
        wrapped = codec.wrap_submission(codec.encode_submission(submit))
        applied = executor.apply(number + 1, Value(number, wrapped))
        yield f"result of command {number}: {applied.results[session]}"
    for name, machine_ in machines.items():
        yield f"events of {name}: {machine_.watch(watch_query('', 0))!r}"
        yield f"snapshot of {name}: {b''.join(machine_.snapshot())!r}"
    yield f"digest {executor.digest().hex()}"


def command(rng: random.Random, machine: str, number: int) -> bytes:
    """Generate a command; transactions change several keys."""
    key, other, third = (f"site/{name}-{rng.randrange(KEYS)}" for name in ("a", "b", "c"))
    value = b"%d" % number
    if machine == REGISTERS_MACHINE:
        return operation(rng.choice((b"p", b"a", b"i", b"x")), key.encode(), value)
    kind = rng.randrange(4)
    if kind == 0:
        return put_command(key, value)
    if kind == 1:
        return compare_and_set_command(key, rng.choice((None, value)), value)
    puts = [Put(key, value), Put(other, value), Put(third, value)]
    present = Condition(key, "version", "!=", 0)
    return transaction_command([present], [*puts[1:], Delete(key)], puts)


if __name__ == "__main__":
    for line in lines():
        sys.stdout.write(line + "\n")
