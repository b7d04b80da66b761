"""A run in which sites send commands: their programs, their operators, and the faults."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any, Final
from unittest import mock

import trio

from jepsen_like.node_sim.edges.cloud import Cloud
from jepsen_like.node_sim.edges.cluster import COMMAND_BYTES_MAX, Cluster
from jepsen_like.node_sim.edges.edge import AMPLE_QUEUE_BYTES, Edge
from jepsen_like.node_sim.edges.faults import LATE_COMMANDS_S, EdgeFaults
from jepsen_like.node_sim.edges.run import EdgeRun
from jepsen_like.node_sim.edges.send_checker import (
    DAY_US,
    FEW_RUNS,
    DirectoryChecker,
    SiteRecord,
)
from jepsen_like.node_sim.edges.shop import (
    PATHS,
    SHOP,
    TASK,
    Behavior,
    Code,
    Refund,
    Sell,
)
from jepsen_like.outcome import Violation
from jepsen_like.sim.rng import stream
from jepsen_like.world.process import Process
from paxos import typed
from paxos.client.client import Client
from paxos.client.freshness import Answer
from paxos.core.serving.confirmation.gate import DISAGREEMENT_TEXT
from paxos.core.state_machine import CommandFailed
from paxos.edge import sender
from paxos.errors import OutcomeUnknown, RequestInvalid, RequestRefused
from statemachines.common.send_format import EDGE_MACHINE, Action, HoldCause, Kind, encode_request
from statemachines.config_copy import block_list, rejections, send_queue
from statemachines.typed.requests import marks, outbox

EDGE_FAULTS: Final = ("link down", "lossy link", "disk full", "disk nearly full")
FAULTS: Final = (
    *EDGE_FAULTS,
    *("lossy link", "crash", "crash", "cluster crash", "deployment", "denial", "no worker"),
    *("directory copied", "cluster restored", "days passed"),
)

DRAIN_TIMEOUT_S: Final = 1200.0
"""How long queues may take after the last fault. Each hold can cost a retry delay."""

SPLIT_TIMEOUT_S: Final = 60
"""How long a restore waits for an operator to make a copied directory independent."""

REQUIRED_EVENTS: Final = (
    *("command sent", "queue full", "receipt checked", "result not kept", "rejection listed"),
    *("rejection dismissed", "uncertain outcome listed", "restored during a decision"),
    *("cluster crash", "cluster restored", "days passed", "lost command was no longer kept"),
    *("running edge copied", "stopped edge copied", "original directory lost"),
    *("copy took a new ID", "copy took its former ID", "send timed out"),
    *(f"queue held: {cause}" for cause in HoldCause if cause != HoldCause.OUTDATED),
    *("operator decided: resend if restored", "operator decided: skip if restored"),
    *("operator decided: resend if copied", "operator decided: skip if held"),
    *(f"operator decided: {action} if changed" for action in ("accept", "accept-all", "skip")),
)


async def run_scenario(run: EdgeRun, _: Process) -> None:
    """Send commands under faults, wait until every queue has drained, and check the result."""
    with _small_limits(run):
        async with trio.open_nursery() as nursery:
            await _Scenario(run, nursery).run()
            nursery.cancel_scope.cancel()


@contextmanager
def _small_limits(run: EdgeRun) -> Iterator[None]:
    """Lower some limits, so that a few dozen commands reach them."""
    limits = [
        ("BLOCK_BYTES", [block_list], [1, 300, 300]),
        ("BATCH_COMMANDS_MAX", [marks, send_queue, sender], [3, 8]),
        ("RUNS_MAX", [marks, send_queue], [FEW_RUNS]),
        ("PAGE_BYTES", [rejections], [1000]),
        ("BYTES_MAX", [rejections], [1500]),
        ("PAGE_BYTES", [marks], [50]),
        ("ONE_RESULT_BYTES_MAX", [marks], [150]),
        ("RESULT_BYTES_MAX", [marks], [100]),
        ("SETTLE_BYTES_MAX", [sender], [150]),
        ("UNACKNOWLEDGED_BYTES_MAX", [sender], [0, 300]),
        ("KIND_BYTES_MAX", [outbox], [TASK.size, 3 * TASK.size]),
    ]
    with ExitStack() as patches:
        for name, modules, values in limits:
            value = run.rng.choice([getattr(modules[0], name), *values])
            for module in modules:
                patches.enter_context(mock.patch.object(module, name, value))
        yield


class _Scenario:
    """The cluster and sites of one run. Each run uses a random subset of the faults and behaviors.

    Attributes:
        has_faults: Whether faults still occur. Afterward, programs stop sending, and operators
            decide only where the edge cannot go on by itself.
    """

    def __init__(self, run: EdgeRun, nursery: trio.Nursery) -> None:
        rng = self._rng = run.rng
        self._run, self._nursery = run, nursery
        self.has_faults = True
        code = rng.choice([Code.WITHOUT_REFUNDS, Code.WITH_REFUNDS])
        self._cloud = Cloud(run, Code.NO_SHOP if rng.random() < 0.15 else code)
        self._edge_faults = EdgeFaults(run)
        self._faults = [each for each in FAULTS if rng.random() < 0.7] or ["crash"]
        if rng.random() < 0.3:  # the hardest cases combine a copy with several restores
            self._faults += ["directory copied", "cluster restored", "cluster restored"] * 3
        self._behaviors = [Behavior.SUCCEEDS] * 8 + [b for b in Behavior if rng.random() < 0.5]
        self._behaviors += [Behavior.RETURNS_ITS_SLOT] * rng.choice([0, 2])
        self._refund_share, self._oversized_share = rng.choice([0, 0.1]), rng.choice([0, 0, 0.03])
        self._ids = count(1)
        self._has_worker = True
        self._fault_nursery = nursery
        self._programs: list[_SiteProgram] = []
        self._uncopied: list[_SiteProgram] = []

    def new_command(self) -> Sell:
        """Return a command with a new ID."""
        rng = self._rng
        cls = Refund if rng.random() < self._refund_share else Sell
        size = COMMAND_BYTES_MAX if rng.random() < self._oversized_share else rng.choice([0, 0, 90])
        return cls(
            next(self._ids), rng.choice(self._behaviors), "x" * size, rng.choice([0, 0, 200])
        )

    def _start(self, checker: DirectoryChecker) -> _SiteProgram:
        self._programs.append(program := _SiteProgram(self, checker))
        self._run.start(program.name, program.run)
        return program

    async def run(self) -> None:
        run, rng, cloud = self._run, self._rng, self._cloud
        await cloud.update_acl()
        for number in range(rng.choice([1, 1, 1, 2])):
            queue_bytes_max = rng.choice([AMPLE_QUEUE_BYTES, AMPLE_QUEUE_BYTES, 2000, 6000])
            edge = Edge(run, f"site-{number}", lambda: cloud.cluster, queue_bytes_max)
            self._uncopied.append(self._start(DirectoryChecker(edge, SiteRecord(cloud))))
        self._nursery.start_soon(self._relay_tasks)
        async with trio.open_nursery() as self._fault_nursery:
            for _ in range(rng.randint(4, 14)):
                await trio.sleep(rng.random() * rng.choice([1, 20]))
                if cloud.code is Code.NO_SHOP and rng.random() < 0.3:
                    await cloud.deploy(Code.WITHOUT_REFUNDS)
                self._fault_nursery.start_soon(self._inject_fault, rng.choice(self._faults))
        self.has_faults = run.has_faults = False
        await cloud.deploy(Code.WITH_REFUNDS)
        survivors = [each for each in self._programs if not each.checker.is_lost]
        await _wait_until_drained([each.checker for each in survivors])
        self._check_applied()
        for program in survivors:
            program.checker.check_nothing_lost()
            await program.check_all_receipts()

    def _check_applied(self) -> None:
        for program in self._programs:
            program.checker.check_applied()

    async def _relay_tasks(self) -> None:
        while True:
            await trio.sleep(self._rng.random() * 20)
            if self._has_worker:
                await self._cloud.relay_tasks()

    async def _inject_fault(self, kind: str) -> None:
        """Inject one fault, and return when it has ended."""
        rng, cloud = self._rng, self._cloud
        edge = rng.choice([each for each in self._programs if not each.checker.is_lost]).edge
        self._run.record(edge.site if kind in (*EDGE_FAULTS, "crash") else "cluster", kind)
        duration_s = rng.random() * 30
        match kind:
            case "cluster crash":
                await cloud.restart(duration_s / 10)
            case "deployment":
                await cloud.deploy(
                    Code.WITH_REFUNDS if rng.random() < 0.6 else Code.WITHOUT_REFUNDS
                )
            case "denial":
                cloud.denied_paths.append(paths := rng.choice([PATHS, PATHS[1:]]))
                await cloud.update_acl()
                await trio.sleep(duration_s)
                cloud.denied_paths.remove(paths)
                await cloud.update_acl()
            case "no worker":
                self._has_worker = False
                await trio.sleep(duration_s)
                self._has_worker = True
            case "directory copied":
                await self._copy_directory(duration_s)
            case "cluster restored":
                await self._restore(slots_lost=rng.randrange(rng.choice([4, 15, 60])))
            case "days passed":
                self._run.skipped_us += int(rng.choice([0.6, 1.1, 20]) * DAY_US)
            case _:
                await self._edge_faults.inject(edge, kind, duration_s)

    async def _restore(self, slots_lost: int) -> None:
        self._check_applied()
        await self._cloud.restore(slots_lost)

    async def before_decision(self) -> None:
        """Sometimes lose more than the hold names, while its operator decides about it."""
        if self.has_faults and "cluster restored" in self._faults and self._rng.random() < 0.3:
            self._run.record("cluster", "restored during a decision")
            self._fault_nursery.start_soon(self._restore, self._rng.randrange(20))
            await trio.sleep(0.001)

    async def _copy_directory(self, delay_s: float) -> None:
        """Copy a site's directory, and later start the copy beside the original or in its place."""
        if not self._uncopied:
            return
        rng = self._rng
        original = self._uncopied.pop(rng.randrange(len(self._uncopied)))
        if is_stopped := rng.random() < 0.5:
            original.edge.crash("kill", rng.random() * 5)
        self._run.record(
            original.edge.site, f"{'stopped' if is_stopped else 'running'} edge copied"
        )
        copy = original.checker.copy()
        copied_at = self._cloud.slot
        await trio.sleep(rng.choice([0, delay_s]))
        if rng.random() < 0.4:
            self._run.record(original.edge.site, "original directory lost")
            original.destroy()
        copy.edge.release()
        self._start(copy)
        if "cluster restored" in self._faults and rng.random() < 0.5:
            await self._restore_after_split(original.checker, copy, copied_at)

    async def _restore_after_split(
        self, original: DirectoryChecker, copy: DirectoryChecker, copied_at: int
    ) -> None:
        """Lose commands that two copies share, once one has a new ID. Random restores rarely do."""
        for _ in range(SPLIT_TIMEOUT_S):
            await trio.sleep(1)
            if original.has_new_id() or copy.has_new_id():
                self._run.record("cluster", "cluster restored")
                await self._restore(max(0, self._cloud.slot - self._rng.randint(0, copied_at)))
                return


