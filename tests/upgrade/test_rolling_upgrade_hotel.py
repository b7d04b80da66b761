"""A rolling upgrade from a release with sets, time zones, keys and enqueued tasks."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import trio

from paxos.testing.replay import check_replay
from tests.golden import hotel, release
from tests.upgrade.rolling import NODES, WAIT_S, bootstrap_with_old_release, running
from tests.waiting import until

pytestmark = pytest.mark.slow

OLD_WORKER = """
import sys, trio, paxos
from tests.golden import hotel

async def main():
    async with paxos.open_client(sys.argv[1], timeout=60) as client:
        async with client.tasks.worker(*hotel.TASKS, lease=600):
            await trio.sleep_forever()

trio.run(main)
"""


@pytest.mark.parametrize("recorded", release.UPGRADE_SOURCES, ids=lambda each: each.version)
def test_keys_hold_and_an_old_worker_runs_each_enqueued_task_once_through_an_upgrade(
    tmp_path: Path, unpacked: Callable[[release.Release], Path], recorded: release.Release
) -> None:
    old = unpacked(recorded)
    rolling = bootstrap_with_old_release(
        tmp_path,
        old,
        "segments",
        feature=recorded.feature,
        entries=500,
        machines=[f"{name}={hotel.__name__}:{f.__name__}" for name, f in hotel.MACHINES.items()],
    )
    start_worker = partial(
        trio.run_process,
        [sys.executable, "-c", OLD_WORKER, str(rolling.config)],
        env=release.environment(old) | {"PYTHONPATH": f"{old}:{release.GOLDEN.parents[1]}"},
    )
    bookings: list[str] = []  # the acknowledged result of each round

    async def count_done() -> Counter[str]:
        return Counter(each.kind for each in await rolling.client.tasks.list("done"))

    async def step() -> None:
        """Run a round, retry all earlier ones, and wait for their tasks."""
        results = await hotel.run_round(rolling.client, len(bookings) + 1)
        assert [name for name, text in results.items() if text.startswith("failed")] == ["rejected"]
        bookings.append(results["book"])
        assert bookings[-1].startswith(f"{len(bookings)}, ")
        for number, booked in enumerate(bookings, 1):
            key = f"guest {number}"
            assert await hotel.submit(rolling.client, hotel.booking(number), key=key) == booked
        expected = Counter(dict.fromkeys(("confirm", "bill", "rooms.clean"), len(bookings)))

        async def are_done() -> bool:
            return await count_done() >= expected

        await until(are_done, "the old worker has run the enqueued tasks")
        await rolling.step(5)
        assert await count_done() == expected

    async def upgrade() -> None:
        async with running(rolling, NODES):
            await rolling.leader()
            with trio.fail_after(5 * WAIT_S):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(start_worker)
                    await step()
                    await rolling.upgrade(3)
                    await rolling.make_leader_new()
                    await step()
                    await rolling.go_back(3)  # the release reads what this tree has written
                    for node in NODES:
                        await step()
                        await rolling.upgrade(node)
                    await step()
                    await rolling.leader()
                    command = release.command("upgrade", "--config", str(rolling.config))
                    await trio.run_process(command)
                    await rolling.wait_raised()
                    await step()
                    nursery.cancel_scope.cancel()
            await rolling.end_load()
            # A snapshot may fall on one of these, but not on both, so the logs keep a command.
            for number in (100, 101):
                await hotel.submit(rolling.client, hotel.booking(number))
            await rolling.end_load()
            for node in NODES:
                assert await rolling.processes.stop(node) == 0

    trio.run(upgrade)
    for node in NODES:
        assert check_replay(rolling.config.parent / f"node-{node}", hotel.MACHINES).commands > 0
