"""Report data for simulations: the details of one run, or the totals of a sweep.

To collect the details, the run is repeated with tracing enabled.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from jepsen_like.checkers.linearizability import check
from jepsen_like.report.facts import Band, Phase, ReportData, Slots, Step
from jepsen_like.report.trace import read
from jepsen_like.sim.clients.recorder import CHECK_BUDGET, MODELS, Recorder
from jepsen_like.sim.invariants import INVARIANT_NAMES
from jepsen_like.sim.nodes.node import SimNode
from jepsen_like.sim.nodes.setup import ReplicaFactory
from jepsen_like.sim.runs.replay import Case
from jepsen_like.sim.runs.sweep import Summary
from jepsen_like.sim.simulation import Outcome, Simulation
from jepsen_like.sim.world import World
from jepsen_like.verdict import Verdict

SLOT_TABLE_ROWS_MAX = 400
"""Maximum number of rows in the slot table. The highest slots are shown."""


def case_report(
    case: Case, factory: ReplicaFactory, replay: str, steps: Sequence[Step] = ()
) -> ReportData:
    """Run a case with tracing and return its report data.

    Args:
        case: The run.
        factory: Creates the replicas.
        replay: The command line that reproduces the run.
        steps: The steps that led to the violation. Defaults to the end of the trace.
    """
    trace: list[str] = []
    simulation = Simulation(World(case.seed, case.plan, trace.append), factory, case.schedule)
    outcome = simulation.execute()
    parsed = read(trace)
    recorder = simulation.recorder
    facts = ReportData(
        title=f"simulation, seed {case.seed}, {case.plan.nodes} nodes",
        verdict="yes" if outcome.number is None else "no",
        sentence=_format_summary(outcome),
        replay=replay,
        story=steps or parsed.steps,
        arrows=parsed.arrows,
        history=() if recorder is None else recorder.entries,
        bands=_fault_bands(simulation),
        phases=_build_phases(simulation),
        slots=_build_slot_table(simulation.nodes, simulation.chosen_through),
        effects={name: count for name, count in outcome.effects.items() if count},
        marks=outcome.coverage,
        counts={
            "seed": case.seed,
            "simulated seconds": round(outcome.seconds, 3),
            "deliveries": outcome.deliveries,
            "commands completed": outcome.commands,
            "elections": outcome.elections,
        },
    )
    if outcome.number == 11 and recorder is not None:
        return replace(facts, impossible=_violation_positions(recorder))
    return facts


def sweep_report(summary: Summary, verdict: Verdict, verdict_text: str, replay: str) -> ReportData:
    """Return the report data for a sweep that found no violation."""
    return ReportData(
        title=f"simulation of {summary.seeds} seeds",
        verdict=verdict,
        sentence=verdict_text,
        replay=replay,
        warnings=summary.coverage_gaps(),
        effects=summary.effects_by_fault(),
        marks=summary.coverage,
        counts={
            "seeds": summary.seeds,
            "simulated seconds": round(summary.simulated_s),
            "deliveries": summary.deliveries,
            "commands completed": summary.commands,
            "elections": summary.elections,
            "crashes": summary.crashes,
        },
    )


def _format_summary(outcome: Outcome) -> str:
    if outcome.number is None:
        return f"Seed {outcome.seed} violates no invariant."
    name = INVARIANT_NAMES[outcome.number]
    return f"Seed {outcome.seed} violates I{outcome.number}, {name}: {outcome.text}"


def _fault_bands(simulation: Simulation) -> list[Band]:
    end = simulation.world.now
    return [
        Band(
            record.interval.kind,
            record.target,
            record.start_s,
            end if record.stop_s is None else record.stop_s,
            record.effects,
        )
        for record in simulation.fault_records
    ]


def _build_phases(simulation: Simulation) -> list[Phase]:
    end, healed_at_s = simulation.world.now, simulation.healed_at_s
    if healed_at_s is None:
        return [Phase("faults", 0.0, end)]
    return [Phase("faults", 0.0, healed_at_s), Phase("heal", healed_at_s, end)]


def _build_slot_table(nodes: Sequence[SimNode], chosen_through: int) -> Slots:
    highest = max([chosen_through, *(node.facts.highest_accepted_slot for node in nodes)])
    rows = [
        (slot, [_format_slot_cell(node, slot) for node in nodes])
        for slot in range(max(1, highest - SLOT_TABLE_ROWS_MAX + 1), highest + 1)
    ]
    return Slots([str(node.voter) for node in nodes], rows)


def _format_slot_cell(node: SimNode, slot: int) -> str:
    entry = node.replica.acceptor.entry_at(slot) if node.up else None
    if entry is not None:
        return f"{'decided' if entry.decided else f'accepted {entry.ballot}'} {entry.value}"
    if node.up or slot not in node.facts.accepted:
        return ""
    ballot, value = node.facts.accepted[slot]
    return f"down, accepted {ballot} {value}"


def _violation_positions(recorder: Recorder) -> dict[str | None, int]:
    """Return the index of the first non-linearizable entry for each failing object type."""
    positions: dict[str | None, int] = {}
    for kind, model in MODELS.items():
        found = check(recorder.entries_for_type(kind), model, CHECK_BUDGET)
        if found.verdict == "no" and found.entry is not None:
            entry = recorder.entries_for_type(kind)[found.entry]
            positions[found.key] = recorder.entries.index(entry)
    return positions
