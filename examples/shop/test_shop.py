from shop import Shop, machine

from jepsen_like.harness import cluster_test  # installed with the library


def stock_is_never_negative(shop: Shop) -> bool:
    return all(count >= 0 for count in shop.stock.values())


test_shop = cluster_test(machine, invariant=stock_is_never_negative)
