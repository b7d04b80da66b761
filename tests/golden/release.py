"""The release that programs and data must go on with: its wheel, and clusters that it wrote.

Owns where these things lie and how they are used. The wheel is unpacked into a directory of its
own, which stands in front of the module path of a process of its own: nothing of it is ever
imported here. ``make.py`` says how everything was made; nothing of it is ever made again.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Mapping, Sequence
from pathlib import Path

GOLDEN = Path(__file__).parent

WHEEL = GOLDEN / "multipaxos-0.2.0-py3-none-any.whl"
"""Built from commit e21afd8: records of formats 1 and 2, features 1 and 2."""

EXAMPLES = GOLDEN / "examples-0.2.0.tar.gz"
"""``git archive`` of that commit's ``examples``."""

FEATURES = (1, 2)
"""Of its clusters. One whose file was written without the key ``feature`` has the first."""

STORAGES = ("segments", "sqlite")
RUN_TIMEOUT_S = 60


def unpack_release(directory: Path) -> Path:
    """Unpack the wheel below ``directory``; return what belongs in front of the module path."""
    release = directory / "release"
    with zipfile.ZipFile(WHEEL) as wheel:
        wheel.extractall(release)  # our own wheel, made from our own commit
    return release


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


def unpack_cluster(storage: str, directory: Path, feature: int) -> Path:
    """Unpack the cluster of a feature that was written with ``storage``; return its file."""
    with tarfile.open(GOLDEN / f"feature-{feature}" / f"cluster-{storage}.tar.gz") as packed:
        packed.extractall(directory, filter="data")
    return directory / f"cluster-{storage}" / "cluster.toml"


def contents(storage: str, feature: int) -> Mapping[str, str]:
    """Return the keys and values that were acknowledged to the writer of that cluster."""
    text = (GOLDEN / f"feature-{feature}" / "contents.json").read_text()
    found: dict[str, dict[str, str]] = json.loads(text)
    return found[storage]