async def _wait_until_drained(checkers: list[DirectoryChecker]) -> None:
    with trio.move_on_after(DRAIN_TIMEOUT_S):
        while True:
            await trio.sleep(5)
            if all(each.has_drained() for each in checkers):
                await trio.sleep(LATE_COMMANDS_S)
                if all(each.has_drained() for each in checkers):
                    return
    stuck = {each.edge.site: each.queue_status() for each in checkers if not each.has_drained()}
    raise Violation("queues drain", f"{DRAIN_TIMEOUT_S:.0f} s after all faults: {stuck}")


class _SiteProgram:
    """The program and the operator at one edge. Receipts outlive the edge's process."""

    _client: Client
    _shop: typed.Client

    def __init__(self, scenario: _Scenario, checker: DirectoryChecker) -> None:
        self.checker, self.edge = checker, checker.edge
        self.name = f"{self.edge.site}-program"
        self._scenario, self._rng = scenario, stream(self.edge.run.seed, self.name)
        self._receipts: list[tuple[typed.Receipt[str], Sell]] = []
        self.edge.on_connect = self._watch_mark_reads

    async def run(self, _: Process) -> None:
        """Send commands and operate the edge, until its directory is lost."""
        async with self.edge.connect() as self._client, trio.open_nursery() as nursery:
            self._shop = typed.Client(self._client, SHOP)
            nursery.start_soon(self._send_commands)
            nursery.start_soon(self._operate)

    def destroy(self) -> None:
        """Stop the edge and its program for good."""
        self.checker.is_lost = True
        self.edge.retire()
        self.edge.run.process(self.name).kill()

    def _watch_mark_reads(self, client: Client, cluster: Cluster) -> None:
        """Delay the edge's reads of its mark, and refuse some as replicas that disagree do."""
        read = client.read

        async def read_mark(machine: str, query: bytes, **options: Any) -> Answer:
            answer = await read(machine, query, **options)
            if machine == SHOP:
                if self._rng.random() < 0.05:
                    raise RequestRefused(f"{DISAGREEMENT_TEXT} a command")
                self.checker.mark_read_from = cluster.number
                await trio.sleep(self._rng.choice([0, 0, 3]))  # the mark may move
            return answer

        client.read = read_mark  # type: ignore[method-assign]

    async def _send_commands(self) -> None:
        rng = self._rng
        while self._scenario.has_faults:
            for _ in range(rng.choice([1, 1, 2, 6])):
                await self._send(self._scenario.new_command())
            with trio.move_on_after(rng.random() * rng.choice([1, 1, 1, 20, 20, 60])):
                if self._receipts:
                    receipt = rng.choice([self._receipts[-1], rng.choice(self._receipts)])
                    await self.checker.check_receipt(*receipt)
                await trio.sleep_forever()

    async def _send(self, command: Sell) -> None:
        record = partial(self.edge.run.record, self.name, detail=f"sale {command.id}")
        try:
            receipt = await self._shop.send(command)
        except typed.QueueFull:
            record("queue full")
        except RequestInvalid:
            if len(command.padding) < self.edge.queue_bytes_max:
                raise
            record("command exceeds the queue")
        except OutcomeUnknown, RequestRefused:
            record("send timed out")
        else:
            record("command sent", detail=(command.id, receipt.number, command.behavior))
            self._receipts.append((receipt, command))

    async def check_all_receipts(self) -> None:
        """Check every receipt, none of which may still be waiting."""
        with trio.move_on_after(1 + len(self._receipts) / 10):  # each takes a round trip
            for receipt in self._receipts:
                await self.checker.check_receipt(*receipt)
            return
        raise Violation("correct receipt", f"{self.edge.site} has drained, but a receipt waits")

    async def _operate(self) -> None:
        rng = self._rng
        while True:
            await trio.sleep(rng.random() * 15)
            status = self.checker.queue_status()
            # The disk may be full, or the hold may have changed meanwhile.
            with suppress(OutcomeUnknown, RequestRefused, CommandFailed):
                if status.hold and (action := self._choose_action(status.hold[0])):
                    is_change = status.hold[0] == HoldCause.CHANGED
                    kind = Kind.DECIDE_CHANGE if is_change else Kind.DECIDE
                    command = encode_request(kind, SHOP, action)
                    if status.hold[0] == HoldCause.RESTORED:
                        await self._scenario.before_decision()
                    await self._client.execute(EDGE_MACHINE, command)
                is_full = status.hold and status.hold[0] == HoldCause.REJECTIONS
                if is_full:
                    self.edge.run.record(self.edge.site, "queue held: rejections")
                if is_full or (status.rejected and rng.random() < 0.2):
                    chosen = [each for each in await self._shop.rejections() if rng.random() < 0.7]
                    if await self._shop.dismiss(*chosen):
                        self.edge.run.record(self.edge.site, "rejection dismissed")

    def _choose_action(self, cause: str) -> Action | None:
        if cause == HoldCause.COPIED:
            return Action.RESEND
        if cause == HoldCause.RESTORED:
            return self._rng.choice([Action.RESEND, Action.RESEND, Action.SKIP])
        if cause == HoldCause.CHANGED:
            return self._rng.choice([Action.ACCEPT, Action.ACCEPT, Action.ACCEPT_ALL, Action.SKIP])
        is_impatient = self._scenario.has_faults and self._rng.random() < 0.3
        return Action.SKIP if is_impatient or cause == HoldCause.TOO_LARGE else None
