"""A register that three ASGI applications replicate with the roles. Reads use the log too."""

import asyncio
import contextlib
import json
import random
import uuid

import httpx
from fastapi import FastAPI, HTTPException, Request

from paxos import roles

IDS = (1, 2, 3)


class Replica:
    def __init__(self, node: int, disk: list[roles.Record]) -> None:
        self.id, self.disk, self.fsync_lock = node, disk, asyncio.Lock()
        self.acceptor = roles.Acceptor(records=disk)
        self.learner = roles.Learner(node=node, acceptors=IDS, records=disk)
        self.proposer = roles.Proposer(learner=self.learner, records=disk)
        self.value, self.applied = None, 0
        self.waiting: dict[str, asyncio.Future[int | None]] = {}
        self.tasks, self.http = asyncio.TaskGroup(), httpx.AsyncClient(verify=False, timeout=1)

    def perform(self, effects: list[roles.Send | roles.Persist]) -> None:
        for each in effects:
            action = self.send(each) if isinstance(each, roles.Send) else self.persist(each)
            self.tasks.create_task(action)

    async def persist(self, effect: roles.Persist) -> None:
        async with self.fsync_lock:
            await asyncio.sleep(0.02)  # the fsync: a crash before its end loses the records
            self.disk += effect.records
        self.perform(list(effect.then))

    async def send(self, send: roles.Send) -> None:
        with contextlib.suppress(httpx.TransportError):  # the roles tolerate a lost message
            url = f"http://replica-{send.to}/from/{self.id}"
            await self.http.post(url, content=roles.encode(send.message))

    def receive(self, sender: int, message: roles.PeerMessage) -> None:
        for role in (self.acceptor, self.learner, self.proposer):
            self.perform(role.handle(sender=sender, message=message))
        for slot, data in self.learner.read(after=self.applied).items():
            self.applied, (request, value) = slot, json.loads(data)
            self.value = self.value if value is None else value
            if (waiter := self.waiting.pop(request, None)) and not waiter.done():
                waiter.set_result(self.value)

    async def tick(self) -> None:
        while True:
            await asyncio.sleep(0.5)
            self.perform(self.proposer.resend() + self.learner.catch_up())

    async def execute(self, value: int | None) -> int | None:
        if not self.proposer.is_leader:
            if random.random() < 0.2:  # a real replica would detect a dead leader instead
                self.perform(self.proposer.campaign())
            raise HTTPException(421)  # it was not proposed
        request = uuid.uuid4().hex
        self.waiting[request] = result = asyncio.get_running_loop().create_future()
        self.perform(self.proposer.propose(value=json.dumps([request, value]).encode()))
        return await asyncio.wait_for(result, 1)


def create_app(node: int, disk: list[roles.Record]) -> FastAPI:
    replica = Replica(node, disk)

    @contextlib.asynccontextmanager
    async def lifespan(app: FastAPI):
        async with replica.tasks:
            replica.tasks.create_task(replica.tick())
            yield

    app = FastAPI(lifespan=lifespan)

    @app.post("/from/{sender}")
    async def receive(sender: int, request: Request) -> None:
        replica.receive(sender, roles.decode_peer(await request.body()))

    @app.post("/register")
    async def read_or_write(value: int | None = None) -> int | None:
        return await replica.execute(value)

    return app
