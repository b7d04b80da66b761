"""A program that prints the public API of the importable release (0.3.0 or later) as JSON.

The output maps the way a program reaches each name to its arguments, or to null for a plain value.
Names are reached by a documented import path or through a client, never by the module that defines
them, so moving private code does not change the output. Do not edit the paths when files move.
"""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
import json
import runpy
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name

import trio

import paxos

arguments = runpy.run_path(str(Path(__file__).with_name("surface.py")))["arguments"]

IS_THIS_TREE = Path(__file__).parents[2] in Path(paxos.__file__).parents
"""This tree may provide a name by importing it from the module that it has moved to."""

EXPORTING = {"paxos": "testing.storage_suite", "transports": "", "jepsen_like": "harness report"}
"""These packages and modules are public as far as their ``__all__`` goes."""

DOCUMENTED = {
    "paxos": {
        "blocking": "Client Config open_client open_local open_node",
        "client.access": "Access",
        "cluster": "ClusterFile found load",
        "core.rights": "Grant",
        "doorbell": "Doorbell",
        "edge.judging": "Conflict Judged",
        "edge.site": "open_edge",
        "fleet.checked_store": "ValueRefused",
        "operations.changes": "Changes",
        "operations.live": "LiveCluster",
        "security.credentials": "transports_of",
        "storage.base": "Storage",
        "testing.processes": "free_base_port",
        "testing.state_machine_suite": "Exercise check_state_machine",
        "transport": "Transport",
    },
    "statemachines": {
        "edge_config": "EdgeConfig",
        "edge_config_client": """Condition Delete EdgeConfigClient Get Put RevisionCompacted
            put_command""",
        "placement": "UNIT Curve Job Node Policy decimal explain",
        "placement_assignment": "UnitCosts assign weighted_costs",
        "placement_shares": "Split split_by_cost split_by_energy",
        "task_handlers": "Handler Job Work in_executor in_thread",
        "task_log": "TaskLog",
        "task_log_client": "TaskLogClient",
        "task_log_requests": "micro node_spec task_spec",
        "task_outbox": "Done FileOutbox",
        "task_pipelines": "DataReference Step edge_to_cloud execute execute_pipeline",
        "task_worker": "TaskWorker",
        "typed": "BlockingClient Client Command Machine Query",
    },
    "jepsen_like": {
        "checkers.linearizability": "check",
        "checkers.state_machines": "StateMachineModel Verb",
        "history": "Entry",
        "report.facts": "Facts Step",
        "workload.registers": "Registers operation",
    },
}
"""Names in the manual and the examples. The protocol roles are pinned by running their example."""

SINCE_0_4 = {
    "paxos": """client.access cluster cluster.credentials core.acl edge.conflicts edge.site
        operations.changes operations.live storage.base transport testing.state_machine_suite
        testing.storage_suite testing.transport_suite blocking""",
    "statemachines": """typed edge_config.json_client edge_config.client recipes task_log.client
        task_log.requests task_log.responses worker.worker worker.handlers worker.outbox
        worker.pipelines placement placement.assignment placement.load_split""",
    "jepsen_like": "harness history checkers.linearizability checkers.state_machines report",
}
"""The modules that ``docs/api.md`` of 0.4.0 declares public."""

ADDED_LATER = ("paxos.testing.replay", "paxos.tasks")
"""The modules that 0.5.0 and 0.7.0 added to that list."""

EVENT_LOOP = {
    "codec": "encode decode_peer encode_record decode_record read_submission unpack_batch",
    "core.config": "Configuration Configurations",
    "core.consensus.quorum": "Quorums",
    "core.consensus.records": "Record replay",
    "core.events": "Submission",
    "core.ids": "Instant Voter",
    "core.messages": "OpenSession SessionOpened Submit Results SnapshotName",
    "core.replica": "Replica Replica.__init__ Replica.handle Replica.next_deadline Replica.status",
}
"""What ``docs/api.md`` of 0.8.0 lists for a custom event loop. Their other members are private."""

OPENED = ("paxos:Client", "paxos:Node", "paxos.blocking:Client", "paxos.blocking:Config")
"""Programs get these from a function or a client, so their constructors are private."""

NODE_MEMBERS = "applied_through released status wait_applied wait_leader wait_status"
"""The other members of ``Node`` are for the runtime."""

CLIENT_INTERNALS = """begin_commands begin_queries cancelled_with end_leases give_up move read_from
    read_here read_through rest ring run saw serve waits"""
"""Undocumented members of the clients, for the client thread, the recipes and the edge."""


def is_public(path, name):
    if path == "paxos:Node":
        return name in NODE_MEMBERS.split()
    if path.endswith((" client", ":Client", "blocking.Client")):
        return not name.startswith("_") and name not in CLIENT_INTERNALS.split()
    return not name.startswith("_")


def signature(value):
    return arguments(value) if inspect.isfunction(value) or inspect.ismethod(value) else None


