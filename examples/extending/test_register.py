import asyncio
import random

from register import IDS, create_app

from jepsen_like.checkers.linearizability import check
from jepsen_like.harness import World, app_test
from jepsen_like.history import Entry


@app_test
async def test_register_is_linearizable(world: World) -> None:
    disks: dict[int, list] = {node: [] for node in IDS}  # the test's variables survive a kill
    history: list[Entry] = []

    def create_replica():
        node = int(world.process_name.removeprefix("replica-"))
        return create_app(node, disks[node])

    async def call(number: int) -> None:
        await asyncio.sleep(random.uniform(0, 4))
        f, value = random.choice([("read", None), ("write", number)])
        history.append(Entry(number, "invoke", f, "x", value, len(history)))
        response = await web.post("/register", params={"value": value} if f == "write" else {})
        if response.status_code == 200:
            history.append(Entry(number, "ok", f, "x", response.json(), len(history)))
        else:  # "info" is an unknown outcome
            is_refused = response.status_code == 421
            entry = Entry(number, "fail" if is_refused else "info", f, "x", value, len(history))
            history.append(entry)

    web = await world.serve(create_replica, name="replica")
    async with world.faults():
        await asyncio.gather(*map(call, range(60)))
    while history[-1].type != "ok":  # the replicas must recover
        await call(len(history))
    result = check(history, "cas-register")
    assert result.verdict == "yes", result
