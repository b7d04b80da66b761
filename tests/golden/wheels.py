"""The wheels and sources of releases, made from their commits and cached in ``build/wheels``.

The build runs the installed hatchling, so it needs no network. This module does not import
``paxos``, because ``tests/tiers.py`` loads it before coverage starts.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
CACHE = ROOT / "build" / "wheels"


class WheelError(Exception):
    """A release's wheel cannot be built, or is not the released code."""


class CommitMissing(WheelError):
    """This tree lacks the history that has the release's commit."""


class WrongCode(WheelError):
    """The rebuilt wheel does not have the release's digest."""


def get_wheel(version: str, commit: str, digest: str, cache: Path = CACHE) -> Path:
    """Return the wheel of ``commit``, whose code must have ``digest``.

    Parallel callers need no lock: each builds its own copy, and publishes it with a rename.
    """
    cached = cache / digest / f"multipaxos-{version}-py3-none-any.whl"
    if cached.exists():
        return cached
    with tempfile.TemporaryDirectory() as source:
        _export(version, commit, Path(source))
        built = _build(version, Path(source))
        if (found := code_digest(built)) != digest:
            raise WrongCode(
                f"the code that was built from {commit} has the digest {found}, but release"
                f" {version} has {digest}. If you are recording it, copy the first to"
                " tests/golden/release.py. Otherwise, check the commit and hatchling's version"
            )
        cached.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cached.parent) as staging:
            with Path(staging, cached.name).open("wb") as file:
                file.write(built.read_bytes())
                file.flush()
                os.fsync(file.fileno())
            os.replace(file.name, cached)
    return cached


def get_source(version: str, commit: str, cache: Path = CACHE) -> Path:
    """Return a directory with the files of ``commit``. It is shared, so do not write to it."""
    cached = cache / commit
    if not cached.exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as staging:
            source = Path(staging, "source")
            source.mkdir()
            _export(version, commit, source)
            try:
                source.rename(cached)
            except OSError:
                if not cached.exists():  # otherwise a parallel caller was first
                    raise
    return cached


def list_files(commit: str) -> list[str]:
    """Return the paths in ``commit``, or none if ``get_source`` would raise ``CommitMissing``."""
    command = ["git", "ls-tree", "-r", "--name-only", commit]
    try:
        return subprocess.check_output(command, cwd=ROOT, text=True, stderr=subprocess.PIPE).split()
    except FileNotFoundError, subprocess.CalledProcessError:
        return []


def code_digest(wheel: Path) -> str:
    """Hash the names and contents of a wheel's files, except metadata, which names the builder."""
    digest = hashlib.sha256()
    with zipfile.ZipFile(wheel) as files:
        for name in sorted(files.namelist()):
            if ".dist-info/" not in name:
                digest.update(name.encode() + b"\0" + hashlib.sha256(files.read(name)).digest())
    return digest.hexdigest()[:32]


def _export(version: str, commit: str, directory: Path) -> None:
    command = ["git", "-c", "core.autocrlf=false", "archive", commit]
    try:
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    except (FileNotFoundError, subprocess.CalledProcessError) as error:
        cause = "git is not installed" if isinstance(error, OSError) else error.stderr.decode()
        raise CommitMissing(
            f"the wheel of {version} is built from commit {commit[:8]}, which cannot be read here"
            f" ({cause.strip()}): use a full git clone, or run `git fetch --unshallow`"
        ) from None
    subprocess.run(["tar", "-xf", "-", "-C", directory], input=archive, check=True)


def _build(version: str, source: Path) -> Path:
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel"]
    done = subprocess.run(command, cwd=source, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise WheelError(
            f"cannot build the wheel of {version}: {done.stderr.strip()}\n"
            f"If hatchling is missing, run `{sys.executable} -m pip install hatchling`"
        )
    (wheel,) = (source / "dist").glob("*.whl")
    return wheel
