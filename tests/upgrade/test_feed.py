"""A change feed at the previous release's feature level writes nothing that it cannot read."""

import subprocess
import sys
from contextlib import contextmanager
from functools import partial

import pytest

import paxos
from paxos import typed
from paxos.testing.processes import free_base_port
from statemachines.typed.requests.side_tables import FEED_CHUNK_PREFIX
from tests.golden import release
from tests.upgrade import feed_program
from tests.upgrade.feed_program import Block

machine = partial(feed_program.machine, feed=["blocked"])


@pytest.mark.slow
def test_release_opens_the_directory_of_a_node_that_has_served_a_feed(unpacked, tmp_path):
    data, url = tmp_path / "node", f"tcp://127.0.0.1:{free_base_port(1)}"

    @contextmanager
    def released_node(tenant):
        with subprocess.Popen(
            [sys.executable, feed_program.__file__, data, url, tenant],
            env=release.environment(unpacked(release.V1_1)),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            yield process.stdout.readline().split()
        assert process.returncode == 0

    with released_node("a"), paxos.blocking.open_client([url]) as client:
        batches = typed.BlockingClient(client, "tenants").changes(machine())
        with pytest.raises(typed.RequestNotKnown, match="upgrade its replicas"):
            next(batches)
    with feed_program.open_node(data, url, machine) as node:
        tenants = typed.BlockingClient(node.client, "tenants")
        batches = tenants.changes(machine())
        assert [each.key for each in next(batches).changes] == [None, "a"]
        tenants.submit(Block("b"))
        assert next(each.key for batch in batches for each in batch.changes) == "b"
        node.client.take_snapshot(url)
    files = [each for each in data.rglob("*") if each.is_file()]
    assert not any(FEED_CHUNK_PREFIX in each.read_bytes() for each in files)
    with released_node("c") as tenants:
        assert tenants == ["a", "b", "c"]
