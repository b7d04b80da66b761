"""A node that starts from a directory, a URL and a peer list, with no earlier command.

A candidate first waits until it has a place in a cluster. From then on it is an ordinary node with
a cluster file, plus a task that watches over that place. The rules are in ``paxos.formation``.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from random import Random, SystemRandom
from typing import NamedTuple, NoReturn

import trio

import transports
from paxos import service
from paxos.cluster import FILE_NAME, ClusterFile
from paxos.cluster.machines import DEFAULT_MACHINES, MachineInvalid, check_machine, load_machines
from paxos.connect import TransportFor, transports_for
from paxos.core.state_machine import StateMachine
from paxos.exception_groups import unwrap_groups
from paxos.formation import probes
from paxos.formation.directory import NodeDirectory
from paxos.formation.driver import FormationDriver
from paxos.formation.files import open_locked_directory
from paxos.formation.rules import Bind, Done, Install, Replaced, address
from paxos.formation.settings import NodeSettings
from paxos.logging.setup import logger
from paxos.runtime.node import Node
from paxos.runtime.removal import Removal
from paxos.storage.base import DataDamaged, StorageError
from paxos.storage.rollback_detection import WentBack
from transports.tls_only import to_tls_url

CHECK_INTERVAL_S = 1.0
"""How often a running node checks its own view for a reason to probe its peers."""


class RestartNeeded(StorageError):
    """The running node has given up its log. At its next start, it joins as a new member."""


class RunningNode(NamedTuple):
    """A running node, its effective cluster file, and an event that is set if it stays removed."""

    node: Node
    file: ClusterFile
    removed: trio.Event


@asynccontextmanager
async def open_node(
    settings: NodeSettings,
    *,
    machines: Mapping[str, StateMachine] | None = None,
    transport_for: TransportFor = transports.transport_for,
    rng: Random | None = None,
    wall_clock_us: Callable[[], int] | None = None,
) -> AsyncIterator[RunningNode]:
    """Run a node for the duration of the context. A new node is yielded once it votes.

    Raises:
        RestartNeeded: The node must be opened again, with new state machines.
        ConfigurationInvalid, StorageError, TransportError: As for ``service.open_node``.
    """
    if machines is not None and not machines:
        raise MachineInvalid("no state machine was given: pass one, or omit machines")
    for name, machine in (machines or {}).items():
        check_machine(name, machine)
    defaults = ClusterFile(settings.data / FILE_NAME, "", (), DEFAULT_MACHINES, tls=settings.tls)
    with open_locked_directory(settings.data) as files, unwrap_groups():
        # Never the caller's generator: with a fixed seed, a wiped node would repeat its
        # incarnation, and vote again without its promises.
        directory = NodeDirectory(files, settings.placement, defaults, SystemRandom())
        if machines is None:
            classes = {**directory.file.machines, **settings.classes}
            machines = load_machines(classes)
        else:
            recorded = directory.file.machines if directory.file.nodes else {}
            classes = {name: recorded.get(name, "") for name in machines}
        if directory.node is None:
            directory.file = replace(directory.file, machines=classes)
        rng = rng or Random(secrets.randbits(128))
        member = _MemberSupervisor(settings, directory, transport_for)
        node = None
        try:
            async with AsyncExitStack() as stack:
                node = await member.start(stack, machines, rng, wall_clock_us)
                async with trio.open_nursery() as nursery:
                    await nursery.start(
                        node.lifecycle.guard, member.maintain_membership, node, classes
                    )
                    yield RunningNode(node, member.file, member.removed)
                    nursery.cancel_scope.cancel()
        except WentBack as error:
            # The caller's block may raise the error of another node.
            if not member.has_started or (node is not None and node.failure is not error):
                raise
            member.abandon_log(error)


class _MemberSupervisor:
    """Takes a node from its directory to a place in the cluster, and keeps it there."""

    def __init__(
        self, settings: NodeSettings, directory: NodeDirectory, transport_for: TransportFor
    ) -> None:
        self._settings = settings
        self._directory = directory
        self._base_transport_factory = transport_for
        self._driver: FormationDriver
        self._log = logger()
        self.has_started = False
        """Whether the state machines may have left their initial state."""
        self.removed = trio.Event()

    @property
    def file(self) -> ClusterFile:
        """The directory's cluster file, overridden by the arguments."""
        file, settings = self._directory.file, self._settings
        serving_options = replace(file.serving, http=settings.http or file.serving.http)
        return replace(file, tls=settings.tls or file.tls, serving=serving_options)

    def _transport_factory(self) -> TransportFor:
        """Return the transports, with the node's certificate. A candidate has the node ID 0."""
        return transports_for(self.file, self._base_transport_factory, self._directory.node or 0)

    async def start(
        self,
        stack: AsyncExitStack,
        machines: Mapping[str, StateMachine],
        rng: Random,
        wall_clock_us: Callable[[], int] | None,
    ) -> Node:
        """Open the node's log, after getting a new one if it is absent or corrupt."""
        directory = self._directory
        while True:
            if directory.node is None:
                await self._wait_for_log()
            assert directory.node is not None
            self._driver = FormationDriver(self._transport_factory())
            node_context = service.open_node(
                self.file,
                directory.node,
                machines=machines,
                transport_for=self._base_transport_factory,
                rng=rng,
                wall_clock_us=wall_clock_us,
                url=self._settings.listen,
                on_loaded=lambda: setattr(self, "has_started", True),
                why_waiting=lambda: self._driver.reason if directory.is_joining else "",
            )
            try:
                return await stack.enter_async_context(node_context)
            except DataDamaged as error:
                # Only corruption leads here. A release that cannot read or replay a sound log must
                # not replace every node in turn.
                if self.has_started:
                    raise
                directory.abandon_log(error)
                self._log.error("the log is corrupt, so this node replaces itself", why=str(error))

    async def _wait_for_log(self) -> None:
        directory, file, transport_for = self._directory, self.file, self._transport_factory()
        driver, formation = FormationDriver(transport_for), directory.formation()
        async with AsyncExitStack() as stack:
            stack.enter_context(unwrap_groups())
            if file.serving.http:
                from paxos.monitoring import endpoints  # lazy: most nodes do not serve HTTP

                startup_endpoints = endpoints.serve_startup_endpoints(
                    file.serving.http, lambda: driver.reason
                )
                await stack.enter_async_context(startup_endpoints)
            nursery = await stack.enter_async_context(trio.open_nursery())
            driver.reason = "looking for its peers"
            await nursery.start(
                probes.listen,
                to_tls_url(self._settings.listen) if file.tls else self._settings.listen,
                transport_for,
                lambda may_bootstrap: formation.answer(may_bootstrap=may_bootstrap),
                lambda: driver.reason,
            )
            self._log.info("no log yet", peers=list(self._settings.placement.peers))
            while True:
                record = directory.me.record
                step = await driver.next_step(formation, record.cluster if record else "")
                if not isinstance(step, Bind):
                    break
                # Not in a thread: no probe may be answered while the record is half written.
                directory.bind_to_cluster(step.record)
                formation = directory.formation()
                self._log.info("bound to a cluster", cluster=step.record.cluster)
            assert isinstance(step, Install)
            await trio.to_thread.run_sync(directory.install, step)
            nursery.cancel_scope.cancel()

    async def maintain_membership(
        self,
        node: Node,
        classes: Mapping[str, str],
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Get the node's vote, report that it has started, and then react if it loses its URL."""
        directory = self._directory
        if directory.is_joining:
            await self._resolve_membership(node)
            directory.finish_joining()
        self._warn_if_url_changed(node)
        self._record_machines(node, classes)
        task_status.started()
        while not self.removed.is_set():
            await trio.sleep(CHECK_INTERVAL_S)
            self._record_machines(node, classes)
            view = probes.build_view(node)
            member = view.configuration.member(node.id)
            if not (view.leader and member and member.url):
                await self._resolve_membership(node)

    def _record_machines(self, node: Node, classes: Mapping[str, str]) -> None:
        """Record a new state machine only once it is added, so that it can be rolled back."""
        recorded = self._directory.file.machines
        if recorded != classes:
            pending = {n for n, m in node.metrics().replica.machines.items() if m.version == 0}
            active = {
                n: location for n, location in classes.items() if n in recorded or n not in pending
            }
            self._directory.record_machines(active)

    def _warn_if_url_changed(self, node: Node) -> None:
        url = self._settings.placement.url
        member = probes.build_view(node).configuration.member(node.id)
        if member is not None and member.url and address(member.url) != address(url):
            self._log.warning(
                "the cluster may know this node under another URL",
                known=member.url,
                advice=f"if it has moved, run `paxos member update {node.id} --url {url}`",
            )

    async def _resolve_membership(self, node: Node) -> None:
        formation, cluster = self._directory.formation(), self._directory.file.cluster
        step = await self._driver.next_step(formation, cluster, lambda: probes.build_view(node))
        if isinstance(step, Replaced):
            self.abandon_log(StorageError(f"node {node.id} was replaced while its disk was away"))
        if not isinstance(step, Done):
            self.removed.set()

    def abandon_log(self, cause: StorageError) -> NoReturn:
        """Make the next start join anew. The state machines of this one cannot be used again."""
        self._directory.abandon_log(cause)
        raise RestartNeeded(f"{cause}. Restart it, and it joins as a new member") from cause


async def serve(settings: NodeSettings, ready: Callable[[Node], None]) -> tuple[int, Removal]:
    """Run a node as this process's main task, until it is cancelled or removed from the cluster.

    Returns:
        The node's ID and its removal, once a leader has confirmed that it is safe to stop.
    """
    while True:
        service.tune_gc()
        try:
            async with open_node(settings) as handle:
                with service.dedicate_process(handle.node, ready):
                    await handle.removed.wait()
                    return handle.node.id, await handle.node.released()
        except RestartNeeded as error:
            logger().warning("this node replaces itself", why=str(error.__cause__))
