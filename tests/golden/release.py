"""The recorded releases: their wheels, their sources, and data directories that they wrote.

A wheel is unpacked into its own directory and put first on the module path of a subprocess. It is
never imported into the test process. ``make.py`` wrote the data; recorded files are never replaced.

As a program, this builds wheels and prints their paths, such as for a benchmark::

    python -m tests.golden.release latest
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from paxos import cluster
from paxos.testing.processes import free_base_port
from tests.golden import wheels

GOLDEN = Path(__file__).parent


@dataclass(frozen=True)
class Release:
    """A published version.

    Attributes:
        version: Its version number.
        commit: The commit that the wheel is built from.
        digest: The ``wheels.code_digest`` of the released wheel, which every rebuilt one must have.
        features: The feature levels that it introduced. It wrote the clusters in ``feature-N/``.
    """

    version: str
    commit: str
    digest: str
    features: tuple[int, ...]

    @property
    def feature(self) -> int:
        """The highest feature level that it supports, which an earlier one may have introduced."""
        so_far = RELEASES[: RELEASES.index(self) + 1]
        return max(level for each in so_far for level in each.features)

    @property
    def wheel(self) -> Path:
        """The wheel, which is built on first use. Do not read this while tests are collected."""
        return wheels.get_wheel(self.version, self.commit, self.digest)

    @property
    def source(self) -> Path:
        """The files of its commit, such as its manual. Like ``wheel``, they need the history."""
        return wheels.get_source(self.version, self.commit)

    def files(self, pattern: str) -> list[str]:
        """Return the paths in ``source`` that match, as the parameters of a test.

        Without the history, that is only the pattern, so that the test reports the missing commit.
        """
        paths = wheels.list_files(self.commit)
        return [path for path in paths if re.fullmatch(pattern, path)] if paths else [pattern]

    def unpack(self, directory: Path) -> Path:
        """Unpack the wheel below ``directory``; return the entry for the module path."""
        unpacked = directory / f"release-{self.version}"
        with zipfile.ZipFile(self.wheel) as wheel:
            wheel.extractall(unpacked)  # our own wheel, made from our own commit
        return unpacked


V0_2 = Release(
    "0.2.0", "e21afd86f1693b71766d71e620862273d38c35d0", "d1b87950bf35e3f62b347a6adecc0a74", (1, 2)
)
V0_3 = Release(
    "0.3.0", "20b0b91fea9a3f33cf72ed7ebab941ed04b8c0bf", "c0caa7577570397506840d2de43a67d3", (3, 4)
)
V0_4 = Release(
    "0.4.0", "4c45648ec3a25d597a470340e321435792882e7d", "064629d7206fc4e3d23aff7f890553f2", (5,)
)
V0_5 = Release(
    "0.5.0", "fbea87e9b6de2b4978b6319d5051859eaa8d25f9", "9bc6a984578fb6f353b5631686747edb", (6,)
)
V0_6 = Release(
    "0.6.0", "78254159ca44c8c70750aa8ccfa846b61f6c31b0", "b59ab751b3f256be82a6db9ef8e07cfb", (7,)
)
V0_7 = Release(
    "0.7.0", "a44921901e40e5e4e5628a767112b49fa69f1672", "85f46f3bf20deffb731bc251612628e7", (8,)
)
V0_8 = Release(
    "0.8.0", "61ab504d162a8510c3efa59f013a9bb9f2b4697f", "e32b48076caec5702d9f26644b94720b", (9,)
)
V0_9 = Release(
    "0.9.0", "766a039b3dd696698298258064d9a8c4e64cde2d", "4d0116388f20895a0f46fe4130ffcb49", (10,)
)
V0_10 = Release(
    "0.10.0", "5114aa343f96460fec90bbafbe0849c98b829c41", "f2485a8061903cd43c4686669f164f87", (11,)
)
V1_0 = Release(
    "1.0.0", "a157a421270b2ab7ca9654bbc9efff60943e6ef1", "9e22f16b693307b939fb14f8a99399fc", (12,)
)
V1_1 = Release(
    "1.1.0", "44b1346c41f63f68a1549aabe12348eb4246a09d", "2969d78ec7c51d6f5da6527caeb7b484", ()
)
RELEASES = (V0_2, V0_3, V0_4, V0_5, V0_6, V0_7, V0_8, V0_9, V0_10, V1_0, V1_1)
LATEST = RELEASES[-1]
"""The release that users upgrade from. Its feature level may still be that of this tree."""
UPGRADE_SOURCES = (LATEST,)
"""The releases whose nodes serve beside this tree's in a rolling upgrade."""
SINCE_0_3 = RELEASES[1:]
"""The releases whose recordings include edges, command results and a typed state machine."""
SINCE_0_7 = RELEASES[5:]
"""The releases whose recordings include a cluster that started from a peer list."""
SINCE_0_8 = RELEASES[6:]
"""The releases whose recordings include the application in ``hotel.py``."""
SINCE_0_9 = RELEASES[7:]
"""The releases whose recordings include the application in ``library.py``."""
SINCE_0_10 = RELEASES[8:]
"""The releases whose recordings include the application in ``carts.py``."""
SINCE_1_0 = RELEASES[9:]
"""The releases whose recordings include the roles, copies of a state, and custom URLs."""

