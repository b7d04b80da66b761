"""The driver, client and recorder together, on one in-memory state machine and virtual time."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
import trio

from jepsen_like.checkers.fencing import check_fencing
from jepsen_like.checkers.leases import check_elections, check_leases
from jepsen_like.checkers.linearizability import check
from jepsen_like.checkers.tasks import check_tasks
from jepsen_like.checkers.transactions import check_transactions
from jepsen_like.history import Entry, read_history
from jepsen_like.live.client import ClientExecutor, OperationOutcome
from jepsen_like.live.coverage import count_operations, keys_with_final_read, pair_entries
from jepsen_like.live.generator import Op
from jepsen_like.live.plan import Plan
from jepsen_like.workload.base import Reply, Workload
from jepsen_like.workload.catalog import WORKLOADS
from paxos.client.client import Client
from paxos.errors import OutcomeUnknown
from tests.jepsen_like.checkers.unfinished_tasks import unfinished
from tests.jepsen_like.live.fake_cluster import record

KEYED = sorted(name for name, workload in WORKLOADS.items() if workload.keyed)


def plan_of(workload: Workload, machine: str = "", seconds: float = 2.5, seed: int = 1) -> Plan:
    return Plan(workload, machine or workload.machine, (), seconds, seed, rate=400.0)


@pytest.mark.slow
@pytest.mark.parametrize("name", KEYED)
def test_correct_state_machine_with_failing_requests_gives_a_linearizable_history(
    name: str, tmp_path: Path
) -> None:
    plan = plan_of(WORKLOADS[name])
    entries, driver = record(plan, tmp_path / "h.jsonl", trouble=0.05)
    found = check(entries, plan.workload.model)
    assert (found.verdict, driver.invalid_responses) == ("yes", []), found.reason
    counts = count_operations(entries, plan.workload)
    assert counts.completed > 500
    assert counts.info > 5
    assert counts.observed_writes > 80
    assert keys_with_final_read(entries, plan.workload, plan.seconds) == {e.key for e in entries}


def test_correct_state_machine_passes_the_transaction_and_watch_check(
    tmp_path: Path,
) -> None:
    beside = plan_of(WORKLOADS["config"]).secondary_load
    assert beside is not None
    entries, driver = record(beside, tmp_path / "h.jsonl", trouble=0.05)
    told = check_transactions(entries)
    assert (told.verdict, driver.invalid_responses) == ("yes", []), told.reason
    done = Counter(entry.f for entry in entries if entry.type == "ok")
    assert min(done["transact"], done["read"], done["watch"]) > 10
    refused = [e for e in entries if e.type == "ok" and e.f == "transact" and "done" in e.value]
    assert refused


@pytest.mark.slow
def test_correct_task_log_with_failing_requests_passes_the_task_check(tmp_path: Path) -> None:
    plan = plan_of(WORKLOADS["tasks"])
    entries, driver = record(plan, tmp_path / "h.jsonl", trouble=0.05)
    told = check_tasks(entries)
    assert (told.verdict, driver.invalid_responses) == ("yes", []), told.reason
    counts = count_operations(entries, plan.workload)
    assert counts.completed > 500
    assert counts.info > 5
    assert counts.observed_writes > 80
    assert keys_with_final_read(entries, plan.workload, plan.seconds) == {None}
    assert unfinished(entries) == []


@pytest.mark.slow
def test_correct_state_machine_passes_the_fencing_check(tmp_path: Path) -> None:
    plan = plan_of(WORKLOADS["locks"])
    entries, driver = record(plan, tmp_path / "h.jsonl", trouble=0.05)
    told = check_fencing(entries)
    assert (told.verdict, driver.invalid_responses) == ("yes", []), told.reason
    assert plan.workload.lacking(entries) == []
    assert count_operations(entries, plan.workload).observed_writes > 80


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "judge"), [("leases", check_leases), ("elections", check_elections)]
)
def test_correct_state_machine_passes_the_lease_and_election_checks(name, judge, tmp_path):
    entries, driver = record(plan_of(WORKLOADS[name]), tmp_path / "h.jsonl", trouble=0.05)
    told = judge(entries)
    assert (told.verdict, driver.invalid_responses) == ("yes", []), told.reason


@pytest.mark.slow
def test_state_machine_with_a_broken_lock_guard_fails_the_fencing_check(tmp_path: Path) -> None:
    plan = plan_of(WORKLOADS["locks"], "tests.jepsen_like.live.broken_machines:Unfenced")
    entries, _ = record(plan, tmp_path / "h.jsonl")
    told = check_fencing(entries)
    assert told.verdict == "no"
    assert "although the lock was acquired again at revision" in told.reason


def test_fencing_check_of_an_empty_history_is_inconclusive(tmp_path: Path) -> None:
    told = check_fencing([])
    assert (told.verdict, told.reason) == ("unknown", "no lock holder made a successful write")
    assert WORKLOADS["locks"].lacking([]) == [
        "no write with a stale token was rejected",
        "no lease expired",
    ]


@pytest.mark.slow
def test_history_file_matches_the_in_memory_history(tmp_path: Path) -> None:
    path = tmp_path / "h.jsonl"
    entries, _ = record(plan_of(WORKLOADS["register"]), path, trouble=0.05)
    assert read_history(path) == entries


@pytest.mark.slow
def test_process_id_is_not_reused_after_an_unknown_outcome(tmp_path: Path) -> None:
    plan = plan_of(WORKLOADS["register"])
    entries, _ = record(plan, tmp_path / "h.jsonl", trouble=0.1)
    gone: set[int | str] = set()
    under_way: set[int | str] = set()
    for entry in entries:
        assert entry.process not in gone
        if entry.type == "invoke":
            assert entry.process not in under_way
            under_way.add(entry.process)
        else:
            under_way.remove(entry.process)
            gone |= {entry.process} if entry.type == "info" else set()
    assert len(gone) > 10
    assert {int(process) % plan.threads for process in gone} <= set(range(plan.threads))
    assert max(int(process) for process in gone) > plan.threads


@pytest.mark.slow
def test_no_operation_is_in_flight_when_the_final_reads_start(tmp_path: Path) -> None:
    plan = plan_of(WORKLOADS["register"])
    entries, _ = record(plan, tmp_path / "h.jsonl", trouble=0.2)
    begins = [at for at, e in enumerate(entries) if e.type == "invoke"]
    first_after = next(at for at in begins if entries[at].time >= plan.seconds * 1e9)
    before = entries[:first_after]
    assert len(before) == 2 * sum(entry.type == "invoke" for entry in before)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["register", "kv", "config"])
def test_only_a_compare_and_set_mismatch_fails_without_an_error_text(
    name: str, tmp_path: Path
) -> None:
    entries, _ = record(plan_of(WORKLOADS[name]), tmp_path / "h.jsonl", trouble=0.05)
    failed = [entry for entry in entries if entry.type == "fail"]
    assert sum(entry.error is None for entry in failed) > 20
    assert {entry.f for entry in failed if entry.error is None} == {"cas"}
    assert {entry.error for entry in failed if entry.f == "read"} == {"no answer came in time"}


@pytest.mark.slow
def test_history_timestamps_are_monotonic(tmp_path: Path) -> None:
    entries, _ = record(plan_of(WORKLOADS["counter"]), tmp_path / "h.jsonl", trouble=0.1)
    times = [entry.time for entry in entries]
    assert times == sorted(times)


@pytest.mark.slow
def test_operations_per_key_stay_within_the_limit(tmp_path: Path) -> None:
    plan = replace(plan_of(WORKLOADS["register"]), key_operations=50)
    entries, _ = record(plan, tmp_path / "h.jsonl", trouble=0.1)
    by_key = Counter(entry.key for entry in entries if entry.type == "invoke")
    assert len(by_key) > 10
    # The load's operations plus the final reads, some of which are retried.
    assert 50 < max(by_key.values()) < 60


# --- planted bugs ---------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "machine"),
    [
        ("counter", "ForgetfulCounter"),
        ("register", "ForgetfulRegister"),
        ("append", "ForgetfulList"),
        ("queue", "ForgetfulQueue"),
        ("mutex", "GenerousMutex"),
    ],
)
def test_broken_state_machine_fails_the_linearizability_check(
    name: str, machine: str, tmp_path: Path
) -> None:
    plan = plan_of(WORKLOADS[name], f"tests.jepsen_like.live.broken_machines:{machine}")
    entries, _ = record(plan, tmp_path / "h.jsonl")
    assert check(entries, plan.workload.model).verdict == "no"


class ReportsUnknownAsFailed(ClientExecutor):
    """A client with the worst possible bug: it reports an unknown outcome as a failure."""

    async def execute(self, op: Op) -> OperationOutcome:
        ending = await super().execute(op)
        return ending._replace(type="fail") if ending.type == "info" else ending


@pytest.mark.slow
@pytest.mark.parametrize("name", ["register", "counter", "append", "set", "queue"])
def test_client_that_reports_unknown_as_failed_fails_the_linearizability_check(
    name: str, tmp_path: Path
) -> None:
    plan = plan_of(WORKLOADS[name])

    def ask(client: Client) -> ReportsUnknownAsFailed:
        return ReportsUnknownAsFailed(client, plan.workload)

    entries, _ = record(plan, tmp_path / "h.jsonl", trouble=0.1, ask=ask)
    assert check(entries, plan.workload.model).verdict == "no"


# --- one operation --------------------------------------------------------------------------------


def outcome_of(
    workload: Workload, f: str, value: object, answer: bytes | Exception
) -> OperationOutcome:
    """Return the outcome of an operation that gets the given response."""

    class Answering:
        async def submit(self, _machine: str, _command: bytes, **_: object) -> object:
            return self._answered()

        async def read(self, _machine: str, _query: bytes, **_: object) -> object:
            return self._answered()

        def _answered(self) -> object:
            if isinstance(answer, Exception):
                raise answer
            return type("Answer", (), {"data": answer})

    asker = ClientExecutor(Answering(), workload)  # type: ignore[arg-type]
    return trio.run(asker.execute, Op(1, 0, f, "k", value))


def test_invalid_response_is_flagged_and_recorded_as_an_unknown_outcome() -> None:
    register, config = WORKLOADS["register"], WORKLOADS["config"]
    for workload, f, value, answer in (
        (register, "read", None, b'"a"'),
        (register, "write", 3, b"7"),
        (register, "read", None, b"{"),
        (config, "read", None, b"\x93\x01\x05\xc0\xc0"),
        (config, "write", 3, b"no"),
    ):
        ending = outcome_of(workload, f, value, answer)
        assert (ending.type, ending.is_invalid_response) == ("info", True), answer


def test_final_read_of_an_empty_state_machine_observes_no_write() -> None:
    for workload in WORKLOADS.values():
        f, value = workload.final
        (reply,) = _replies(workload, f, value)
        assert reply.happened
        assert not workload.observed(f, reply.value), workload.name


def _replies(workload: Workload, f: str, value: object) -> list[Reply]:
    from paxos.cluster.machines import load_machines
    from paxos.core.state_machine import Stamp

    (machine,) = load_machines({"m": workload.machine}).values()
    request = workload.request(f, "k", value)
    if request.kind == "query":
        return [workload.reply(f, value, machine.query(request.data))]
    return [workload.reply(f, value, machine.apply(request.data, Stamp(1, 0, 0)))]


def test_write_with_unknown_outcome_is_recorded_with_its_value_and_error() -> None:
    ending = outcome_of(WORKLOADS["register"], "write", 3, OutcomeUnknown("connection lost"))
    assert ending == OperationOutcome("info", 3, "connection lost")


def test_invocation_without_a_response_is_paired_with_none() -> None:
    begin = Entry(0, "invoke", "read", "k", None, 5)
    note = Entry("nemesis", "info", "kill", None, 1, 6)
    assert pair_entries([begin, note]) == [(begin, None)]


def test_plan_derives_an_independent_random_stream_per_purpose() -> None:
    plan = plan_of(WORKLOADS["register"])
    assert plan.rng("a").random() == plan.rng("a").random() != plan.rng("b").random()
    assert plan.rng("a").random() != Random(plan.seed).random()
