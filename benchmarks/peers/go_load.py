"""Builds the program that loads a peer, from ``load/`` and its Go client as Debian packages it."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from benchmarks.support.children import ClusterFailed

SOURCES = Path(__file__).with_name("load")
BUILD = Path(__file__).with_name("build")
PACKAGED = "/usr/share/gocode"


def missing(client: str, package: str) -> list[str]:
    """Return the missing build dependencies of a load generator.

    Args:
        client: The Go client's import path.
        package: Its Debian package.
    """
    absent = [] if shutil.which("go") else ["golang-go"]
    return absent if Path(PACKAGED, "src", client).is_dir() else [*absent, package]


def program(store: str) -> str:
    """Return a store's load generator, and rebuild it if its sources have changed.

    Raises:
        ClusterFailed: Compilation failed. The message includes the compiler's last output.
    """
    built = BUILD / f"{store}-load"
    sources = [SOURCES / "loop.go", SOURCES / f"{store}.go"]
    if built.exists() and all(each.stat().st_mtime < built.stat().st_mtime for each in sources):
        return str(built)
    ended = subprocess.run(
        ["go", "build", "-o", built, *sources],
        env={**os.environ, "GO111MODULE": "off", "GOFLAGS": "", "GOPATH": PACKAGED},
        capture_output=True,
        text=True,
        check=False,
    )
    if ended.returncode != 0:
        response = ended.stderr.strip().splitlines() or [f"exit status {ended.returncode}"]
        raise ClusterFailed(f"go build: {response[-1]}")
    return str(built)
