"""One configuration store behind a ``KvClient``, with a clock that the test advances."""

from __future__ import annotations

import pytest
import trio
from msgpack import packb, unpackb

from paxos.core.config import FEATURE
from paxos.core.state_machine import CommandFailed, Stamp, pass_time
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.types import Range
from statemachines.edge_config.machine import EdgeConfig
from tests.statemachines.stamps import set_level

ALL = {"key": b"\0", "end": b"\0"}
SECOND = 1_000_000


class KvNode:
    """A ``MachineClient``. Every command also checks that a failure changes nothing."""

    def __init__(self, feature=FEATURE, **limits):
        self.limits = EdgeConfigLimits(**limits)
        self.machine = EdgeConfig(self.limits)
        self.kv = KvClient(self)
        self.feature = feature
        self.time = 0
        self.answers = []

    def stamp(self):
        at = Stamp(1, 0, self.time, self.time)
        set_level(at, self.feature)
        return at

    def apply(self, command):
        before = list(self.machine.snapshot())
        try:
            return self.machine.apply(command, self.stamp())
        except CommandFailed:
            assert list(self.machine.snapshot()) == before
            raise

    async def execute(self, machine, command):
        return 1, self.apply(command)

    async def query(self, machine, query, level="linearizable"):
        self.answers.append(self.machine.query(query))
        return 1, self.answers[-1]

    async def watch_once(self, machine, query):
        self.answers.append(self.machine.watch(query))
        assert self.answers[-1] is not None
        return 1, self.answers[-1]

    def call(self, method, *arguments, **keywords):
        return trio.run(lambda: getattr(self.kv, method)(*arguments, **keywords))

    def fails(self, error, method, *arguments, **keywords):
        with pytest.raises(error) as caught:
            self.call(method, *arguments, **keywords)
        return caught.value

    def keys(self, **options):
        return [kv.key for kv in self.call("range", Range(**ALL, **options)).kvs]

    def command(self, *fields):
        return unpackb(self.apply(packb(fields)))[1:]

    def ask(self, *fields):
        return unpackb(self.machine.query(packb(fields)))[1:]

    def wait(self, seconds, step=0.1):
        """Let time pass, with a chance for timers to fire every ``step`` seconds."""
        for _ in range(round(seconds / step)):
            self.time += round(step * SECOND)
            pass_time(self.machine, self.stamp())

    def restart(self):
        chunks = list(self.machine.snapshot())
        usage = self.machine.quota_usage()
        self.machine = EdgeConfig(self.limits)
        self.machine.restore(chunks)
        assert list(self.machine.snapshot()) == chunks
        assert self.machine.quota_usage() == usage
