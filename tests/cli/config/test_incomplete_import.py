"""What ``paxos config import`` reports if it fails halfway."""

from __future__ import annotations

import json

import pytest

from tests.cli.replicas import json_lines, replicas


@pytest.mark.slow
def test_import_that_exhausts_the_quota_reports_the_keys_that_it_wrote(tmp_path):
    document = json.dumps({f"k{number:04}": "x" * 200 for number in range(2000)}).encode()
    with replicas(tmp_path / "c") as cluster:
        cluster.start(1, 2, 3)
        cluster.leader()
        assert cluster("quota", "--state", "300KiB").exit_code == 0
        result = cluster("config", "import", "-", "--json", stdin=document)
        stored = [each["key"] for each in json_lines(cluster("config", "list", "--json"))]
    assert result.exit_code == 1
    written, rest = json_lines(result)[0]["ranges"]
    assert written == {
        "state": "written",
        "entries": len(stored),
        "first": "k0000",
        "last": stored[-1],
    }
    assert (rest["state"], rest["entries"]) == ("not written", 2000 - len(stored))
    assert "quota exceeded" in result.stderr
    assert f"written: {len(stored)} keys, k0000 to {stored[-1]}" in result.stderr
