from inventory import machine

from jepsen_like.harness import cluster_test

test_inventory = cluster_test(machine)
