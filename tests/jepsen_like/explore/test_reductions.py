"""The model checker's reductions, compared with searches that do not use them."""

import math

import pytest

from jepsen_like.explore.bounds import Bounds
from jepsen_like.explore.node import Action, Node
from jepsen_like.explore.reads import ReadChecker, leader_state
from jepsen_like.explore.search import search, visit_states
from jepsen_like.explore.space import StateSpace, iter_bits
from paxos.core.messages import Promise


def reachable(space, successors):
    seen = set(space.initial())
    pending = list(seen)
    while pending:
        new = set(successors(pending.pop())) - seen
        seen |= new
        pending += new
    return seen


def moves_in(space):
    return lambda state: [space.apply_silent_steps(each) for _, _, each in space.successors(state)]


def single_steps_in(space):
    def successors(state):
        *nodes, facts = state
        campaigns = sum(space._cached_node_summary(node)[1] for node in nodes)
        for place, node in enumerate(nodes):
            for event in space.events(node, space.inbox(state, place)):
                if (
                    space.item_by_bit[event] is not Action.CAMPAIGN
                    or campaigns < space.bounds.ballots
                ):
                    step = space.step(node, event)
                    assert step.violation is None
                    yield (*nodes[:place], step.node, *nodes[place + 1 :], facts | step.facts)

    return successors


@pytest.mark.slow
@pytest.mark.parametrize("voters", [3, pytest.param(4, marks=pytest.mark.slow)])
def test_symmetry_reduction_keeps_one_state_per_equivalence_class(voters):
    bounds = Bounds(voters=voters, proposers=1, ballots=1)
    space = StateSpace(bounds)
    states = reachable(space, moves_in(space))
    orbits = {space.canonicalize(state) for state in states}
    assert orbits <= states
    assert len(states) / math.factorial(voters - 1) <= len(orbits) < len(states)
    assert visit_states(StateSpace(bounds), lambda: None).states == len(orbits)


def test_symmetry_permutations_preserve_proposers_and_both_configurations():
    bounds = Bounds(voters=4, proposers=1, next_voters=(1, 3, 4, 5))
    (names,) = bounds.symmetries()
    assert {old.node: new.node for old, new in names.items()} == {1: 1, 2: 2, 3: 4, 4: 3, 5: 5}


@pytest.mark.slow
@pytest.mark.parametrize(
    "bounds",
    [
        Bounds(voters=2, proposers=1, ballots=1),
        Bounds(voters=1, proposers=2, ballots=2),
        pytest.param(Bounds(voters=2, proposers=1, ballots=1, crashes=1), marks=pytest.mark.slow),
    ],
    ids=str,
)
def test_reduced_search_covers_the_same_node_states_as_the_full_search(bounds):
    reduced, full = StateSpace(bounds), StateSpace(bounds, discard_stale_promises=False)
    few, many = reachable(reduced, moves_in(reduced)), reachable(full, single_steps_in(full))

    def ledgers(space, states):
        sets = {state[-1] & space.ledger for state in states}
        return {
            frozenset(reduced.table.fingerprint(space.item_by_bit[b]) for b in iter_bits(s))
            for s in sets
        }

    assert len(few) < len(many)
    nodes = {node for state in many for node in state[:-1]}
    assert set(reduced._successors) == {
        reduced.table.fingerprint(full.table.rebuild(node)) for node in nodes
    }
    assert ledgers(reduced, few) == ledgers(full, many)


@pytest.mark.slow
@pytest.mark.parametrize(
    "bounds",
    [Bounds(proposers=1, ballots=1, reads=True), Bounds(voters=1, reads=True)],
    ids=str,
)
def test_leaders_with_equal_states_serve_reads_alike_and_stay_unmodified(bounds):
    space, checker = StateSpace(bounds), ReadChecker(bounds)
    visit_states(space, lambda: None)
    reads_by_state, leaders = {}, 0
    for fingerprint in list(space._successors):
        node = space.table.rebuild(fingerprint)
        if node.agreement.proposer.leading:
            leaders += 1
            reads = list(checker.run_reads(node.agreement, node.agreement, frozenset()))
            assert reads_by_state.setdefault(leader_state(node.agreement), reads) == reads
            assert space.table.fingerprint(node) == fingerprint
    assert 1 < len(reads_by_state) < leaders


def test_search_disables_promise_pruning_if_it_would_be_unsound(monkeypatch):
    bounds = Bounds(voters=2, proposers=1, ballots=1)
    expected = visit_states(StateSpace(bounds, discard_stale_promises=False), lambda: None)
    monkeypatch.setattr(Node, "is_relevant", lambda _, fact: not isinstance(fact.content, Promise))
    assert visit_states(StateSpace(bounds), lambda: None).states < expected.states
    assert search(bounds, math.inf, math.inf) == expected
