"""Clients for the rolling upgrade. The same program runs in a recorded release and in this tree.

    client_program.py work CLUSTER_FILE NAME
    client_program.py hold CLUSTER_FILE NAME

Both print one JSON line when they are ready, answer each JSON line on standard input, and exit with
a traceback when a check fails. It may import only what the recorded release has at the same path.
"""

from __future__ import annotations

import json
import sys
from pkgutil import resolve_name

import pytest
import trio

import paxos

TIMEOUT_S = 60
LEASE_S = 12
PAUSE_S = 0.05
"""Between two rounds, to leave processor time to nodes that are starting."""

HOUR_US = 3600 * 10**6


def released(name):
    """Return a name of the state machines package, in whichever release runs this program."""
    return resolve_name(f"statemachines.{name}")


async def answer_questions(answer):
    print("{}", flush=True)
    while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        question = json.loads(line)
        print(json.dumps({"number": question["number"], **await answer(question)}), flush=True)


async def fail_commands(client, tasks):
    """Submit commands that fail. Replicas of both releases must return the same bytes for each."""
    with pytest.raises(paxos.RequestForbidden):
        await client.config.put("secret/key", 1)
    with pytest.raises(paxos.CommandFailed, match="malformed"):
        await client.submit("config", b"not a command")
    with pytest.raises(paxos.CommandFailed, match="has ended"):
        await released("edge_config.client:EdgeConfigClient")(client).renew(10**9)
    with pytest.raises(paxos.CommandFailed, match="unknown task"):
        await tasks.cancel("absent")


async def work(client, name):
    """Increment a counter and run a task in each round. A lost or repeated command is an error."""
    tasks = released("task_log.client:TaskLogClient")(client)
    task_spec = released("task_log.requests:task_spec")
    labels = {"client": name}
    node = released("task_log.requests:node_spec")(name, "cloud", lease=HOUR_US, labels=labels)
    registration = (await tasks.register(node)).registration
    rounds = 0
    progress = trio.Condition()

    async def answer(_question):
        async with progress:
            await progress.wait()
        return {"rounds": rounds}

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_questions, answer)
        while True:
            assert await client.counter(name).add() == rounds + 1
            await tasks.submit([task_spec(f"{name}-{rounds}", "job", b"input", labels=labels)])
            (claim,) = (await tasks.claim(name, registration, 2, HOUR_US)).claims
            assert (claim.task.id, claim.attempt) == (f"{name}-{rounds}", 1)
            await tasks.complete(claim.task.id, claim.token, b"output")
            await fail_commands(client, tasks)
            rounds += 1
            async with progress:
                progress.notify_all()
            await trio.sleep(PAUSE_S)


async def hold(client, name):
    """Hold a lock until a question asks to release it."""
    lock = client.lock(name, seconds=LEASE_S)
    await lock.acquire()

    async def answer(question):
        state = {"held": lock.held, "token": lock.token}
        if question.get("release"):
            await lock.release()
        return state

    await answer_questions(answer)


async def main(role, cluster_file, name):
    async with paxos.open_client(cluster_file, timeout=TIMEOUT_S) as client:
        await {"work": work, "hold": hold}[role](client, name)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
