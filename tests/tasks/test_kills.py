"""Orders on a real cluster, while workers, their children and replicas are killed."""

from __future__ import annotations

import os
import signal
import sys
from collections import Counter
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from random import Random

import pytest

import paxos
from benchmarks.support.cluster import temporary_cluster
from paxos import typed
from paxos.cli.watchdog import process_table
from tests.tasks import shop

ORDERS_PER_KILL = 19
"""With one task that misbehaves, which makes 5 %."""


@pytest.mark.parametrize(
    "kills", [pytest.param(3, marks=pytest.mark.slow), pytest.param(60, marks=pytest.mark.nightly)]
)
def test_each_order_ships_once_through_kills_and_hostile_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kills: int
) -> None:
    rng = Random(kills)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    with temporary_cluster("kills", 3, tmp_path) as cluster:
        text = cluster.config.read_text()
        cluster.config.write_text(
            text.replace("[machines]\n", f'[machines]\nshop = "{shop.__name__}:machine"\n')
        )
        monkeypatch.setenv("PAXOS_CONFIG", str(cluster.config))
        cluster.serve_all()
        command = [
            sys.executable,
            "-m",
            "paxos.cli",
            "worker",
            shop.__name__,
            "--processes",
            "2",
            "--lease",
            "5s",
        ]
        workers = [cluster.owned.serve(f"w{number}", command) for number in range(2)]

        def kill_worker() -> None:
            cluster.owned.end(workers.pop(0))
            workers.append(cluster.owned.serve("w", command))

        def kill_child() -> None:
            parents = {pid: parent for pid, (parent, _, _) in process_table().items()}
            children = [
                pid for pid, parent in parents.items() if parents.get(parent) == workers[0].pid
            ]
            for pid in children[:1]:
                with suppress(ProcessLookupError):  # its task has just crashed
                    os.kill(pid, signal.SIGKILL)

        def kill_replica() -> None:
            node = cluster.wait_for_leader()["node"] if rng.random() < 0.7 else rng.randint(1, 3)
            cluster.stop(node)
            cluster.serve(node)

        with paxos.blocking.open_client(cluster.config, timeout=120) as client:
            orders = typed.BlockingClient(client, "shop")

            def count(*states: str, kind: str = "") -> int:
                return sum(each.state in states for each in client.tasks.list(kind=kind))

            victims, troubles = (
                cycle([kill_child, kill_replica, kill_worker]),
                cycle(["segfault", "hang", "gil"]),
            )
            numbers = range(kills * ORDERS_PER_KILL)
            for first in numbers[::ORDERS_PER_KILL]:
                client.tasks.submit(shop.misbehave.options(timeout=0.5), next(troubles))
                for number in numbers[first : first + ORDERS_PER_KILL]:
                    results = [
                        orders.submit(shop.Order(number), key=f"o{number}") for _ in range(2)
                    ]
                    assert results == [number + 1] * 2
                with pytest.raises(paxos.CommandFailed, match="rejected"):
                    orders.submit(shop.Order(-1, is_valid=False))
                cluster.owned.wait_for(lambda at=first: count("done") > at or None, "progress", 0.1)
                next(victims)()
            total = len(numbers) + kills
            cluster.owned.wait_for(lambda: count("done", "dead") >= total or None, "the end", 0.2)
            states = Counter((each.kind, each.state) for each in client.tasks.list())
            assert states == {("ship", "done"): len(numbers), ("misbehave", "dead"): kills}
            assert orders.read(shop.Shipments()) == dict.fromkeys(numbers, 1)
