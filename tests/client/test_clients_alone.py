"""Clients on a dedicated thread, where single requests bypass the event loop."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import paxos
import paxos.blocking
from paxos.client import client as client_module
from paxos.client.bridge import waiters
from paxos.client.bridge.requests import commands_to
from statemachines.edge_config.client import put_command

pytestmark = pytest.mark.processes


def test_threads_with_single_and_other_calls_side_by_side_are_all_answered(served: Path) -> None:
    revisions: list[int] = []

    def work(client: paxos.blocking.Client, number: int) -> None:
        for count in range(15):
            revisions.append(client.config.put(f"alone/{number}", count).revision)
            if count % 5 == 0:  # a task in the client's loop
                assert client.barrier() > 0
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


def test_call_that_needs_a_task_is_not_kept_waiting_for_other_answers(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_module, "SOCKET_WAIT_S", 60.0)
    with paxos.blocking.open_client(served) as client:
        client.config.put("patient", 1)
        start = time.monotonic()
        assert client.barrier() > 0
        assert time.monotonic() - start < 30


def test_asyncio_calls_that_are_cancelled_leave_the_others_answered(served: Path) -> None:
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
    [lambda client: client.config.put("broken", 2), lambda client: client.barrier()],
    ids=["single", "with a task"],
)
def test_calls_of_a_client_that_breaks_down_end_all_the_same(
    call: Any, served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with paxos.open_client(served) as client:
            await client.config.put("broken", 1)

            def break_down(*_: Any) -> None:
                raise RuntimeError("broken")

            monkeypatch.setattr(client_module.Client, "_transmit", break_down)
            ended.extend(
                await asyncio.gather(asyncio.wait_for(call(client), 30), return_exceptions=True)
            )

    ended: list[object] = []  # checked outside: the client's error would hide any other
    with pytest.raises(RuntimeError, match="broken"):
        asyncio.run(main())
    assert isinstance(ended[0], paxos.PaxosError)


def test_client_that_waits_for_an_answer_hears_at_once_that_it_is_closed(served: Path) -> None:
    client = paxos.blocking.open_client(served)
    client.config.put("closed", 1)
    start = time.monotonic()
    client.close()
    assert time.monotonic() - start < 30
    with pytest.raises(paxos.RequestRefused, match="closed"):
        client.config.put("closed", 2)


def test_threads_that_are_told_together_wake_one_another_without_the_client(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiters, "LATE_S", 3600.0)

    def work(number: int) -> list[int]:
        # Some threads finish early, so wake-ups must not rely on their next call.
        return [client.config.put(f"line/{number}", n).revision for n in range(1 + number % 7)]

    with ThreadPoolExecutor(80) as pool, paxos.blocking.open_client(served) as client:
        revisions = [each for made in pool.map(work, range(80), timeout=60) for each in made]
    assert len(set(revisions)) == sum(1 + number % 7 for number in range(80))


def told_together(client: paxos.blocking.Client) -> list[waiters.Waiter]:
    """Queue commands as if their threads were interrupted, so that none wakes the next."""
    thread, command = client._client_thread(), put_command("line/interrupted", b"")
    made = [
        waiters.Waiter(commands_to("config", None), command, thread._wait_queue) for _ in range(6)
    ]
    thread._asked.extend(made)
    thread.wake()
    return made


def test_threads_behind_one_that_was_interrupted_are_woken_all_the_same(served: Path) -> None:
    with paxos.blocking.open_client(served) as client:
        made = told_together(client)
        assert all(each.lock.acquire(timeout=30) for each in made)
        assert [each.error for each in made] == [None] * 6


def test_closing_wakes_the_threads_that_still_stand_in_line(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiters, "LATE_S", 3600.0)
    with paxos.blocking.open_client(served) as client:
        first, second, *rest = told_together(client)
        assert first.lock.acquire(timeout=30)
        assert second.lock.acquire(timeout=30)
        assert all(each.told and each.lock.locked() for each in rest)
    assert not any(each.lock.locked() for each in rest)


def test_thread_that_reuses_the_id_of_a_closed_client_thread_is_not_taken_for_a_callback(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with paxos.blocking.open_client(served) as client:
        thread = client._client_thread()
    thread.join(30)
    reused = SimpleNamespace(get_ident=lambda: thread._thread.ident)
    monkeypatch.setattr("paxos.client.bridge.thread.threading", reused)
    with pytest.raises(paxos.RequestRefused, match="closed"):
        client.config.get("k")
