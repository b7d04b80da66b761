"""A command configures a real edge behind a relay, in a cluster with TLS and an ACL."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from trio.testing import trio_test

import paxos
from paxos import typed
from paxos.testing.processes import free_base_port
from tests.edge.test_site_credentials import Cluster
from tests.statemachines.typed.feed.tenants import PREFIX, Block, machine, publish
from tests.waiting import until


@pytest.mark.slow
@trio_test
async def test_blocked_tenant_reaches_an_edge_in_order_also_after_an_outage(tmp_path, monkeypatch):
    cluster, relay_url = Cluster(tmp_path), f"tcp://127.0.0.1:{free_base_port(1)}"
    async with paxos.open_node(
        data=tmp_path / "node",
        url=cluster.url,
        peers=[cluster.url],
        secret=cluster.secret,
        machines={"tenants": machine},
        builtins=True,
    ) as node:
        tenants = typed.Client(node.client, "tenants")
        add_site = partial(cluster.must, "site", "add", "--read", "shared/")
        relay = partial(cluster.edge, "relay", await add_site("hub"), pass_on=relay_url)
        credential = await add_site("site-7")
        token = await cluster.must("access", "token", "publisher")
        await cluster.must("access", "revoke", "everyone")
        grant = partial(cluster.must, "access", "grant", "publisher")
        for path in "shared/blocked", ".published":
            await grant("read,write", path)
        await grant("read", "blocked", "--machine", "tenants")

        monkeypatch.setenv("PAXOS_TOKEN", token)
        async with paxos.open_client([cluster.url]) as service, trio.open_nursery() as nursery:
            monkeypatch.delenv("PAXOS_TOKEN")
            with pytest.raises(paxos.RequestForbidden, match=r"publisher.*read"):
                await publish(service)  # a grant for a part of the machine is not enough
            await grant("read", "--machine", "tenants")
            nursery.start_soon(publish, service)

            async def run_relay(task_status):
                stopped = trio.Event()
                with trio.CancelScope() as scope:
                    async with relay():
                        task_status.started((scope, stopped))
                        await trio.sleep_forever()
                stopped.set()

            relay_scope, relay_stopped = await nursery.start(run_relay)
            async with cluster.edge("site-7", credential, via=relay_url) as edge:
                events = await edge.client.config.watch(PREFIX)

                async def next_event():
                    event = await anext(events)
                    return event.key.removeprefix(PREFIX), event.value

                delays = []
                for number in range(20):
                    started_at = trio.current_time()
                    await tenants.submit(Block({"acme": f"warning {number}"}))
                    assert await next_event() == ("acme", f"warning {number}")
                    delays.append(trio.current_time() - started_at)
                print(f"from submit to the edge: {sorted(round(each, 3) for each in delays)} s")

                relay_scope.cancel()
                await relay_stopped.wait()
                await tenants.submit(Block({"zeta": "spam"}))
                await until(lambda: node.client.config.get(f"{PREFIX}zeta"))
                await tenants.submit(Block({"acme": None}))
                assert not await edge.client.config.get(f"{PREFIX}zeta", level="local")
                await nursery.start(run_relay)
                started_at = trio.current_time()
                assert [await next_event(), await next_event()] == [
                    ("zeta", "spam"),
                    ("acme", None),
                ]
                print(f"from the relay's return: {trio.current_time() - started_at:.3f} s")

            nursery.cancel_scope.cancel()

        monkeypatch.setenv("PAXOS_TOKEN", token)
        async with paxos.open_client([cluster.url]) as service:
            monkeypatch.delenv("PAXOS_TOKEN")
            batches = typed.Client(service, "tenants").changes(machine())
            await anext(batches)
            await cluster.must("access", "revoke", "publisher", "read", "--machine", "tenants")
            await tenants.submit(Block({"secret": "x"}))
            with pytest.raises(paxos.RequestForbidden):
                await anext(batches)
