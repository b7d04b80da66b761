"""The error for an address without a scheme, which is taken for the path of a cluster file."""

import pytest

from paxos.cluster import ClusterFileInvalid, load


@pytest.mark.parametrize("target", ["proxy:80/node-1/", "a:7001/,b:7001/", "a:7001,b:7001"])
def test_address_without_a_scheme_asks_for_one(target):
    with pytest.raises(ClusterFileInvalid, match="tcp://"):
        load(target)
