import inventory
import inventory_v2

from jepsen_like.harness import cluster_test

test_upgrade = cluster_test(inventory_v2.machine, upgrade_from=inventory.machine)
