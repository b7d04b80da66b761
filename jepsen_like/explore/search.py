"""Breadth-first search of a state space, and the shortest trace to a violation."""

from __future__ import annotations

import resource
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from jepsen_like.explore.bounds import Bounds
from jepsen_like.explore.invariants import Fact
from jepsen_like.explore.reads import ReadFact
from jepsen_like.explore.space import Bitset, Move, State, StateSpace, iter_bits
from jepsen_like.sim.invariants import Violation
from paxos.core.consensus.records import AcceptedRecord, DecidedRecord


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of a search.

    Attributes:
        states: The number of distinct states found. Symmetric states count once.
        depth: The number of steps that the search reached. Silent steps do not count.
        violation: The first violation found, if any.
        trace: The lines that describe the steps to the violation.
        exceeded_limit: "time" or "memory" if that limit ended the search.
    """

    states: int
    depth: int
    violation: Violation | None = None
    trace: tuple[str, ...] = ()
    exceeded_limit: str | None = None


class _PathNode(NamedTuple):
    """A state, and the last move of a path to it."""

    depth: int
    state: State
    parent: _PathNode | None
    node_index: int
    move: Move


def search(bounds: Bounds, seconds: float, memory_bytes: float) -> Result:
    """Check every reachable state, until the first violation or until a limit is exceeded.

    Args:
        bounds: The cluster, and how much may happen in it.
        seconds: The limit on elapsed time.
        memory_bytes: The limit on the peak resident memory of this process.
    """
    check_limits = partial(_exceeded_limit, time.monotonic() + seconds, memory_bytes)
    state_space = StateSpace(bounds)
    result = visit_states(state_space, check_limits)
    if result.violation is not None or result.exceeded_limit is not None:
        return result
    for had_effect in state_space.deliver_stale_promises():
        if had_effect:
            return visit_states(StateSpace(bounds, discard_stale_promises=False), check_limits)
        if limit := check_limits():
            return replace(result, exceeded_limit=limit)
    return result


def visit_states(state_space: StateSpace, check_limits: Callable[[], str | None]) -> Result:
    """Visit the states in the order of their depth, until ``check_limits`` names a limit."""
    # Only the keys are canonical. Each link holds states that were really reached, so a trace needs
    # no renaming.
    shortest_paths: dict[State, _PathNode] = {}
    queues: defaultdict[int, list[_PathNode]] = defaultdict(list)  # by depth
    for state in state_space.initial():
        link = _PathNode(0, state, None, 0, Move((), 0, 0))
        if shortest_paths.setdefault(state_space.canonicalize(state), link) is link:
            queues[0].append(link)
    depth = 0
    while queues:
        depth = min(queues)
        for link in queues.pop(depth):
            if limit := check_limits():
                return Result(len(shortest_paths), depth, exceeded_limit=limit)
            violation = link.move.violation or state_space.violation(link.state, link.node_index)
            if violation is not None:
                return Result(
                    len(shortest_paths), depth, violation, _format_trace(state_space, link)
                )
            if shortest_paths[state_space.canonicalize(link.state)] is not link:
                continue  # a shorter path was found after this one
            for node_index, move, state in state_space.successors(link.state):
                next_depth = depth + len(move.events)
                if move.violation is not None:
                    queues[next_depth].append(_PathNode(next_depth, state, link, node_index, move))
                elif (known := shortest_paths.get(state)) is None or next_depth < known.depth:
                    state = state_space.apply_silent_steps(state)
                    key = state_space.canonicalize(state)
                    if (known := shortest_paths.get(key)) is None or next_depth < known.depth:
                        shortest_paths[key] = _PathNode(next_depth, state, link, node_index, move)
                        queues[next_depth].append(shortest_paths[key])
    return Result(len(shortest_paths), depth)


def _exceeded_limit(deadline: float, memory_bytes: float) -> str | None:
    if time.monotonic() >= deadline:
        return "time"
    unit = 1 if sys.platform == "darwin" else 1024
    peak_rss_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
    return "memory" if peak_rss_bytes >= memory_bytes else None


def _format_trace(state_space: StateSpace, link: _PathNode) -> tuple[str, ...]:
    """Describe the steps that lead to ``link``, and the silent steps that they need."""
    steps: list[tuple[int, Bitset]] = []
    while link.parent is not None:
        steps[:0] = [(link.node_index, event) for event in link.move.events]
        link = link.parent
    *nodes, facts = link.state
    # Node index, event, new facts, whether silent.
    executed_steps: list[tuple[int, Bitset, Bitset, bool]] = []
    for node_index, event in steps:
        step = state_space.step(nodes[node_index], event)
        executed_steps.append((node_index, event, step.facts & ~facts, False))
        nodes[node_index], facts = step.node, facts | step.facts
        before = None
        while facts != before:
            before = facts
            for index, node in enumerate(nodes):
                for each in state_space.events(node, state_space.inbox((facts,), index)):
                    step = state_space.step(node, each)
                    if step.node == node and step.facts & ~facts:
                        executed_steps.append((index, each, step.facts & ~facts, True))
                        facts |= step.facts
    required_facts, kept = state_space.ledger, []
    for node_index, event, new_facts, is_silent in reversed(executed_steps):
        if not is_silent or new_facts & required_facts:
            kept.append((node_index, event, new_facts))
            required_facts |= event
    lines = []
    for number, (node_index, event, new_facts) in enumerate(reversed(kept), 1):
        cause = state_space.item_by_bit[event]
        if isinstance(cause, Fact):
            text = f"receives {cause.content} from {cause.sender or 'a peer'}"
        else:
            text = cause.value
        lines.append(f"{number:3}. {state_space.bounds.nodes[node_index]} {text}")
        results = (state_space.item_by_bit[bit] for bit in iter_bits(new_facts & required_facts))
        lines += [f"       {_describe_fact(each)}" for each in results if isinstance(each, Fact)]
    return tuple(lines)


def _describe_fact(fact: Fact) -> str:
    content = fact.content
    if fact.to is not None:
        return f"sends {content} to {fact.to}"
    if isinstance(content, ReadFact):
        return str(content)
    entry = f"{content.value} in slot {content.slot}"
    if isinstance(content, DecidedRecord):
        return f"decides {entry}"
    verb = "durably accepts" if isinstance(content, AcceptedRecord) else "proposes"
    return f"{verb} {entry} at ballot {content.ballot}"
