"""A run in which sites send commands: their programs, their operators, and the faults."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any, Final
from unittest import mock

import trio

from jepsen_like.edge_sim.program import Violation
from jepsen_like.edge_sim.send_checker import (
    AMPLE_QUEUE_BYTES,
    DAY_US,
    FEW_RUNS,
    DirectoryChecker,
    SiteRecord,
)
from jepsen_like.edge_sim.send_shop import SHOP, TASK, TASK_KIND, Behavior, Refund, Sell
from jepsen_like.edge_sim.send_world import (
    SHOP_ERRORS,
    Cloud,
    SendingEdge,
    SiteClient,
    simulated_gates,
)
from jepsen_like.edge_sim.world import COMMAND_BYTES_MAX, RunContext
from paxos import typed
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

LATE_COMMANDS_S: Final = 35.0
"""The time after which no request is still in flight."""

REQUIRED_EVENTS: Final = (
    *("command sent", "queue full", "receipt checked", "result not kept", "rejection listed"),
    *("rejection dismissed", "uncertain outcome listed", "stalled write completed"),
    *("cluster crash", "cluster restored", "days passed", "lost command was no longer kept"),
    *("running edge copied", "stopped edge copied", "original directory lost"),
    *("copy took a new ID", "copy took its former ID"),
    *(f"queue held: {cause}" for cause in HoldCause),
    *("operator decided: resend if restored", "operator decided: skip if restored"),
    *("operator decided: resend if copied", "operator decided: skip if held"),
    *(f"operator decided: {action} if changed" for action in ("accept", "accept-all", "skip")),
)


async def run_scenario(run: RunContext) -> None:
    """Send commands under faults, wait until every queue has drained, and check the result."""
    with _small_limits(run), simulated_gates(run.rng):
        async with trio.open_nursery() as nursery:
            await _Scenario(run, nursery).run()
            nursery.cancel_scope.cancel()


@contextmanager
def _small_limits(run: RunContext) -> Iterator[None]:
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

    def __init__(self, run: RunContext, nursery: trio.Nursery) -> None:
        rng = self._rng = run.rng
        self._run, self._nursery = run, nursery
        self.has_faults = True
        shop_error = rng.choice(SHOP_ERRORS) if rng.random() < 0.15 else ""
        self._cloud = Cloud(run, shop_error, has_refunds=rng.random() < 0.5)
        self._faults = [each for each in FAULTS if rng.random() < 0.7] or ["crash"]
        if rng.random() < 0.3:  # the hardest cases combine a copy with several restores
            self._faults += ["directory copied", "cluster restored", "cluster restored"] * 3
        self._behaviors = [Behavior.SUCCEEDS] * 8 + [b for b in Behavior if rng.random() < 0.5]
        self._behaviors += [Behavior.RETURNS_ITS_SLOT] * rng.choice([0, 2])
        self._refund_share, self._oversized_share = rng.choice([0, 0.1]), rng.choice([0, 0, 0.03])
        self._ids = count(1)
        self._has_worker = True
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
        self._programs.append(_SiteProgram(self, checker))
        self._nursery.start_soon(self._programs[-1].serve)
        return self._programs[-1]

    async def run(self) -> None:
        rng, cloud = self._rng, self._cloud
        for number in range(rng.choice([1, 1, 1, 2])):
            queue_bytes_max = rng.choice([AMPLE_QUEUE_BYTES, AMPLE_QUEUE_BYTES, 2000, 6000])
            edge = SendingEdge(self._run, cloud, f"site-{number}", queue_bytes_max)
            self._uncopied.append(self._start(DirectoryChecker(edge, SiteRecord(cloud))))
        self._nursery.start_soon(self._relay_tasks)
        async with trio.open_nursery() as faults:
            for _ in range(rng.randint(4, 14)):
                await trio.sleep(rng.random() * rng.choice([1, 20]))
                cloud.shop_error = "" if rng.random() < 0.3 else cloud.shop_error
                faults.start_soon(self._inject_fault, rng.choice(self._faults))
        cloud.shop_error, self.has_faults = "", False
        cloud.shop.deploy(has_refunds=True)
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
            shop = self._cloud.shop
            if self._has_worker and shop.machine.watch(outbox.watch_query((TASK_KIND,))):
                shop.apply(outbox.removal_command(TASK_KIND, shop.slot))

    async def _inject_fault(self, kind: str) -> None:
        """Inject one fault, and return when it has ended."""
        rng, cloud = self._rng, self._cloud
        edge = rng.choice([each for each in self._programs if not each.checker.is_lost]).edge
        self._run.record(edge.site if kind in (*EDGE_FAULTS, "crash") else "cluster", kind)
        duration_s = rng.random() * 30
        match kind:
            case "crash":
                edge.crash()
            case "cluster crash":
                cloud.shop.restart()
                cloud.is_down = True
                await trio.sleep(duration_s / 10)
                cloud.is_down = False
            case "deployment":
                cloud.shop.deploy(has_refunds=rng.random() < 0.6)
            case "denial":
                cloud.shop.denied_paths.add(path := rng.choice(["", "vault"]))
                await trio.sleep(duration_s)
                cloud.shop.denied_paths.discard(path)
            case "no worker":
                self._has_worker = False
                await trio.sleep(duration_s)
                self._has_worker = True
            case "directory copied":
                await self._copy_directory(duration_s)
            case "cluster restored":
                self._restore(entries_lost=rng.randrange(rng.choice([4, 15, 60])))
            case "days passed":
                cloud.skipped_us += int(rng.choice([0.6, 1.1, 20]) * DAY_US)
            case _:
                edge.faults.add(kind)
                await trio.sleep(duration_s)
                edge.faults.discard(kind)

    def _restore(self, entries_lost: int) -> None:
        rng, cloud = self._rng, self._cloud
        self._check_applied()
        cloud.restore(entries_lost)
        if cloud.shop.is_new and rng.random() < 0.5:
            cloud.shop_error = rng.choice(SHOP_ERRORS)  # to before its first deployment

    async def _copy_directory(self, delay_s: float) -> None:
        """Copy a site's directory, and later start the copy beside the original or in its place."""
        if not self._uncopied:
            return
        rng = self._rng
        original = self._uncopied.pop(rng.randrange(len(self._uncopied)))
        if is_stopped := rng.random() < 0.5:
            original.edge.crash()
        self._run.record(
            original.edge.site, f"{'stopped' if is_stopped else 'running'} edge copied"
        )
        copy = original.checker.copy()
        copied_at = self._cloud.shop.slot
        await trio.sleep(rng.choice([0, delay_s]))
        if rng.random() < 0.4:
            self._run.record(original.edge.site, "original directory lost")
            original.destroy()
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
                self._restore(max(0, self._cloud.shop.slot - self._rng.randint(0, copied_at)))
                return