STORAGES = ("segments", "sqlite")
RUN_TIMEOUT_S = 60


def environment(release: Path) -> dict[str, str]:
    """Return the environment in which Python finds that release, and this tree only by path."""
    return {**os.environ, "PYTHONPATH": str(release), "PYTHONSAFEPATH": "1"}


def command(*arguments: str) -> list[str]:
    """Return the command line of ``paxos`` for a process of its own."""
    return [sys.executable, "-m", "paxos.cli", *arguments]


def run(
    release: Path, arguments: Sequence[str], stdin: bytes = b""
) -> subprocess.CompletedProcess[bytes]:
    """Run ``paxos`` of that release, to its end."""
    return subprocess.run(
        command(*arguments),
        env=environment(release),
        input=stdin,
        capture_output=True,
        timeout=RUN_TIMEOUT_S,
        check=False,
    )


def extract(archive: Path, directory: Path) -> None:
    """Extract a recorded archive into ``directory``."""
    with tarfile.open(archive) as packed:
        packed.extractall(directory)


def unpack_cluster(storage: str, directory: Path, feature: int) -> Path:
    """Unpack the cluster of a feature that was written with ``storage``; return its file."""
    extract(GOLDEN / f"feature-{feature}" / f"cluster-{storage}.tar.gz", directory)
    return directory / f"cluster-{storage}" / "cluster.toml"


def move_to_free_ports(path: Path) -> cluster.ClusterFile:
    """Rewrite a cluster file to use ports that are free on this machine, and load it."""
    nodes = cluster.load(path).nodes
    base = free_base_port(len(nodes))
    urls = {
        entry.url: f"{entry.url.rpartition(':')[0]}:{base + offset}"
        for offset, entry in enumerate(nodes)
    }
    path.write_text(re.sub("|".join(map(re.escape, urls)), lambda m: urls[m[0]], path.read_text()))
    return cluster.load(path)


def contents(storage: str, feature: int) -> Mapping[str, Any]:
    """Return the state of a recorded cluster, as the release that wrote it reported it."""
    text = (GOLDEN / f"feature-{feature}" / "contents.json").read_text()
    found: dict[str, dict[str, Any]] = json.loads(text)
    return found[storage]


def main() -> None:
    """Print the path of the wheel, or of the source, that the command line names."""
    named = {each.version: (each,) for each in RELEASES} | {"latest": (LATEST,), "all": RELEASES}
    parser = argparse.ArgumentParser(description="Build a release's wheel, and print its path.")
    parser.add_argument("version", choices=named)
    parser.add_argument("--source", action="store_true", help="export its commit instead")
    arguments = parser.parse_args()
    try:
        for each in named[arguments.version]:
            print(each.source if arguments.source else each.wheel)
    except wheels.WheelError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
