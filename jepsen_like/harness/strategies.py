"""Hypothesis strategies that generate scenarios.

Each example omits about half of the fault types (Groce et al., "Swarm Testing", 2012). Node and
client numbers are generated independently of the cluster size and then reduced modulo that size, so
the steps remain valid when the cluster shrinks.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import get_args

from hypothesis import strategies as st

from jepsen_like.harness.scenario import (
    CLIENTS_MAX,
    LEADER,
    NETWORK_FAULTS,
    NODES_MAX,
    REUSE_SEED_MAX,
    Ask,
    ClockJump,
    Cut,
    Kill,
    LevelName,
    Mend,
    Mode,
    NextTimer,
    Patience,
    Pause,
    PowerCut,
    Read,
    Restart,
    Resume,
    Scenario,
    Shape,
    Snapshot,
    Step,
    Upgrade,
    Wait,
    Watch,
)
from paxos.testing.typed_requests import Request, encode_request

FAULTS = (
    *("snapshot", "restart", "kill", "power cut", "partition", "pause", "clock jump"),
    *NETWORK_FAULTS,
)
"""All fault types.

``snapshot`` counts as a fault: it replaces a state machine with one restored from its snapshot,
which must behave identically.
"""

_WEIGHTED_STEP_KINDS: tuple[tuple[str, str], ...] = (
    # (step, fault type), simplest first; repetition sets the weight
    *([("ask", "")] * 12),
    *([("read", "")] * 6),
    *([("watch", "")] * 2),
    *([("snapshot", "snapshot")] * 3),
    *([("restart", "restart")] * 2),
    *([("kill", "kill")] * 2),
    ("power cut", "power cut"),
    *([("cut", "partition")] * 2),
    ("mend", "partition"),
    *([("pause", "pause")] * 2),
    ("resume", "pause"),
    ("clock jump", "clock jump"),
    *([("wait", "")] * 2),
)
_TIMER_KINDS = ["next timer"] * 3
WAIT_CHOICES_MS = (10, 100, 400, 1500)
CLOCK_JUMP_CHOICES_S = (1, -1, 3600, -3600, 10**8)

# Steps are generated in rounds, which may be empty. Hypothesis generates more steps this way than
# it does for a single list.
ROUNDS_MIN, ROUNDS_MAX = 3, 9
ROUND_STEPS_MAX = 10


# Built once, because constructing a strategy for every draw is slow.
_BOOL_STRATEGY = st.booleans()
_CLIENT_STRATEGY = st.integers(0, CLIENTS_MAX - 1)
_NODE_STRATEGY = st.integers(0, NODES_MAX)
_SEED_STRATEGY = st.integers(0, 255)
_REUSE_SEED_STRATEGY = st.integers(1, REUSE_SEED_MAX)
_WAIT_MODE_STRATEGY = st.sampled_from(get_args(Patience))
_CONSISTENCY_STRATEGY = st.sampled_from(get_args(LevelName))
_PARTITION_SHAPE_STRATEGY = st.sampled_from(get_args(Shape))
_PARTITION_MODE_STRATEGY = st.sampled_from(get_args(Mode))
_WAIT_MS_STRATEGY = st.sampled_from(WAIT_CHOICES_MS)
_CLOCK_JUMP_STRATEGY = st.sampled_from(CLOCK_JUMP_CHOICES_S)


@st.composite
def scenarios(
    draw: st.DrawFn,
    commands: st.SearchStrategy[Request],
    queries: st.SearchStrategy[Request] | None = None,
    watches: st.SearchStrategy[Request] | None = None,
    *,
    faults: Collection[str] = FAULTS,
    nodes_max: int = 5,
    clients_max: int = 3,
    timers: bool = False,
    upgrade: bool = False,
    warm_up: int = 0,
    reuse: Collection[type[Step]] = (),
) -> Scenario:
    """Generate one scenario.

    Args:
        draw: Supplied by Hypothesis.
        commands: The strategy for the commands passed to ``apply``.
        queries: The strategy for the queries passed to ``query``, or None for no reads.
        watches: The strategy for the queries passed to ``watch``, or None for no watches.
        faults: The fault types to inject, from ``FAULTS``.
        nodes_max: The maximum cluster size.
        clients_max: The maximum number of clients.
        timers: Whether time sometimes jumps to the state machine's next timer.
        upgrade: Whether each node restarts with the new code at some point.
        warm_up: The number of commands that build up a state before the first fault.
        reuse: The types of step whose typed requests may take values from earlier requests.
    """
    nodes = draw(st.integers(1, nodes_max))
    clients = draw(st.integers(1, clients_max))
    omitted_faults = {fault for fault in FAULTS if fault not in faults or draw(_BOOL_STRATEGY)}
    sources = {"ask": commands, "read": queries, "watch": watches}
    kinds = [
        kind
        for kind, fault in _WEIGHTED_STEP_KINDS
        if fault not in omitted_faults and sources.get(kind, commands) is not None
    ]
    step = _step_strategy(kinds + _TIMER_KINDS if timers else kinds, sources, nodes, clients)
    round_strategy = st.lists(step, max_size=ROUND_STEPS_MAX)
    rounds = draw(st.lists(round_strategy, min_size=ROUNDS_MIN, max_size=ROUNDS_MAX))
    steps: list[Step] = [Ask(1, encode_request(draw(commands))) for _ in range(warm_up)]
    steps += [step for steps in rounds for step in steps]
    steps = [
        replace(step, reuse_seed=draw(_REUSE_SEED_STRATEGY))
        if isinstance(step, Ask | Read | Watch) and type(step) in reuse
        else step
        for step in steps
    ]
    if upgrade:
        steps = _insert_upgrades(draw, steps, nodes)
    return Scenario(
        nodes,
        clients,
        tuple(steps),
        tuple(
            each for each in NETWORK_FAULTS if each not in omitted_faults and draw(_BOOL_STRATEGY)
        ),
        draw(_SEED_STRATEGY),
    )


def _insert_upgrades(draw: st.DrawFn, steps: Sequence[Step], nodes: int) -> list[Step]:
    """Upgrade every node, in any order, and leave some steps before and after the rollout."""
    position = st.integers(len(steps) // 4, len(steps) * 3 // 4)
    positions = sorted((draw(position) for _ in range(nodes)), reverse=True)
    result = list(steps)
    for at, node in zip(positions, draw(st.permutations(range(1, nodes + 1))), strict=True):
        result.insert(at, Upgrade(node))
    return result


@st.composite
def _step_strategy(
    draw: st.DrawFn,
    kinds: Sequence[str],
    sources: dict[str, st.SearchStrategy[Request] | None],
    nodes: int,
    clients: int,
) -> Step:
    kind = kinds[draw(st.integers(0, len(kinds) - 1))]
    source = sources.get(kind)
    if source is not None:
        client = 1 + draw(_CLIENT_STRATEGY) % clients
        text = encode_request(draw(source))
        if kind == "watch":
            return Watch(client, text)
        wait_mode = draw(_WAIT_MODE_STRATEGY)
        if kind == "ask":
            return Ask(client, text, wait_mode)
        return Read(client, text, draw(_CONSISTENCY_STRATEGY), wait_mode)
    cluster_steps: dict[str, Step] = {
        "power cut": PowerCut(),
        "mend": Mend(),
        "next timer": NextTimer(),
    }
    if kind in cluster_steps:
        return cluster_steps[kind]
    if kind == "wait":
        return Wait(draw(_WAIT_MS_STRATEGY))
    index = draw(_NODE_STRATEGY)
    node = LEADER if index == NODES_MAX else 1 + index % nodes
    if kind == "cut":
        shape = draw(_PARTITION_SHAPE_STRATEGY)
        return Cut(node, shape, draw(_PARTITION_MODE_STRATEGY))
    if kind == "clock jump":
        return ClockJump(node, draw(_CLOCK_JUMP_STRATEGY))
    node_step_types: dict[str, Callable[[int], Step]] = {
        "snapshot": Snapshot,
        "restart": Restart,
        "kill": Kill,
        "pause": Pause,
        "resume": Resume,
    }
    return node_step_types[kind](node)
