"""ZooKeeper as Debian packages it. It syncs every write, which is its default."""

from __future__ import annotations

import re
import shutil
import socket
from collections.abc import Sequence
from pathlib import Path

from benchmarks.peers import go_load
from benchmarks.peers.servers import CALL_TIMEOUT_S, NODES
from benchmarks.support.children import HOST, free_ports

JAR = Path("/usr/share/java/zookeeper.jar")
HEAP = "-Xmx1000m"  # the default of its own start script


class ZooKeeper:
    """Three ZooKeeper servers."""

    name = "ZooKeeper"

    def __init__(self, directory: Path) -> None:
        ports = free_ports(3 * NODES)
        self.endpoints = [f"{HOST}:{port}" for port in ports[:NODES]]
        self._directory = directory
        members = "".join(
            f"server.{node + 1}={HOST}:{ports[NODES + node]}:{ports[2 * NODES + node]}\n"
            for node in range(NODES)
        )
        for node, port in enumerate(ports[:NODES]):
            data = directory / f"n{node}.data"
            data.mkdir()
            (data / "myid").write_text(str(node + 1))
            (directory / f"n{node}.cfg").write_text(
                f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\nclientPort={port}\n"
                f"clientPortAddress={HOST}\n4lw.commands.whitelist=srvr\n"
                f"admin.enableServer=false\n{members}"
            )

    @staticmethod
    def missing() -> list[str]:
        """Return the missing Debian packages."""
        java = [] if shutil.which("java") else ["default-jre-headless"]
        server = [] if JAR.exists() else ["libzookeeper-java"]
        client = "golang-github-samuel-go-zookeeper-dev"
        return java + server + go_load.missing("github.com/samuel/go-zookeeper/zk", client)

    @staticmethod
    def version() -> str:
        """Return the server's version, from the name of a link beside the jar."""
        names = " ".join(path.name for path in JAR.parent.glob("zookeeper-*.jar"))
        found = re.search(r"zookeeper-([\d.]+)\.jar", names)
        return found[1] if found else "unknown"

    def serve(self, node: int) -> Sequence[str]:
        """Return the command of a node."""
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        options = ["-Dzookeeper.jmx.log4j.disable=true", "-Djava.net.preferIPv4Stack=true"]
        return ["java", HEAP, *options, "-cp", str(JAR), main, f"n{node}.cfg"]

    def load(self) -> Sequence[str]:
        """Return the program that loads ZooKeeper."""
        return [go_load.program("zookeeper")]

    def leads(self, node: int) -> bool | None:
        """Ask a node whether it leads; None if it knows no leader."""
        mode = self._status(node).get("Mode")
        return None if mode is None else mode == "leader"

    def applied(self, node: int) -> int | None:
        """Ask a node for the latest transaction that it has applied."""
        response = self._status(node)
        return int(response["Zxid"], 16) if "Mode" in response else None

    def _status(self, node: int) -> dict[str, str]:
        host, port = self.endpoints[node].split(":")
        with socket.create_connection((host, int(port)), timeout=CALL_TIMEOUT_S) as connection:
            connection.sendall(b"srvr")
            with connection.makefile() as answer:
                pairs = (line.strip().partition(": ") for line in answer)
                return {name: value for name, _, value in pairs}