async def _wait_until_drained(checkers: list[DirectoryChecker]) -> None:
    with trio.move_on_after(DRAIN_TIMEOUT_S):
        while True:
            await trio.sleep(5)
            if all(each.has_drained() for each in checkers):
                await trio.sleep(LATE_COMMANDS_S)
                if all(each.has_drained() for each in checkers):
                    return
    stuck = {
        each.edge.site: each.edge.queue_status() for each in checkers if not each.has_drained()
    }
    raise Violation("queues drain", f"{DRAIN_TIMEOUT_S:.0f} s after all faults: {stuck}")


class _SiteProgram:
    """The program and the operator at one edge. Receipts outlive the edge's process."""

    def __init__(self, scenario: _Scenario, checker: DirectoryChecker) -> None:
        self.checker, self.edge = checker, checker.edge
        self._scenario, self._rng = scenario, self.edge.run.rng
        self._client = SiteClient(self.edge)
        connection: Any = self._client
        self._shop = typed.Client(connection, SHOP)
        self._receipts: list[tuple[typed.Receipt[str], Sell]] = []
        self._scope = trio.CancelScope()

    async def serve(self) -> None:
        """Run the edge until its directory is lost."""
        try:
            with self._scope:
                await self.edge.serve(self._run_process)
        except* Violation:
            raise
        except* Exception as errors:
            raise Violation("queues drain", f"{self.edge.site} stopped: {errors!r}") from errors

    def destroy(self) -> None:
        """Stop the edge for good."""
        self.checker.is_lost = True
        self._scope.cancel()

    async def _run_process(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._client.run_gate)
            await trio.sleep(0.01)  # the gate exists before the edge accepts clients
            nursery.start_soon(self._send_commands)
            nursery.start_soon(self._operate)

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
        record = partial(self.edge.run.record, self.edge.site, sale=command.id)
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
            record("command sent", number=receipt.number, behavior=command.behavior)
            self._receipts.append((receipt, command))

    async def check_all_receipts(self) -> None:
        """Check every receipt, none of which may still be waiting."""
        with trio.move_on_after(1):
            for receipt in self._receipts:
                await self.checker.check_receipt(*receipt)
            return
        raise Violation("correct receipt", f"{self.edge.site} has drained, but a receipt waits")

    async def _operate(self) -> None:
        rng = self._rng
        while True:
            await trio.sleep(rng.random() * 15)
            status = self.edge.queue_status()
            # The disk may be full, or the hold may have changed meanwhile.
            with suppress(OutcomeUnknown, RequestRefused, CommandFailed):
                if status.hold and (action := self._choose_action(status.hold[0])):
                    is_change = status.hold[0] == HoldCause.CHANGED
                    kind = Kind.DECIDE_CHANGE if is_change else Kind.DECIDE
                    command = encode_request(kind, SHOP, action)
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
