"""Each release's backups, restored by this tree: every kind of state is intact."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

import paxos
from paxos import cluster, typed
from paxos.testing.processes import free_base_port
from statemachines.edge_config.client import EdgeConfigClient
from tests.cli.replicas import paxos as run_paxos
from tests.golden import inventory, release
from tests.golden.make_backups import backed_up_features, backup_of
from tests.waiting import HANG_GUARD_S

pytestmark = [pytest.mark.slow, pytest.mark.gate]


@pytest.mark.usefixtures("replicated_time_stopped")
@pytest.mark.parametrize(
    ("recorded", "feature"),
    [
        pytest.param(each, feature, id=f"{each.version}-{feature}")
        for each in release.RELEASES
        for feature in backed_up_features(each)
    ],
)
def test_recorded_backup_restores_the_contents_of_its_cluster(
    recorded: release.Release, feature: int, tmp_path: Path
) -> None:
    backup, contents = (
        backup_of(recorded, f"feature-{feature}"),
        release.contents("segments", feature),
    )
    options = ["--replicas", "1", "--base-port", str(free_base_port(1))]
    restored = run_paxos("restore", str(backup), str(tmp_path / "restored"), *options)
    assert restored.exit_code == 0, restored.output
    made = cluster.load(tmp_path / "restored" / "cluster.toml")

    async def read_and_write() -> None:
        async with (
            paxos.open_node(made, 1),
            paxos.open_client(made, timeout=HANG_GUARD_S) as client,
        ):
            store = EdgeConfigClient(client)
            if recorded is release.V0_2:
                assert {each.key: each.value.decode() async for each in store.items("")} == contents
            else:
                # A restore starts new revisions, and with them a new history of the keys.
                assert await inventory.take(client, feature) == contents["state"] | {"history": []}
                stock = typed.Client(client, "stock")
                assert await stock.submit(inventory.Deliver("bolt", 1)) == 101
            await store.put("golden/later", b"value")

    trio.run(read_and_write)
