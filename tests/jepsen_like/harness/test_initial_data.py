"""Cluster tests of a typed state machine whose factory assigns initial data."""

from dataclasses import dataclass, field
from functools import partial

import pytest

import paxos
from jepsen_like.harness import ClusterTest, PropertyViolated
from jepsen_like.harness.invariant import Invariant
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import Ask, PowerCut, Scenario, Snapshot, Upgrade
from jepsen_like.harness.subject import MachineUnderTest
from jepsen_like.harness.value_reuse import ValuePool
from paxos import typed
from paxos.testing.typed_requests import decode_request, encode_request


@dataclass
class Product:
    stock: int
    sold: int = 0


@dataclass
class Shop(typed.State):
    products: dict[str, Product] = field(default_factory=dict)


@dataclass(frozen=True)
class Buy(typed.Command[Shop, int]):
    product_id: str

    def apply(self, shop, at):
        if self.product_id not in shop.products:
            raise paxos.CommandFailed("no such product")
        product = shop.products[self.product_id]
        product.stock -= 1
        self.book(product)
        return product.stock

    def book(self, product):
        product.sold += 1


@dataclass(frozen=True)
class ForgetfulBuy(Buy):
    def book(self, product):
        pass


CATALOG = Shop({"lamp-17": Product(50), "desk-4": Product(50)})


def stocked(command=Buy):
    machine = typed.Machine(Shop, command)
    machine.state = CATALOG
    return machine


def nothing_is_lost(shop: Shop):
    assert sum(each.stock + each.sold for each in shop.products.values()) == 100


def search(factory):
    test = ClusterTest(factory, invariant=nothing_is_lost, elsewhere=False, nodes_max=1, faults=())
    test.options = Options(seed=1, budget=Budget(examples=4))
    test.run()
    return test.tally


def test_requests_reuse_the_keys_of_the_initial_data():
    machine = stocked()
    pool, template = ValuePool([machine]), encode_request(Buy("a"))
    filled = {decode_request(machine, pool.fill(template, seed)) for seed in range(50)}
    assert filled == {Buy("a"), Buy("lamp-17"), Buy("desk-4")}


def test_requests_prefer_an_indexed_value_to_other_text():
    @dataclass
    class User:
        email: str
        notes: list[str]

    @dataclass
    class Site(typed.State):
        users: dict[int, User] = field(default_factory=dict)
        by_email = typed.Index("users", "email")

    @dataclass(frozen=True)
    class Find(typed.Query[Site, int]):
        who: str

        def answer(self, site):
            return site.by_email.count(self.who)

    machine = typed.Machine(Site, Find)
    machine.state = Site({1: User("ann@example.org", [f"note {n}" for n in range(40)])})
    pool, template = ValuePool([machine]), encode_request(Find("a"))
    filled = [decode_request(machine, pool.fill(template, seed)) for seed in range(100)]
    assert filled.count(Find("ann@example.org")) > 30


@pytest.mark.slow
def test_command_that_needs_the_initial_data_succeeds_and_leaves_the_original_unchanged():
    assert search(stocked).successes["Buy"] > 0
    assert CATALOG.products == {"lamp-17": Product(50), "desk-4": Product(50)}


@pytest.mark.slow
@pytest.mark.usefixtures("no_shrinking")
def test_bug_that_needs_the_initial_data_is_found():
    with pytest.raises(PropertyViolated, match="nothing_is_lost"):
        search(partial(stocked, ForgetfulBuy))


@dataclass
class NamedShop(Shop):
    name: str = ""


def migrated():
    return typed.Machine(
        NamedShop,
        Buy,
        version=2,
        previous=typed.Machine(Shop, Buy),
        migrate=lambda old, _: NamedShop(old.products, "main"),
    )


@pytest.mark.parametrize("new", [stocked, partial(typed.Machine, Shop, Buy), migrated])
def test_upgrade_starts_with_the_data_of_the_old_release(new):
    buy = Ask(1, encode_request(Buy("lamp-17")))
    steps = (buy, Snapshot(2), Upgrade(1), buy, Upgrade(2), Upgrade(3), buy, PowerCut(), buy)
    invariant = Invariant(lambda machine: nothing_is_lost(machine.state))
    run = run_scenario(Scenario(3, 1, steps), MachineUnderTest(new, invariant, True, stocked))
    assert (run.promise, run.text) == ("", "")
    assert run.tally.successes["Buy"] == 4
