"""Worker leases: a disconnected, replaced, stopped or killed worker reports each result once."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import trio.testing

from paxos.testing.disk import ModelDisk
from statemachines.common.fields import unpack_fields
from statemachines.task_log import format as fmt
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.format import MICRO, TaskLogLimits
from statemachines.task_log.requests import task_spec
from statemachines.worker.handlers import Work
from statemachines.worker.outbox import Done, FileOutbox, MemoryOutbox, OutboxFailed
from statemachines.worker.worker import TaskWorker, WorkerReplaced
from tests.statemachines.task_log.fake_replica import FakeConnection, Unreachable, pass_time
from tests.statemachines.worker.testbed import (
    LEASE_S,
    WorkerTestbed,
    echo,
    node,
    on_virtual_time,
    sleeper,
    tick_forever,
    work_until_finished,
)


def count_results(command: bytes) -> int:
    """Return how many results a command reports, alone or in an exchange."""
    fields = unpack_fields(command, fmt.FORMAT)
    reports = fields[5] if fields[1] == fmt.EXCHANGE else [fields]
    return sum(report[1] == fmt.COMPLETE for report in reports)


# --- leases ---------------------------------------------------------------------------------------


def test_worker_keeps_its_claim_during_a_task_longer_than_its_lease() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec(f"t{n}", "sleep") for n in range(3)])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tick_forever, stage)
            worker = stage.worker({"sleep": sleeper(6 * LEASE_S)})
            tasks = await work_until_finished(stage, worker, "t0", "t1", "t2")
            nursery.cancel_scope.cancel()
        assert [(task.result, task.attempt) for task in tasks] == [(b"1", 1)] * 3
        assert stage.told("lost") == []

    on_virtual_time(scenario)


def test_task_cancellation_stops_the_handler_without_reporting_a_result() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec("a", "sleep"), task_spec("b", "sleep")])
        worker = stage.worker({"sleep": sleeper(2 * LEASE_S)})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await pass_time(LEASE_S / 10)
            await stage.log.cancel("a")
            begun = trio.current_time()
            await stage.until_told("lost")
            assert trio.current_time() - begun < LEASE_S / 3 + 0.2
            assert (await stage.finished("b")).result == b"1"
            worker.stop()
        assert (await stage.task("a")).state == fmt.CANCELLED
        assert (stage.told("lost"), stage.told("done")) == (["a"], ["b"])

    on_virtual_time(scenario)


def test_worker_keeps_its_claim_while_its_result_report_is_delayed() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        link = FakeConnection(stage.replica)

        def hold_up(command: bytes) -> None:
            if count_results(command) and trio.current_time() < 5 * LEASE_S:
                raise Unreachable("no answer in time")

        link.before = hold_up
        await stage.log.submit([task_spec("a", "echo")])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tick_forever, stage)
            worker = stage.worker({"echo": echo}, link=link)
            (task,) = await work_until_finished(stage, worker, "a")
            nursery.cancel_scope.cancel()
        assert (task.attempt, task.state) == (1, fmt.DONE)
        assert trio.current_time() > 5 * LEASE_S

    on_virtual_time(scenario)


def test_worker_disconnected_within_its_lease_reports_results_after_reconnect() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        link = FakeConnection(stage.replica)
        ran: list[str] = []
        await stage.log.submit([task_spec("a", "sleep")])
        worker = stage.worker({"sleep": sleeper(1, ran)}, link=link)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tick_forever, stage)
            nursery.start_soon(worker.run)
            await pass_time(0.9)
            link.cut = True
            await pass_time(LEASE_S / 3)
            link.cut = False
            task = await stage.finished("a")
            nursery.cancel_scope.cancel()
        assert (task.result, ran) == (b"1", ["a 1"])
        assert [event.what for event in stage.events] == [
            "registered",
            "claimed",
            "cut off",
            "back",
            "done",
        ]

    on_virtual_time(scenario)


def test_worker_disconnected_past_its_lease_loses_its_tasks_and_registers_again() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        link = FakeConnection(stage.replica)
        ran: list[str] = []
        names = ["finished", "running"]
        await stage.log.submit([task_spec("finished", "short"), task_spec("running", "long")])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tick_forever, stage)
            handlers = {"short": sleeper(1, ran), "long": sleeper(20 * LEASE_S, ran)}
            nursery.start_soon(stage.worker(handlers, link=link).run)
            await pass_time(0.5)
            link.cut = True
            await pass_time(3 * LEASE_S)
            assert [(await stage.task(name)).state for name in names] == [fmt.READY] * 2
            other = stage.worker({"short": sleeper(1, ran), "long": sleeper(1, ran)}, name="edge-2")
            nursery.start_soon(other.run)
            tasks = [await stage.finished(name) for name in names]
            link.cut = False
            await stage.until_told("lost", 2)
            other.stop()
            await stage.log.submit([task_spec("next", "short")])
            assert (await stage.finished("next")).node == "edge-1"  # it has registered again
            nursery.cancel_scope.cancel()
        assert [(task.result, task.node) for task in tasks] == [(b"2", "edge-2")] * 2
        assert sorted(ran) == ["finished 1", "finished 2", "next 1", "running 1", "running 2"]
        assert sorted(stage.told("lost")) == names

    on_virtual_time(scenario)


def test_fully_busy_worker_cancels_its_tasks_when_its_registration_expires() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        link = FakeConnection(stage.replica)
        await stage.log.submit([task_spec("a", "sleep", attempts=1), task_spec("b", "echo")])

        async def hang_once(work: Work) -> bytes:
            return await sleeper(0 if stage.told("lost") else 100 * LEASE_S)(work)

        handlers = {"sleep": hang_once, "echo": echo}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tick_forever, stage)
            nursery.start_soon(stage.worker(handlers, link=link, slots=1).run)
            await pass_time(1)
            link.cut = True
            await pass_time(2 * LEASE_S)
            link.cut = False
            assert (await stage.finished("b")).result == b"!"
            nursery.cancel_scope.cancel()
        assert stage.told("lost") == ["a"]
        assert trio.current_time() < 5 * LEASE_S

    on_virtual_time(scenario)


@pytest.mark.parametrize("work_s", [1.5, 100 * LEASE_S])
def test_sole_worker_registers_again_after_a_disconnect_past_its_lease(work_s: float) -> None:
    """No command from another client makes the task log notice that the lease has expired."""

    async def scenario() -> None:
        stage = WorkerTestbed()
        link = FakeConnection(stage.replica)
        seconds = [work_s, 1.0]

        async def sleep(_work: Work) -> bytes:
            await pass_time(seconds.pop(0))
            return b"done"

        await stage.log.submit([task_spec("a", "sleep")])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stage.worker({"sleep": sleep}, link=link).run)
            await pass_time(1)
            link.cut = True
            await pass_time(2 * LEASE_S)
            link.cut = False
            with trio.fail_after(4 * LEASE_S):
                task = await stage.finished("a")
            nursery.cancel_scope.cancel()
        assert (task.attempt, task.result) == (2, b"done")
        assert stage.told("lost") == ["a"]

    on_virtual_time(scenario)


def test_worker_survives_a_handler_that_raises_during_cancellation() -> None:
    async def close_badly() -> None:
        try:
            await trio.sleep_forever()
        except trio.Cancelled:
            raise OSError("the camera does not close") from None

    async def film(_work: Work) -> bytes:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)
            nursery.start_soon(close_badly)
        raise AssertionError("unreachable")

    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec("a", "film")])
        worker = stage.worker({"film": film, "echo": echo})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await stage.until_told("claimed")
            await stage.log.cancel("a")
            await stage.until_told("lost")
            await stage.log.submit([task_spec("b", "echo", b"on")])
            assert (await stage.finished("b")).result == b"on!"
            worker.stop()

    on_virtual_time(scenario)


def test_worker_stops_when_another_worker_registers_its_node_name() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec("a", "sleep")])
        first = stage.worker({"sleep": sleeper(50 * LEASE_S)})
        second = stage.worker({"sleep": sleeper(1)})
        async with trio.open_nursery() as nursery:

            async def replaced() -> None:
                with pytest.raises(WorkerReplaced, match="node edge-1 was registered again"):
                    await first.run()

            nursery.start_soon(replaced)
            await pass_time(1)
            nursery.start_soon(second.run)
            task = await stage.finished("a")
            second.stop()
        assert (task.attempt, task.result) == (2, b"2")

    on_virtual_time(scenario)


def test_worker_reregisters_if_its_own_stale_registration_arrives_late() -> None:
    late: list[bytes] = []

    class Slow(FakeConnection):
        async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
            if unpack_fields(command, fmt.FORMAT)[1] == fmt.DECLARE_WORKER and not late:
                late.append(command)
                raise Unreachable("no answer in time")
            return await super().execute(machine, command)

    async def scenario() -> None:
        stage = WorkerTestbed()
        worker = stage.worker({"echo": echo}, link=Slow(stage.replica))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await pass_time(2)
            stage.replica.apply(late[0])  # takes the node from the worker that sent it
            await stage.log.submit([task_spec("a", "echo", b"x")])
            assert (await stage.finished("a")).result == b"x!"
            worker.stop()
        assert [event.what for event in stage.events].count("registered") == 2

    on_virtual_time(scenario)


# --- shutdown -------------------------------------------------------------------------------------


def test_stopped_worker_finishes_running_tasks_and_releases_queued_ones() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        await stage.log.submit([task_spec(f"t{number}", "sleep") for number in range(4)])
        worker = stage.worker({"sleep": sleeper(5 * LEASE_S)}, slots=1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await pass_time(1)
            worker.stop()
        (left,) = (await stage.log.nodes()).nodes
        assert left.state == fmt.EXPIRED
        assert [(await stage.task(f"t{number}")).state for number in range(4)] == [
            fmt.DONE,
            fmt.READY,
            fmt.READY,
            fmt.READY,
        ]
        with pytest.raises(RuntimeError, match="can run only once"):
            await worker.run()

    on_virtual_time(scenario)


@pytest.mark.parametrize("when", ["before it runs", "while it cannot register"])
def test_worker_stopped_before_registering_exits(when: str) -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        link = FakeConnection(stage.replica)
        link.cut = True
        worker = stage.worker({"echo": echo}, link=link)
        if when == "before it runs":
            worker.stop()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await pass_time(5)
            worker.stop()
        assert stage.told("registered") == []

    on_virtual_time(scenario)


OUTBOX_DIRECTORY = Path("/outbox")


def test_restarted_worker_reports_the_results_in_its_outbox() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        disk = ModelDisk()
        link = FakeConnection(stage.replica)
        ran: list[str] = []
        await stage.log.submit([task_spec(f"t{number}", "sleep") for number in range(3)])
        outbox = FileOutbox(OUTBOX_DIRECTORY, "edge-1", disk)
        with trio.CancelScope() as life:
            async with trio.open_nursery() as nursery:
                worker = stage.worker({"sleep": sleeper(1, ran)}, link=link, outbox=outbox)
                nursery.start_soon(worker.run)
                await pass_time(0.5)
                link.cut = True
                await pass_time(1)
                life.cancel()
        disk.power_cut()
        again = FileOutbox(OUTBOX_DIRECTORY, "edge-1", disk)
        assert len(again.pending) == 3
        worker = stage.worker({"sleep": sleeper(1, ran)}, outbox=again)
        tasks = await work_until_finished(stage, worker, "t0", "t1", "t2")
        assert [(task.result, task.attempt) for task in tasks] == [(b"1", 1)] * 3
        assert sorted(ran) == ["t0 1", "t1 1", "t2 1"]  # nothing ran a second time
        assert not again.pending

    on_virtual_time(scenario)


def test_worker_drops_stale_results_from_its_outbox() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        outbox = FileOutbox(OUTBOX_DIRECTORY, "edge-1", ModelDisk())
        await stage.log.submit([task_spec("a", "echo", b"hello")])
        outbox.write([Done("a", 7, b"never claimed"), Done("gone", 8, b"never submitted")])
        (task,) = await work_until_finished(stage, stage.worker({"echo": echo}, outbox=outbox), "a")
        assert task.result == b"hello!"
        assert sorted(stage.told("lost")) == ["a", "gone"]
        assert not outbox.pending

    on_virtual_time(scenario)


@pytest.mark.parametrize(("cluster", "client"), [(5, 64), (5, 5)])
def test_oversized_result_fails_the_task(cluster: int, client: int) -> None:
    """The worker's limits differ from the cluster's, now or before its last restart."""

    async def scenario() -> None:
        stage = WorkerTestbed(TaskLogLimits(payload_bytes_max=cluster))
        outbox = MemoryOutbox()
        await stage.log.submit([task_spec("a", "echo", b"right")])
        registration = (await stage.log.register(node())).registration
        (claim,) = (await stage.log.claim("edge-1", registration, 1, LEASE_S * MICRO)).claims
        outbox.write([Done("a", claim.token, b"six by")])
        log = TaskLogClient(
            FakeConnection(stage.replica), limits=TaskLogLimits(payload_bytes_max=client)
        )
        worker = TaskWorker(log, node(), {"echo": echo}, outbox=outbox, observe=stage.observe)
        (task,) = await work_until_finished(stage, worker, "a")
        assert task.state == fmt.DEAD
        assert task.reason == (
            "its result was refused: the result is too long: 6 bytes, the limit is 5"
        )
        assert stage.told("refused") == ["a"]
        assert not outbox.pending

    on_virtual_time(scenario)


def test_outbox_failure_stops_the_worker_with_the_error() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        disk = ModelDisk()
        await stage.log.submit([task_spec("a", "echo")])
        worker = stage.worker({"echo": echo}, outbox=FileOutbox(OUTBOX_DIRECTORY, "edge-1", disk))
        disk.fail_sync()
        with pytest.raises(OutboxFailed, match="Input/output error"):
            await worker.run()
        assert stage.told("done") == []

    on_virtual_time(scenario)


def test_result_is_durable_in_the_outbox_before_it_is_reported() -> None:
    async def scenario() -> None:
        stage = WorkerTestbed()
        disk = ModelDisk()
        outbox = FileOutbox(OUTBOX_DIRECTORY, "edge-1", disk)
        link = FakeConnection(stage.replica)
        found: list[bool] = []

        def look(command: bytes) -> None:
            for _ in range(count_results(command)):
                after = disk.copy()
                after.power_cut()
                found.append(bool(FileOutbox(OUTBOX_DIRECTORY, "edge-1", after).pending))

        link.before = look
        await stage.log.submit([task_spec("a", "echo"), task_spec("b", "echo")])
        worker = stage.worker({"echo": echo}, outbox=outbox, link=link)
        await work_until_finished(stage, worker, "a", "b")
        assert found == [True, True]

    on_virtual_time(scenario)
