"""etcd's backup, and the join of a learner, with default settings."""

from __future__ import annotations

import json
import os
import subprocess
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from benchmarks.distance.link import TIMEOUT_S, Link
from benchmarks.distance.ours import VALUE_BYTES
from benchmarks.peers.etcd import SERVER
from benchmarks.support.children import HOST, Children, ClusterFailed, free_ports
from benchmarks.support.cluster import wait_until

NEAR_HOST = "127.0.0.2"
"""Packets to this address do not cross the link, so polling adds no round trip."""


def _call(port: int, path: str, **fields: object) -> Any:
    """Return the response of a node's JSON gateway, or None if the node is not ready."""
    with closing(HTTPConnection(NEAR_HOST, port, TIMEOUT_S, (NEAR_HOST, 0))) as connection:
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(fields))
            response = connection.getresponse()
        except ConnectionError:
            return None
        return json.load(response) if response.status == 200 else None


def measure_state(link: Link, owned: Children, megabytes: int) -> None:
    """Time a backup and a join."""
    ports = free_ports(4)
    peers = [f"http://{HOST}:{port}" for port in ports[2:]]

    def serve(node: int) -> None:
        urls = f"http://{NEAR_HOST}:{ports[node]},http://{HOST}:{ports[node]}"
        members = ",".join(f"n{each}={peers[each]}" for each in range(node + 1))
        options = [
            f"--name=n{node}",
            f"--listen-client-urls={urls}",
            f"--advertise-client-urls={urls}",
            f"--listen-peer-urls={peers[node]}",
            f"--initial-advertise-peer-urls={peers[node]}",
            f"--initial-cluster={members}",
            f"--initial-cluster-state={'existing' if node else 'new'}",
        ]
        owned.serve(f"etcd{node}", [SERVER, *options])

    serve(0)
    owned.wait_for(lambda: _call(ports[0], "kv/range", key="AA=="), "etcd")
    for number in range(megabytes * 10**6 // VALUE_BYTES):
        key, value = (b64encode(e).decode() for e in (b"%d" % number, os.urandom(VALUE_BYTES)))
        if not _call(ports[0], "kv/put", key=key, value=value):
            raise ClusterFailed(f"a put failed: {owned.last_log_lines()}")
    with link.timing(f"etcd's backup, {megabytes} MB"):
        command = ["etcdctl", f"--endpoints={HOST}:{ports[0]}", "--dial-timeout=30s"]
        command += ["snapshot", "save", str(owned.directory / "etcd.backup")]
        subprocess.run(command, capture_output=True, check=True, timeout=TIMEOUT_S)
    owned.wait_for(
        lambda: _call(ports[0], "cluster/member/add", peerURLs=peers[1:], isLearner=True), "learner"
    )
    with link.timing(f"etcd's join, {megabytes} MB"):
        serve(1)
        wait_until(
            TIMEOUT_S,
            lambda: "kvs" in (_call(ports[1], "kv/range", key=key, serializable=True) or {}),
            "last key at the learner",
        )
