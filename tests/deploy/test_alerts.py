"""Every alert rule, evaluated by promtool: silent on a healthy cluster, firing on its fault."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

ALERTS = Path(__file__).parents[2] / "examples" / "deploy" / "alerts.yaml"
MINUTES = 180
DAY_S = 86_400

HEALTHY = {
    "up": "1+0",
    "paxos_has_leader": "1+0",
    "paxos_promised_round": "3+0",
    "paxos_voters": "3+0",
    "paxos_voters_connected": "3+0",
    "paxos_decided_slot": "0+1000",
    "paxos_applied_slot": "0+1000",
    "paxos_sync_seconds_total": "0+1",
    "paxos_syncs_total": "0+1000",
    'paxos_commit_duration_seconds_bucket le="0.5"': "0+1000",
    'paxos_commit_duration_seconds_bucket le="1.0"': "0+1000",
    'paxos_commit_duration_seconds_bucket le="+Inf"': "0+1000",
    "paxos_disk_full": "0+0",
    "paxos_disk_free_bytes": "1000000000-1",
    'paxos_state_bytes machine="config"': "50+0",
    'paxos_state_quota_bytes machine="config"': "100+0",
    'paxos_idempotency_keys_bytes machine="shop"': "50+0",
    'paxos_idempotency_keys_quota_bytes machine="shop"': "100+0",
    "paxos_differing_nodes": "0+0",
    "paxos_damaged_places": "0+0",
    "paxos_snapshot_failed": "0+0",
    "paxos_archive_lag_seconds": "3+0",
    "paxos_archive_failing": "0+0",
    "paxos_archive_cleanup_failing": "0+0",
    "paxos_archive_gaps": "0+0",
    "paxos_policy_problems": "0+0",
    "paxos_failures_tolerated": "1+0",
    "paxos_failures_promised": "1+0",
    "paxos_certificate_end_timestamp_seconds": f"{90 * DAY_S}+0",
    "paxos_pending_bytes": "1000+0",
    "paxos_edge_send_held": "0+0",
    "paxos_edge_send_fill_ratio": "0.5+0",
    "paxos_edge_send_rejected": "0+0",
}
"""Each metric's first value and its change per minute, on all three replicas."""

GONE = dict.fromkeys(HEALTHY)
STATE = 'paxos_state_bytes machine="config"'

# The replicas that are affected, their metrics (None if absent), and exactly the alerts that fire.
FAULTS = {
    "healthy": ("", {}, []),
    "one down": ("a", GONE | {"up": "0+0"}, ["ReplicaDown"]),
    "all down": ("abc", GONE | {"up": "0+0"}, ["ReplicaDown", "ClusterDown"]),
    "no targets": ("abc", GONE, ["ClusterDown"]),
    "no leader": ("abc", {"paxos_has_leader": "0+0"}, ["NoLeader"]),
    "one without a leader": ("a", {"paxos_has_leader": "0+0"}, []),
    "elections": ("abc", {"paxos_promised_round": "3+1"}, ["ElectionsOften"]),
    "partition": ("a", {"paxos_voters_connected": "2+0"}, ["VoterMissing"]),
    "lag": ("a", {"paxos_applied_slot": "0+1"}, ["ReplicaBehind"]),
    "slow disk": ("a", {"paxos_syncs_total": "0+5"}, ["SyncsSlow"]),
    "slow commits": (
        "a",
        {'paxos_commit_duration_seconds_bucket le="0.5"': "0+500"},
        ["CommitsSlow"],
    ),
    "full disk": ("a", {"paxos_disk_full": "1+0"}, ["DiskFull"]),
    "filling disk": ("a", {"paxos_disk_free_bytes": "1000000000-1000000"}, ["DiskFillsUp"]),
    "quota near": ("abc", {STATE: "85+0"}, ["QuotaNearlyFull"]),
    "quota reached": ("abc", {STATE: "100+0"}, ["QuotaNearlyFull", "QuotaExceeded"]),
    "key quota near": (
        "abc",
        {'paxos_idempotency_keys_bytes machine="shop"': "85+0"},
        ["KeyQuotaNearlyFull"],
    ),
    "divergence": ("a", {"paxos_differing_nodes": "2+0"}, ["StatesDiffer"]),
    "corruption": ("a", {"paxos_damaged_places": "1+0"}, ["DataDamaged"]),
    "snapshots": ("a", {"paxos_snapshot_failed": "1+0"}, ["SnapshotsFail"]),
    "archive": ("abc", {"paxos_archive_lag_seconds": "0+60"}, ["ArchiveBehind"]),
    "failing archive": ("a", {"paxos_archive_failing": "1+0"}, ["ArchiveFailing"]),
    "growing archive": ("a", {"paxos_archive_cleanup_failing": "1+0"}, ["ArchiveGrows"]),
    "gap": ("abc", {"paxos_archive_gaps": "1+0"}, ["ArchiveHasGaps"]),
    "lost setting": ("a", {"paxos_policy_problems": "1+0"}, ["ProtectionLost"]),
    "held queue": ("a", {"paxos_edge_send_held": "1+0"}, ["EdgeCommandsHeld"]),
    "full queue": ("a", {"paxos_edge_send_fill_ratio": "0.9+0"}, ["EdgeQueueFillsUp"]),
    "rejections": ("a", {"paxos_edge_send_rejected": "1+0"}, ["EdgeCommandsRejected"]),
    "one voter": ("abc", {"paxos_failures_tolerated": "0+0"}, ["TooFewVoters"]),
    "certificate": (
        "a",
        {"paxos_certificate_end_timestamp_seconds": f"{29 * DAY_S}+0"},
        ["CertificateEnds"],
    ),
    "overload": ("a", {"paxos_pending_bytes": "40000000+0"}, ["Overload"]),
}


def promtool_case(name, affected, changes, alerts):
    series = []
    for instance in "abc":
        for metric, values in (HEALTHY | (changes if instance in affected else {})).items():
            metric_name, _, label = metric.partition(" ")
            if values is not None:
                selector = f'{metric_name}{{job="paxos",instance="{instance}",{label}}}'
                series.append({"series": selector, "values": f"{values}x{MINUTES}"})
    firing = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{MINUTES}m",
        "exp_samples": [{"labels": f'{{alertname="Paxos{each}"}}', "value": 1} for each in alerts],
    }
    return {"name": name, "interval": "1m", "input_series": series, "promql_expr_test": [firing]}


def test_every_alert_rule_has_a_test_case():
    rules = [
        rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]
    ]
    tested = {f"Paxos{alert}" for _, _, alerts in FAULTS.values() for alert in alerts}
    assert tested == {rule["alert"] for rule in rules}


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_each_fault_fires_exactly_its_alerts(tmp_path):
    cases = [promtool_case(name, *fault) for name, fault in FAULTS.items()]
    document = {"rule_files": [str(ALERTS)], "evaluation_interval": "1m", "tests": cases}
    (tmp_path / "test.yaml").write_text(yaml.safe_dump(document))
    done = subprocess.run(
        ["promtool", "test", "rules", tmp_path / "test.yaml"], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
