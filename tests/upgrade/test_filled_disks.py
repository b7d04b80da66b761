"""A directory whose own files have filled its disk under release 1.1.0 recovers by itself."""

from __future__ import annotations

import pytest

from tests.golden import release
from tests.small_disks import (
    MIB,
    edge_recovers_from_a_release,
    node_recovers_from_a_release,
    run_scenario,
)

pytestmark = pytest.mark.nightly


@pytest.mark.parametrize(("disk_mib", "size"), [(30, 100_000), (48, 100_000), (100, 400_000)])
def test_edge_resumes_and_can_go_back(tmp_path, unpacked, disk_mib, size):
    code = str(unpacked(release.V1_1))
    run_scenario(edge_recovers_from_a_release, tmp_path, disk_mib * MIB, code=code, size=size)


@pytest.mark.parametrize(("count", "keys"), [(1, 70), (3, 20)])
def test_nodes_resume_and_can_go_back(tmp_path, unpacked, count, keys):
    arguments = {"code": str(unpacked(release.V1_1)), "count": count, "keys": keys, "size": 10**6}
    run_scenario(node_recovers_from_a_release, tmp_path, MIB, **arguments)
