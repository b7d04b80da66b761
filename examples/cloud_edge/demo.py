"""Run the whole platform in one process, tell what happens, and check it; see README.md."""

import asyncio
import os
import secrets
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import billing
from control_plane import AddModel, AddTenant, BuildsFinished, build, build_failed, machine
from inference_site import Site

import paxos
from paxos import typed
from paxos.testing.processes import free_base_port

PORT = free_base_port(4)
PEERS = [f"wss://127.0.0.1:{PORT + n}" for n in range(3)]
RELAY = f"tcp://127.0.0.1:{PORT + 3}"
SECRET = secrets.token_hex(32)
MACHINES = {"platform": machine}


@asynccontextmanager
async def background(work: Coroutine[object, object, None]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(work)
        yield
        task.cancel()


async def expect(what: str, read: Callable[[], object], expected: object) -> None:
    """Print a value once it is the expected one, or fail after 30 seconds."""
    for _ in range(300):
        if (value := read()) == expected:
            return print(f"  {what}: {value}")
        await asyncio.sleep(0.1)
    raise AssertionError(f"{what}: {read()}, instead of {expected}")


async def run_replica(data: Path, url: str) -> None:
    async with paxos.open_node(
        data=data, url=url, peers=PEERS, secret=SECRET, machines=MACHINES, builtins=True
    ) as node:  # each replica mirrors the blocked tenants into keys, which the edges copy
        await typed.publish(node.client, "platform", machine(), "blocked", "blocked/")


async def add_site(cloud: paxos.Client, name: str) -> str:
    command = [sys.executable, "-m", "paxos.cli", "site", "add", name, "--read", "blocked/"]
    env = os.environ | {"PAXOS_PEERS": ",".join(PEERS), "PAXOS_SECRET": SECRET}
    credential = await asyncio.to_thread(subprocess.check_output, command, env=env, text=True)
    await cloud.access.grant(paxos.Grant(name, "write", "platform", f"usage/{name}"))
    return credential.strip()


async def build_models(cloud: paxos.Client, platform: typed.Client) -> None:
    print("Tenants add models. The builds of one tenant run one at a time.")
    await cloud.tasks.limit(build, per_group=1, rate=5)  # and at most 5 start in a second
    models = [("acme", "cats.onnx"), ("acme", "dogs.zip"), ("zeta", "cars.onnx")]
    async with cloud.tasks.worker(build, build_failed, concurrency=4):
        task_ids = [await platform.submit(AddModel(*each)) for each in models]
        statuses = await platform.watch(BuildsFinished(), timeout=30)
    for (tenant, model), task_id in zip(models, task_ids, strict=True):
        log = [line async for line in cloud.tasks.handle(build, str(task_id)).logs()]
        print(f"  {tenant}'s {model}: {statuses[tenant, model]} ({'; '.join(log)})")
    assert [statuses[each] for each in models] == ["ready", "failed", "ready"]


async def main(directory: Path, db: sqlite3.Connection) -> None:
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        print("Three replicas form the control plane, over wss:// and with a secret.")
        for number, url in enumerate(PEERS):
            await enter(background(run_replica(directory / f"replica-{number}", url)))
        cloud = await enter(paxos.open_client(PEERS, secret=SECRET, timeout=30))
        platform = typed.Client(cloud, "platform")
        await platform.submit_many([AddTenant("acme", credit=3), AddTenant("zeta", credit=1000)])
        await enter(background(billing.follow(platform, db)))
        await build_models(cloud, platform)

        print("Sites join with their own credentials. The ship connects through the dock's relay.")
        credentials = {name: await add_site(cloud, name) for name in ("store", "ship", "dock")}

        def open_edge(name: str, *, via: str = "", pass_on: str = ""):
            data, listen = directory / name, "tcp://127.0.0.1:0"  # any free port
            return paxos.open_edge(
                data=data, credential=credentials[name], listen=listen, via=via, pass_on=pass_on
            )

        store = Site("store", (await enter(open_edge("store"))).client)
        dock = await enter(AsyncExitStack())  # closing it cuts the ship's link
        await dock.enter_async_context(open_edge("dock", pass_on=RELAY))
        ship = Site("ship", (await enter(open_edge("ship", via=RELAY))).client)
        for site in (store, ship):
            await enter(background(site.run()))

        print("The ship goes offline. An operator rolls out v2, first to the store, then to all.")
        await dock.aclose()
        rollouts, sites = cloud.rollouts, ["store", "ship"]
        await rollouts.start("v2", {"runtime": "v2"}, sites=sites, canary=["store"], by_hand=True)
        while (rollout := await rollouts.drive("v2")).phase == "paused":
            await expect(
                f"after the {rollout.stage.name}, the store runs", lambda: store.runtime, "v2"
            )
            await rollouts.resume("v2")
        for _ in range(3):
            print("  acme at the ship:", await ship.infer("acme"))
        assert (rollout.phase, ship.runtime) == ("done", "v1")

        print("The ship is back. It gets v2 and uploads its usage, so acme is blocked everywhere.")
        await dock.enter_async_context(open_edge("dock", pass_on=RELAY))
        await expect("the ship runs", lambda: ship.runtime, "v2")
        await expect("the store blocks", lambda: store.blocked, {"acme"})
        for tenant in ("acme", "zeta"):
            print(f"  {tenant} at the store:", await store.infer(tenant))

        print("v3 is broken. Its rollout stops by itself at the canary, and is rolled back.")
        await rollouts.start("v3", {"runtime": "v3"}, sites=sites, canary=["store"])
        rollout = await rollouts.drive("v3")
        print(f"  {rollout.phase} at {rollout.reached} of {len(sites)} sites: {rollout.why}")
        assert (rollout.phase, rollout.reached, ship.runtime) == ("stopped", 1, "v2")
        await rollouts.rollback("v3")
        await rollouts.drive("v3")
        await expect("the store runs", lambda: store.runtime, "v2")

        print("The change feed has put each request into SQLite, once.")
        rows = [("acme", "ship", 3), ("zeta", "store", 1)]
        await expect("usage", lambda: sorted(db.execute("SELECT * FROM usage")), rows)


if __name__ == "__main__":
    for variable in [name for name in os.environ if name.startswith("PAXOS_")]:
        del os.environ[variable]  # they would configure the demo with your own cluster's settings
    with tempfile.TemporaryDirectory() as temp, closing(sqlite3.connect(f"{temp}/usage.db")) as db:
        try:
            asyncio.run(main(Path(temp), db))
        except KeyboardInterrupt:
            sys.exit(130)
