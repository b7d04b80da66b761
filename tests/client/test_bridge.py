"""Clients on a dedicated thread, where single requests bypass the event loop."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import paxos
import paxos.blocking
from paxos.client import client as client_module
from paxos.client.bridge import waiters
from paxos.client.bridge.requests import command_target
from paxos.client.connector import Connector
from statemachines.edge_config.client import put_command
from tests.waiting import HANG_GUARD_S


def test_concurrent_threads_mixing_direct_and_event_loop_calls_all_complete(served: Path) -> None:
    revisions: list[int] = []

    def work(client: paxos.blocking.Client, number: int) -> None:
        for count in range(15):
            revisions.append(client.config.put(f"alone/{number}", count).revision)
            if count % 5 == 0:  # a task in the client's loop
                assert client.read_barrier() > 0
                assert len(client.read_many("config", [b""] * 3)) == 3

    with paxos.blocking.open_client(served) as client:
        threads = [threading.Thread(target=work, args=(client, number)) for number in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
        found = {each.key: each.value for each in client.config.list("alone/")}
    assert len(set(revisions)) == 8 * 15
    assert found == {f"alone/{number}": 14 for number in range(8)}


def test_event_loop_call_is_not_delayed_by_the_socket_wait(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_module, "SOCKET_WAIT_S", 2 * HANG_GUARD_S)
    with paxos.blocking.open_client(served) as client, ThreadPoolExecutor(1) as thread:
        client.config.put("patient", 1)
        assert thread.submit(client.read_barrier).result(HANG_GUARD_S) > 0


def test_canceling_some_asyncio_calls_does_not_affect_the_others(served: Path) -> None:
    async def main() -> None:
        async with paxos.open_client(served) as client:
            calls = [asyncio.create_task(client.config.put(f"some/{n}", n)) for n in range(40)]
            await calls[0]
            for call in calls[1::2]:
                call.cancel()
            ended = await asyncio.gather(*calls, return_exceptions=True)
            assert all(hasattr(each, "revision") for each in ended[::2])

    asyncio.run(main())


@pytest.mark.parametrize(
    "call",
    [lambda client: client.config.put("broken", 2), lambda client: client.read_barrier()],
    ids=["single", "with a task"],
)
def test_pending_calls_fail_when_the_client_crashes(
    call: Any, served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with paxos.open_client(served) as client:
            await client.config.put("broken", 1)

            def break_down(*_: Any) -> None:
                raise RuntimeError("broken")

            monkeypatch.setattr(Connector, "transmit", break_down)
            ended.extend(
                await asyncio.gather(asyncio.wait_for(call(client), 30), return_exceptions=True)
            )

    ended: list[object] = []  # checked outside: the client's error would hide any other
    with pytest.raises(RuntimeError, match="broken"):
        asyncio.run(main())
    assert isinstance(ended[0], paxos.PaxosError)


def test_close_returns_and_later_calls_are_rejected(served: Path) -> None:
    client = paxos.blocking.open_client(served)
    client.config.put("closed", 1)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(client.close).result(HANG_GUARD_S)
    with pytest.raises(paxos.RequestRefused, match="closed"):
        client.config.put("closed", 2)


def test_threads_completed_in_one_batch_wake_each_other(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiters, "WAKE_TIMEOUT_S", 3600.0)

    def work(number: int) -> list[int]:
        # Some threads finish early, so wake-ups must not rely on their next call.
        return [client.config.put(f"line/{number}", n).revision for n in range(1 + number % 7)]

    with ThreadPoolExecutor(80) as pool, paxos.blocking.open_client(served) as client:
        revisions = [each for made in pool.map(work, range(80), timeout=60) for each in made]
    assert len(set(revisions)) == sum(1 + number % 7 for number in range(80))


def queue_interrupted_waiters(client: paxos.blocking.Client) -> list[waiters.Waiter]:
    """Queue commands as if their threads were interrupted, so that none wakes the next."""
    thread, command = client._client_thread(), put_command("line/interrupted", b"")
    made = [
        waiters.Waiter(command_target("config", None), command, thread._wait_queue)
        for _ in range(6)
    ]
    thread._queue.extend(made)
    thread.wake()
    return made


def test_waiters_behind_an_interrupted_thread_are_still_woken(served: Path) -> None:
    with paxos.blocking.open_client(served) as client:
        made = queue_interrupted_waiters(client)
        assert all(each.lock.acquire(timeout=30) for each in made)
        assert [each.error for each in made] == [None] * 6


def test_close_wakes_all_queued_waiters(served: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiters, "WAKE_TIMEOUT_S", 3600.0)
    with paxos.blocking.open_client(served) as client:
        first, second, *rest = queue_interrupted_waiters(client)
        assert first.lock.acquire(timeout=30)
        assert second.lock.acquire(timeout=30)
        assert all(each.is_done and each.lock.locked() for each in rest)
    assert not any(each.lock.locked() for each in rest)


def test_reused_thread_id_after_close_is_not_mistaken_for_a_callback(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with paxos.blocking.open_client(served) as client:
        thread = client._client_thread()
    thread.join(30)
    reused = SimpleNamespace(get_ident=lambda: thread._thread.ident)
    monkeypatch.setattr("paxos.client.bridge.thread.threading", reused)
    with pytest.raises(paxos.RequestRefused, match="closed"):
        client.config.get("k")
