from shop import Shop, machine

from jepsen_like.harness import cluster_test


def never_oversold(shop: Shop) -> bool:
    return all(count >= 0 for count in shop.stock.values())


test_shop = cluster_test(machine, invariant=never_oversold)
