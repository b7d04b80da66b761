"""The simulator's parameters for a scenario."""

from __future__ import annotations

from dataclasses import replace

from jepsen_like.harness.scenario import Scenario
from jepsen_like.sim.runs.plan import Plan, generate_plan, without_slow_work
from paxos.core.limits import Limits, Timing

_TIMING = Timing(
    heartbeat_interval_s=0.15,
    election_timeout_s=0.5,
    resend_interval_s=0.15,
    notice_interval_s=0.02,
)


def build_plan(scenario: Scenario) -> Plan:
    """Return a simulator plan that contains only the faults named in the scenario."""
    network_faults, majority = scenario.weather, scenario.nodes // 2 + 1
    return replace(
        without_slow_work(generate_plan(0)),
        nodes=scenario.nodes,
        phase1=majority,
        phase2=majority,
        alpha=8,
        limits=Limits(),
        timing=_TIMING,
        codec=False,
        inline_sync=False,
        sync_s=(0.001, 0.002),
        latency_s=(0.0005, 0.0005),
        clients=scenario.clients,
        edge_config=False,
        faults=(),
        churn=(),
        loss=0.1 if "loss" in network_faults else 0.0,
        duplication=0.2 if "duplication" in network_faults else 0.0,
        spikes=0.05 if "delay" in network_faults else 0.0,
        overtaking=0.3 if "reordering" in network_faults else 0.0,
        replays=0.03 if "duplication" in network_faults else 0.0,
        corruption=0.0,
        drift=0.0,
        outbox_bytes=1_000_000,
        real_log=False,
        beyond=False,
        permanent=False,
        confirmation="default",
    )
