"""Client misuse raises an immediate error that explains the fix."""

from __future__ import annotations

import functools
import math
import subprocess
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import trio

import paxos
from tests.client.flavors import FLAVORS

ROOT = Path(__file__).parents[2]


class Counter:
    """Counts commands."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        self.count += 1
        return b"%d" % self.count

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.count

    def watch(self, query: bytes) -> bytes | None:
        return None

    def snapshot(self) -> list[bytes]:
        return [b"%d" % self.count]

    def restore(self, chunks: Any) -> None:
        self.count = int(b"".join(chunks))


CALLS: dict[str, Callable[[paxos.Client], Awaitable[object]]] = {
    "submit": lambda client: client.submit("counter", b"x"),
    "submit_many": lambda client: client.submit_many("counter", [b"x"]),
    "read": lambda client: client.read("counter", b""),
    "read_many": lambda client: client.read_many("counter", [b""]),
    "watch_once": lambda client: client.watch_once("counter", b""),
    "barrier": lambda client: client.read_barrier(),
    "execute": lambda client: client.execute("counter", b"x"),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
async def test_client_used_from_another_trio_run_raises(
    call: Callable[[paxos.Client], Awaitable[object]],
) -> None:
    async with paxos.open_local({"counter": Counter}, replicas=1) as client:

        def elsewhere() -> None:
            with pytest.raises(RuntimeError, match=r"belongs to the trio run .*from_thread"):
                trio.run(call, client)

        await trio.to_thread.run_sync(elsewhere)
        assert (await client.submit("counter", b"x")).data == b"1"  # the client still works


async def test_client_used_from_a_plain_thread_suggests_from_thread() -> None:
    async with paxos.open_local({"counter": Counter}, replicas=1) as client:

        def elsewhere() -> bytes:
            with pytest.raises(RuntimeError, match="from_thread"):
                client.submit_nowait("counter", [b"x"], lambda position, outcome: None)
            return trio.from_thread.run(client.submit, "counter", b"x").data

        assert await trio.to_thread.run_sync(elsewhere) == b"1"


@pytest.mark.parametrize("flavor", FLAVORS)
def test_timeout_of_nan_is_rejected(flavor: str) -> None:
    async def scenario(client: Any) -> None:
        for call in (client.submit, client.read, client.watch_once):
            with pytest.raises(paxos.RequestInvalid, match="timeout must be a number of seconds"):
                await call("counter", b"x", timeout=math.nan)
        assert (await client.submit("counter", b"x")).data == b"1"

    FLAVORS[flavor](scenario)


FORK = """
import os, trio, paxos
from tests.client.test_usage_errors import Counter

async def main():
    async with paxos.open_local({"counter": Counter}, replicas=1) as client:
        await client.submit("counter", b"+1")
        child = os.fork()
        if not child:
            try:
                with trio.fail_after(60):
                    await client.submit("counter", b"+1")
            except RuntimeError as error:
                print(error, flush=True)
            os._exit(0)
        await trio.to_thread.run_sync(os.waitpid, child, 0)
        print((await client.submit("counter", b"+1")).data.decode())

trio.run(main)
"""


def test_client_used_after_fork_raises_in_the_child_only() -> None:
    done = subprocess.run(
        [sys.executable, "-c", FORK],
        check=False,
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
    )
    said, counted = done.stdout.splitlines()
    assert "forked" in said
    assert "open a client here" in said
    assert counted == "2"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "says"),
    [
        (lambda client: client.submit("counter", "text"), r"bytes, not str.*encode"),
        (lambda client: client.submit("counter", 5), "bytes, not int"),
        (lambda client: client.submit(b"counter", b"x"), "name must be a str, not bytes"),
        (lambda client: client.submit_many("counter", [b"x", "text"]), "bytes, not str"),
        (lambda client: client.submit_many("counter", b"text"), "a list of commands"),
        (lambda client: client.submit_many("counter", "text"), "a list of commands"),
        (lambda client: client.read("counter", "text"), "a query must be bytes, not str"),
        (lambda client: client.read_many("counter", b"text"), "a list of queries"),
        (lambda client: client.watch_once("counter", "text"), "a query must be bytes, not str"),
    ],
)
async def test_wrong_argument_type_raises_type_error_and_the_client_stays_usable(
    call: Callable[[Any], Awaitable[object]], says: str
) -> None:
    async with paxos.open_local({"counter": Counter}, replicas=1) as client:
        with pytest.raises(TypeError, match=says):
            await call(client)
        assert (await client.submit("counter", bytearray(b"x"))).data == b"1"


async def test_unknown_consistency_level_error_lists_the_valid_ones() -> None:
    async with paxos.open_local({"counter": Counter}, replicas=1) as client:
        with pytest.raises(ValueError, match="'linearizable', not 'strong'"):
            await client.read("counter", b"", level="strong")  # type: ignore[arg-type]


async def test_open_local_requires_state_machine_factories() -> None:
    with pytest.raises(paxos.MachineInvalid, match=r"factory is required.*pass lambda: Counter"):
        async with paxos.open_local({"counter": Counter()}):  # type: ignore[dict-item]
            pass


async def test_open_local_rejects_a_state_machine_instance_shared_by_replicas() -> None:
    shared = Counter()
    with pytest.raises(paxos.MachineInvalid, match="same instance"):
        async with paxos.open_local({"counter": lambda: shared}):
            pass


@pytest.mark.parametrize(
    ("machine", "says"),
    [
        (lambda: Counter, "an instance is required"),
        (lambda: None, "has no method apply"),
        (functools.cache(Counter.__call__), "same instance"),
    ],
    ids=["class", "none", "shared"],
)
async def test_open_node_rejects_a_factory_without_a_new_instance(machine: Any, says: str) -> None:
    with pytest.raises(paxos.MachineInvalid, match=says):
        async with paxos.open_node(paxos.memory_cluster(1), 1, machines={"counter": machine}):
            pass
