"""Fingerprints distinguish everything that can affect behavior, and reject what they cannot see."""

from collections import OrderedDict, defaultdict, deque
from random import Random

import pytest

from jepsen_like.explore.bounds import Bounds, voter
from jepsen_like.explore.fingerprints import FingerprintTable, UnorderedTuple
from jepsen_like.explore.node import Action, Node
from paxos.core.consensus.ballot import Ballot
from paxos.core.messages import Prepare


def test_fingerprint_of_similar_values_differs():
    shared = []
    values = [
        *(0, False, 0.0, -0.0, None, "", b"", (), [], {}, set(), frozenset()),
        *(deque(), deque(maxlen=1), (1, 1), Ballot(1, 1), voter(1)),
        *({1: 0, 2: 0}, {2: 0, 1: 0}, [shared, shared], [[], []]),
    ]
    table = FingerprintTable()
    fingerprints = [table.fingerprint(value) for value in values]
    assert len(set(fingerprints)) == len(values)
    assert [repr(table.rebuild(each)) for each in fingerprints] == list(map(repr, values))


def test_fingerprint_of_a_set_ignores_order_and_duplicates():
    table = FingerprintTable()
    one, two = Prepare(Ballot(1, 1), 0), Prepare(Ballot(2, 1), 0)
    assert table.fingerprint({0, 8}) == table.fingerprint({8, 0})
    assert table.fingerprint(UnorderedTuple([one, two, one])) == table.fingerprint(
        UnorderedTuple([two, one])
    )


def test_rebuilt_nodes_keep_internal_references_and_share_no_mutable_state():
    table = FingerprintTable()
    fingerprint = table.fingerprint(Node(voter(1), 0, Bounds()))
    first, second = table.rebuild(fingerprint), table.rebuild(fingerprint)
    assert first.agreement.learner._configurations is first.agreement.configurations
    first.step(Action.CAMPAIGN, Bounds())
    assert table.fingerprint(first) != table.fingerprint(second) == fingerprint


def test_fingerprint_covers_a_field_that_is_added_to_the_core():
    table, node = FingerprintTable(), Node(voter(1), 0, Bounds())
    before = table.fingerprint(node)
    node.agreement.proposer.batches.clock.added = [7]
    assert table.fingerprint(node) != before
    assert table.rebuild(table.fingerprint(node)).agreement.proposer.batches.clock.added == [7]


@pytest.mark.parametrize(
    "value", [object(), lambda: 0, Random(1), defaultdict(int), OrderedDict(), bytearray()]
)
def test_fingerprint_of_an_unknown_type_is_an_error(value):
    node = Node(voter(1), 0, Bounds())
    node.agreement.acceptor.added = value
    with pytest.raises(TypeError, match=f"cannot fingerprint .*{type(value).__name__}"):
        FingerprintTable().fingerprint(node)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_node_rebuilt_from_its_fingerprint_behaves_like_the_original(seed):
    rng, table = Random(seed), FingerprintTable()
    bounds = Bounds(slots=3, next_voters=(2, 3))
    nodes = [Node(me, 1, bounds) for me in bounds.nodes]
    sent = []
    for _ in range(200):
        node = rng.choice(nodes)
        inbox = [fact for fact in sent if fact.to == node.me][-4:]
        actions = node.actions(bounds)
        if rng.random() < 0.9:
            actions = [each for each in actions if each not in (Action.CAMPAIGN, Action.CRASH)]
        if events := inbox + actions:
            event, copy = rng.choice(events), table.rebuild(table.fingerprint(node))
            facts = node.step(event, bounds)
            assert table.fingerprint(UnorderedTuple(copy.step(event, bounds))) == table.fingerprint(
                UnorderedTuple(facts)
            )
            assert table.fingerprint(copy) == table.fingerprint(node)
            sent += [fact for fact in facts if fact not in sent]
    assert len(sent) > 10
