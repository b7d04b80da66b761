"""``paxos doctor`` warns of a dictionary that is too large for the election timeout."""

from dataclasses import dataclass, field

import pytest

from paxos import Stamp, typed
from paxos.codec.configuration_json import configuration_fields
from paxos.core.config import Configuration, Governing
from paxos.core.consensus.quorum import Quorums
from paxos.core.ids import Voter
from paxos.operations.dictionaries import check_dictionaries
from paxos.upgrade.proxy_store import ProxyStore
from statemachines.typed.generation import convert_store
from statemachines.typed.store.object_store import ObjectStore
from statemachines.typed.store.plain_store import PlainStore


@pytest.mark.parametrize(
    ("count", "timeouts_s", "advised_s"),
    [
        pytest.param(1_000_000, [0.5] * 3, None, id="small enough"),
        pytest.param(5_000_000, [0.5] * 3, 2, id="too large"),
        pytest.param(5_000_000, [2] * 3, None, id="advice followed"),
        pytest.param(5_000_000, [2, 0.5, 2], 2, id="one node forgotten"),
        pytest.param(5_000_000, [0.5], None, id="no other voter"),
    ],
)
def test_warning_depends_on_the_shortest_election_timeout(count, timeouts_s, advised_s):
    voters = [Voter(node, node) for node in range(1, len(timeouts_s) + 1)]
    configuration = configuration_fields(Governing(1, Configuration(1, Quorums.majority(voters))))
    documents = [
        {
            "node": node,
            "configuration": configuration,
            "dictionaries": {"shop": {"users": 5, "orders": count}},
            "policy": {"settings": {"election_timeout_s": {"value": timeout_s}}},
        }
        for node, timeout_s in enumerate(timeouts_s, 1)
    ]
    problems = [each for result in check_dictionaries(documents) for each in result.diagnostics]
    assert len(problems) == bool(advised_s)
    for each in problems:
        assert "orders of shop has 5,000,000 items" in each.text
        assert f"PAXOS_ELECTION_TIMEOUT_S={advised_s} " in each.remedy


def test_status_of_an_earlier_release_causes_no_warning():
    assert not list(check_dictionaries([{"node": 1}]))


@dataclass
class Shop(typed.State):
    orders: dict[int, int] = field(default_factory=dict)
    log: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class Order(typed.Command[Shop, None]):
    def apply(self, state: Shop, at: Stamp) -> None:
        state.orders[len(state.orders)] = 1


@pytest.mark.parametrize("store_class", [ObjectStore, PlainStore, ProxyStore])
def test_every_store_counts_the_items_of_its_dictionaries(store_class):
    machine = typed.Machine(Shop, Order)
    machine._store = convert_store(machine._store, store_class)
    for slot in (1, 2):
        machine._store.write(Order().apply, Stamp(slot, 0, slot))
    assert machine._dictionary_sizes() == {"orders": 2}
