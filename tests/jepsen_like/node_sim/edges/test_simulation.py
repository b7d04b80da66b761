"""The profile ``edges``: it is deterministic, passes, and finds planted bugs."""

from __future__ import annotations

import json

import pytest
import trio
from click.testing import CliRunner

from jepsen_like.cli.simulate import simulate_command
from jepsen_like.node_sim.edges import store_workload
from jepsen_like.node_sim.edges.simulation import STORE_SEED_STEP, simulate
from paxos.edge import (
    digest_check,
    failures,
    follower,
    pending_writes,
    resync,
    upload_recovery,
    uploader,
)
from paxos.errors import PayloadTooLarge
from statemachines.config_copy.views import OverlayCache
from statemachines.edge_config import machine


def command(*arguments):
    arguments = ["--profile", "edges", "--jobs", "1", *arguments]
    return CliRunner().invoke(simulate_command, arguments, standalone_mode=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "event"), [(3 * STORE_SEED_STEP, "write acknowledged"), (11, "command sent")]
)
def test_same_seed_gives_the_same_trace(tmp_path, seed, event):
    seeds = f"{seed}:{seed + 1}"
    for name in "ab":
        assert command("--seeds", seeds, "--trace", tmp_path / name).return_value == 0
    assert event in (tmp_path / "a").read_text()
    assert (tmp_path / "a").read_text() == (tmp_path / "b").read_text()


def test_options_of_the_protocol_simulator_are_refused(tmp_path):
    assert "supports no --report" in str(command("--save", tmp_path / "case").exception)


@pytest.mark.nightly
def test_production_code_passes_with_full_coverage(first_seed):
    done = command("--seeds", f"{first_seed}:{first_seed + 300 * STORE_SEED_STEP}", "--json")
    *violations, last_line = done.stdout.splitlines()
    assert not violations, done.stdout
    summary = json.loads(last_line)
    assert (done.return_value, summary["violations"], summary["shortfalls"]) == (0, 0, [])


async def never_watch(_):
    await trio.sleep_forever()


async def ignore_changes(self):
    self.through = self.max_revision


def retry_oversized(error):
    if isinstance(error, PayloadTooLarge):
        return failures.FailureCause.UNREACHABLE
    return failures.classify_error(error)


BUGS = {
    "keys that are not paths are not replicated": (
        "exact copy",
        [
            (each, "FORMAT_WITH_LEASES", 1)
            for each in (follower, resync, digest_check, store_workload)
        ],
    ),
    "equal writes share an idempotency key": (
        "exactly-once upload",
        [(pending_writes.PendingWrite, "idempotency_key", property(lambda head: head.digest))],
    ),
    "a compacted batch is uploaded again": (
        "exactly-once upload",
        [(upload_recovery, "_follows_gap", lambda *_: False)],
    ),
    "an oversized upload is retried": (
        "progress",
        [(uploader, "classify_error", retry_oversized)],
    ),
    "later pages lack pending writes": (
        "read-your-writes",
        [(OverlayCache, "at_revision", lambda *_: {})],
    ),
    "a download relies on the history": (
        "progress",
        [
            (resync._ResyncSource, "watch", never_watch),
            (resync.Resynchronizer, "_fetched_items", property(lambda _: {}, lambda *_: None)),
            # As at release 0.6.0, or beyond the limits of the history for readers.
            (machine, "changes_from", lambda store, _, first, *__: (store, first)),
        ],
    ),
    "a download ignores concurrent changes": (
        "exact copy",
        [
            (resync._ResyncSource, "watch", never_watch),
            (resync._ResyncSource, "catch_up", ignore_changes),
        ],
    ),
    "an invalid certificate stops the edge": (
        "no unexplained failure",
        [
            (
                follower,
                "RECOVERABLE_ERRORS",
                tuple(set(failures.RECOVERABLE_ERRORS) - {failures.CredentialsInvalid}),
            )
        ],
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_edge_simulator_detects_an_injected_bug(bug, monkeypatch):
    violated, patches = BUGS[bug]
    for target, name, value in patches:
        monkeypatch.setattr(target, name, value, raising=name != "_fetched_items")
    assert any(simulate(n * STORE_SEED_STEP).name == violated for n in range(200))