def members(path, cls):
    """Yield the public members of a class, and the protocols that it supports."""
    protocols = ["aenter", "aexit", "aiter", "enter", "exit", "iter", "len", "getitem"]
    fields = (
        [each.name for each in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else []
    )
    for name in (*fields, *dir(cls)):
        if name.strip("_") in protocols and name.startswith("__"):
            yield f"{path}.{name}", None
        elif is_public(path, name):
            yield f"{path}.{name}", signature(getattr(cls, name, None))


def exported(module):
    """Return the names in a module's ``__all__``, or else its public classes and functions."""
    if hasattr(module, "__all__"):
        return module.__all__
    return [
        name
        for name, value in vars(module).items()
        if not name.startswith("_")
        and (inspect.isclass(value) or inspect.isfunction(value))
        and value.__module__.partition(".")[0] in SINCE_0_4
        and (IS_THIS_TREE or value.__module__.startswith(module.__name__))
    ]


def import_paths():
    for module in filter(find_spec, ADDED_LATER):
        yield from (f"{module}:{name}" for name in exported(import_module(module)))
    for top, below in SINCE_0_4.items() if find_spec("paxos._compat") else ():
        for module in (f"{top}.{each}" for each in below.split()):
            yield from (f"{module}:{name}" for name in exported(import_module(module)))
    for top, below in EXPORTING.items():
        for module in (top, *(f"{top}.{each}" for each in below.split())):
            yield from (f"{module}:{n}" for n in getattr(import_module(module), "__all__", ()))
    for top, modules in DOCUMENTED.items():
        for module, names in modules.items():
            yield from (f"{top}.{module}:{name}" for name in names.split())
    for top, module in (("paxos", "blocking"), ("statemachines", "typed")):
        yield from (f"paxos:{module}.{name}" for name in DOCUMENTED[top][module].split())


def imported():
    """Yield what programs import, and which ``except`` clauses catch each exception."""
    values = {path: resolve_name(path) for path in import_paths()}
    errors = {p: v for p, v in values.items() if inspect.isclass(v) and issubclass(v, Exception)}
    bases = errors | {each.__name__: each for each in (OSError, TimeoutError, ValueError)}
    opened = [resolve_name(path) for path in OPENED]
    for path, value in values.items():
        yield path, signature(value)
        if inspect.isclass(value):
            yield from members(path, value)
            for name in ("__init__", "__new__") if value not in opened else ():
                if found := signature(getattr(value, name)):
                    yield f"{path}.{name}", found
    for path, error in errors.items():
        yield from ((f"{path} is a {p}", None) for p, b in bases.items() if issubclass(error, b))


def event_loop_names():
    for module, names in EVENT_LOOP.items():
        for path in (f"paxos.{module}:{name}" for name in names.split()):
            yield path, signature(resolve_name(path))


async def returned(kind, client):
    """Return the members of a client, of what it offers, and of the results of common calls."""

    async def result(value):
        return await value if inspect.isawaitable(value) else value

    config = client.config
    objects = {
        "": client,
        ".lease()": client.lease(),
        ".semaphore()": client.semaphore("name", 2),
        ".queue().take()": client.queue("name").take(),
        ".config.put()": await result(config.put("key", 1)),
        ".config.get()": await result(config.get("key")),
        ".config.list()": await result(config.list()),
        ".config.compare_and_set()": await result(config.compare_and_set("key", 0, 2)),
        ".config.transaction()": await result(config.transaction({}, put={"key": 3})),
        ".config.delete()": await result(config.delete("key")),
    }
    changes = objects[".config.watch()"] = config.watch(after=0)
    objects[".config.watch()[0]"] = next(changes) if kind == "blocking" else await anext(changes)
    for name in ("config", "checked_config", "schemas", "fleet", "rollouts"):
        objects[f".{name}"] = getattr(client, name)
    for name in ("lock", "elected", "counter", "queue", "registry"):
        objects[f".{name}()"] = getattr(client, name)("name")
    found = {}
    for path, value in objects.items():
        found.update(members(f"{kind} client{path}", type(value)))
        for name in getattr(value, "__dict__", ()):
            if is_public(f"{kind} client{path}", name):
                found[f"{kind} client{path}.{name}"] = None
    return found


def main():
    machines = {"config": resolve_name("statemachines.edge_config:EdgeConfig")}

    async def of_async_client(kind):
        async with paxos.open_local(machines, replicas=1) as client:
            return await returned(kind, client)

    found = dict(imported())
    if find_spec("paxos.archive"):  # from 0.8.0 on
        found |= event_loop_names()
    found |= trio.run(of_async_client, "trio") | asyncio.run(of_async_client("asyncio"))
    with paxos.blocking.open_local(machines, replicas=1) as client:
        found |= trio.run(returned, "blocking", client)
    print(json.dumps(found))


if __name__ == "__main__":
    main()
