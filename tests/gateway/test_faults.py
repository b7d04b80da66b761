"""Live runs through gateways: they pass while processes are killed, and detect planted bugs."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from jepsen_like.cli.run import run_command
from jepsen_like.history import read_history
from jepsen_like.live import gateways

pytestmark = pytest.mark.slow


def run(out: Path, *arguments: str) -> dict:
    """Run the ``config`` workload through gateways, and return the result document."""
    common = ("--workload", "config", "--seed", "1", "--no-report", "--out", str(out))
    CliRunner().invoke(run_command, [*common, *arguments], catch_exceptions=False)
    return json.loads((out / "result.json").read_text())


def test_run_with_killed_replicas_and_gateways_is_linearizable_and_loses_no_event(tmp_path):
    result = run(tmp_path, "--gateways", "2", "--nemesis", "kill,kill-gateway", "--time", "8")

    assert result["verdict"] == "yes", result
    assert [check["model"] for check in result["checks"]] == ["kv", "transactions"]
    assert result["faults_in_flight"]["kill"] > 0
    assert result["faults_in_flight"]["kill-gateway"] > 0
    history = read_history(tmp_path / "transactions.jsonl")
    assert any(e.f == "watch" and e.type == "ok" and e.value["events"] for e in history)


def test_fault_run_detects_stale_reads_and_lost_events_of_a_broken_gateway(tmp_path, monkeypatch):
    broken = Path(__file__).with_name("broken_gateway.py")
    monkeypatch.setattr(gateways, "GATEWAY_COMMAND", (sys.executable, str(broken), "gateway"))

    result = run(tmp_path, "--gateways", "1", "--nemesis", "none", "--time", "3", "--nodes", "1")

    keys, watches = result["checks"]
    assert (keys["model"], keys["verdict"]) == ("kv", "no")
    assert watches["verdict"] == "no"
    assert watches["reason"].startswith("a watch saw {} at revision")
