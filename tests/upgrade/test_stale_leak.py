"""The ways out for a directory that 0.10.0 itself refuses; see CHANGELOG.md#leaked-constants.

A rejected item has leaked into a constant. A snapshot does not hold it, but later results do.
"""

import json
import os

import pytest
import trio

import paxos
from paxos import typed
from paxos.testing.processes import ReplicaProcessFailed, replica_processes, serve_command
from tests.golden import release
from tests.golden.carts import Add, Carts
from tests.waiting import HANG_GUARD_S

pytestmark = [pytest.mark.slow, pytest.mark.gate, pytest.mark.unforked]

WITH_LEAK = """
from tests.golden.carts import EMPTY, machine
EMPTY.items.append("piano")
"""


@pytest.mark.parametrize("way", ["restore the leak", "discard the results"])
def test_refused_directory_opens_with_every_cart_and_leaks_no_more(tmp_path, monkeypatch, way):
    release.extract(release.GOLDEN / "carts-0.10.0.tar.gz", tmp_path)
    made = release.move_to_free_ports(tmp_path / "carts" / "stale-leak" / "cluster.toml")
    acknowledged = json.loads((tmp_path / "carts" / "contents.json").read_text())["stale-leak"]
    settings = made.path.read_text()
    (tmp_path / "with_leak.py").write_text(WITH_LEAK)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)

    async def scenario():
        async with (
            replica_processes(serve_command(made.path), tmp_path) as processes,
            paxos.open_client(made, timeout=HANG_GUARD_S) as client,
        ):
            with pytest.raises(
                ReplicaProcessFailed, match=r"(?s)piano.*CHANGELOG.md#leaked-constants"
            ):
                await processes.start(1)
            if way == "restore the leak":
                made.path.write_text(settings.replace("tests.golden.carts:", "with_leak:"))
            else:
                for path in made.data_directory(1).glob("results*.log"):
                    path.unlink()
            await processes.start(1)
            await typed.Client(client, "shop").read(Carts())  # it waits for the raise
            await trio.run_process(release.command("snapshot", "--config", str(made.path)))
            await processes.stop(1)
            made.path.write_text(settings)
            await processes.start(1)
            shop = typed.Client(client, "shop")
            carts = await shop.read(Carts())
            with pytest.raises(paxos.CommandFailed):
                await shop.submit(Add("kim", "piano"))
            assert await shop.submit(Add("lou", "ink")) == ["ink"]
            return carts

    carts = trio.run(scenario)
    assert (carts == acknowledged) == (way == "restore the leak")
    assert without_pianos(carts) == without_pianos(acknowledged)


def without_pianos(carts):
    return {user: [each for each in items if each != "piano"] for user, items in carts.items()}
