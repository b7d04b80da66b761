"""The preflight checks of ``paxos doctor``, on fake files, hosts and responses."""

from __future__ import annotations

import resource
from collections import namedtuple
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import paxos
from paxos.cluster import ClusterFile
from paxos.net.peer_identity import Identity, Role
from paxos.operations import preflight

DAY_S = 24 * 3600


def cluster_at(*urls: str) -> ClusterFile:
    cluster = paxos.memory_cluster(len(urls))
    nodes = tuple(replace(n, url=url) for n, url in zip(cluster.nodes, urls, strict=True))
    return replace(cluster, nodes=nodes)


def finding_texts(check: preflight.PreflightResult) -> list[str]:
    assert all(finding.remedy for finding in check.diagnostics)
    return [finding.text for finding in check.diagnostics]


@pytest.mark.parametrize(
    ("urls", "wrong"),
    [
        (["tcp://127.0.0.1:1", "tcp://localhost:2"], []),
        (["tls://a.example:1", "tls://b.example:1"], []),
        (["tls://a.example:1", "tls://a.example:1"], ["2 nodes have the address tls://a.exa"]),
        (["tls://a.example:1", "tls://127.0.0.1:1"], ["node 2 has a loopback address"]),
        (
            ["tls://0.0.0.0:1", "tls://[::]:1"],
            ["node 1 has the wildcard address 0.0.0.0", "node 2 has"],
        ),
        (["tcp://10.0.0.1:1", "tcp://10.0.0.2:1"], []),
    ],
)
def test_unusable_addresses_are_reported(urls: list[str], wrong: list[str]) -> None:
    found = finding_texts(preflight.check_addresses(cluster_at(*urls)))
    assert len(found) == len(wrong)
    assert all(text.startswith(begin) for text, begin in zip(found, wrong, strict=True))


@pytest.mark.parametrize(("allowed", "count"), [(1024, 1), (1256, 0), (resource.RLIM_INFINITY, 0)])
def test_low_open_file_limit_is_reported(
    monkeypatch: pytest.MonkeyPatch, allowed: int, count: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (allowed, allowed))
    assert len(finding_texts(preflight.check_open_files(1000))) == count


MOUNTED = """\
/dev/sda1 / ext4 rw 0 0
tmpfs {0}/in\\040memory tmpfs rw 0 0
server:/x {0}/far ext4 rw 0 0
server:/x {0}/far nfs4 rw 0 0
server:/x {0}/Köln nfs4 rw 0 0
"""


@pytest.mark.parametrize(
    ("where", "kind", "wrong"),
    [
        ("near", "ext4", []),
        ("in memory/node-1", "tmpfs", ["the file system is in memory"]),
        ("far/node-1", "nfs4", ["this is a network file system"]),
        ("Köln/node-1", "nfs4", ["this is a network file system"]),
    ],
)
def test_in_memory_and_network_file_systems_are_reported(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, where: str, kind: str, wrong: list[str]
) -> None:
    mounts = tmp_path / "mounts"
    mounts.write_text(MOUNTED.format(tmp_path), "utf-8")
    monkeypatch.setattr(preflight, "MOUNT_TABLE_PATH", mounts)
    usage = namedtuple("usage", "free")
    monkeypatch.setattr(preflight.shutil, "disk_usage", lambda _: usage(1 << 40))
    monkeypatch.setattr(preflight, "_fsync_latency_s", lambda _: 0.001)
    directory = tmp_path / where
    directory.mkdir(parents=True)
    check = preflight.check_disk("disk", directory)
    assert check.summary == f"{kind}, 1024.0 GiB free, an fsync takes 1.0 ms"
    assert [
        text[: len(begin)] for text, begin in zip(finding_texts(check), wrong, strict=True)
    ] == wrong


def test_slow_or_nearly_full_disk_is_reported_without_leaving_files(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(preflight, "MOUNT_TABLE_PATH", tmp_path / "absent")
    monkeypatch.setattr(preflight, "FREE_BYTES_MIN", 1 << 80)
    monkeypatch.setattr(preflight, "SLOW_FSYNC_THRESHOLD_S", 0.0)
    few, slow = finding_texts(preflight.check_disk("disk", tmp_path))
    assert few.endswith("MiB are free")
    assert slow.startswith("an fsync takes")
    assert list(tmp_path.iterdir()) == []


def test_python_version_mismatch_and_clock_skew_are_reported() -> None:
    def documents(*releases: str) -> list[dict[str, Any]]:
        return [{"node": n, "python": each} for n, each in enumerate(releases, 1)]

    assert finding_texts(preflight.check_python_versions(documents("3.11.2", "3.11.7"))) == []
    assert len(finding_texts(preflight.check_python_versions(documents("3.11.2", "3.12.1")))) == 1
    assert preflight.check_python_versions([{"node": 1}]).summary == "unknown on node 1"
    (late,) = finding_texts(preflight.check_clocks({1: 0.2, 2: -3.0}))
    assert late == "the clock of node 2 differs from this machine's by -3.0 s"


def test_certificate_near_expiry_is_reported() -> None:
    own = Identity(Role.CLIENT, "alice", ends=100 * DAY_S)
    assert finding_texts(preflight.check_certificate(own, 0)) == []
    (soon,) = finding_texts(preflight.check_certificate(own, 95 * DAY_S))
    assert "alice expires on 1970-04-11" in soon
