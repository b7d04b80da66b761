"""A pipeline of three steps: reduce data at the edge, transfer it, compute in the cloud."""

import trio

import paxos
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.requests import micro, node_spec
from statemachines.worker.handlers import Handler, Work
from statemachines.worker.pipelines import DataReference, Step, edge_to_cloud, execute_pipeline
from statemachines.worker.worker import TaskWorker

stores = {"edge-1": {"frame": bytes(range(256)) * 100}, "cloud-1": {}}  # each node's local disk


def handlers(node: str) -> dict[str, Handler]:
    async def shrink(work: Work) -> bytes:
        stores[node]["small"] = stores[node]["frame"][::100]
        return DataReference.of(node, "small", stores[node]["small"]).encode()

    async def fetch(work: Work) -> bytes:
        (left,) = map(DataReference.decode, work.job.inputs.values())
        data = stores[left.node][left.name]  # in practice: HTTP, S3 or rsync
        left.check(data)  # verifies length and digest
        stores[node]["fetched"] = data
        return DataReference.of(node, "fetched", data).encode()

    async def total(work: Work) -> bytes:
        (left,) = map(DataReference.decode, work.job.inputs.values())
        return b"%d" % sum(stores[left.node][left.name])

    return {"shrink": shrink, "fetch": fetch, "total": total}


async def main() -> None:
    async with paxos.open_local() as client, trio.open_nursery() as nursery:
        log = TaskLogClient(client)
        for name in ("edge-1", "cloud-1"):
            node = node_spec(name, "edge" if name == "edge-1" else "cloud", lease=micro("10"))
            nursery.start_soon(TaskWorker(log, node, handlers(name)).run)
        steps = edge_to_cloud(
            Step("process", "shrink"),
            Step("transfer", "fetch"),
            Step("compute", "total"),
            source="edge-1",
            raw_bytes=25_600,
            sent_bytes=256,
        )
        result = await execute_pipeline(log, "frame-1", steps)
        assert result == b"%d" % sum((bytes(range(256)) * 100)[::100])
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main)
