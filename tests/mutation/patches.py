"""Mutants: patches that inject a bug, and the copy of the source tree that they are applied to.

A directory may hold two formats. A ``*.toml`` file defines one mutant:

    id = "A1"                          # unique; the file's name begins with it, in any case
    title = "an acceptor accepts a ballot below its promise"
    breaks = "what that does to the protocol, in a sentence or two"
    expected = ["I2"]                  # the invariant that finds it in a simulation, or any
    seeds = 20                         # within so many seeds
    simulation = "versions"            # the simulator's profile, if not the default
    tests = ["tests/core/test_a.py"]   # instead of a simulation: the tests that find it

    [[edit]]                           # one or more
    file = "paxos/core/consensus/acceptor.py"    # from the root of the checkout
    old = "..."                        # must occur exactly once
    new = "..."

Instead of edits it may say ``waits_for`` (the feature it needs), ``equivalent`` (why it changes
nothing) or ``group_size`` (what finds it elsewhere); ``profile`` may name an area instead of tests.
``*.patch`` and ``*.diff``, unified diffs, are bugs named after their file.
"""

from __future__ import annotations

import ast
import os
import re
import shutil
import subprocess
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from paxos.core.errors import PaxosError

ROOT = Path(__file__).parents[2]

PRODUCT = ("paxos", "transports", "statemachines")
"""The packages that a patch may change. The checkers and tests are excluded."""

COPIED = (*PRODUCT, "jepsen_like", "tests", "pyproject.toml")

SEEDS = 100

AREAS = {
    "arithmetic": ("tests/core/consensus/test_quorum.py",),
    "wire": (
        "tests/codec",
        "tests/transports/test_framing.py",
        "tests/net/test_handshake.py",
    ),
    "tasks": (
        "tests/statemachines/task_log/test_machine.py",
        "tests/statemachines/task_log/test_model.py",
    ),
    "storage": ("tests/storage", "tests/testing/test_disk.py"),
    "processes": ("tests/jepsen_like/sim/test_simulation.py",),
}
"""Tests by area, for a patch that names no tests of its own."""

REASONS = {"waits_for": "waits", "equivalent": "equivalent", "held_by": "held"}
"""Why a patch is not run, and the state that it then has."""


class PatchInvalid(PaxosError):
    """A patch that cannot be read or applied. The text names it and says why."""


@dataclass(frozen=True, slots=True)
class Patch:
    """One mutant, and the checks that detect it.

    Attributes:
        id: Its name.
        title: The bug, in a few words.
        breaks: What it does to the protocol.
        expected: Invariants that may find it in a simulation, such as "I7", or that its tests hold;
            empty for any.
        seeds: Within how many seeds; 0 if no simulation is to look for it.
        tests: Tests that find it, as pytest names them.
        edits: (file, old text, new text).
        diff: The same as a unified diff.
        state: "" if it can be run; otherwise one of those in ``REASONS``.
        reason: Why it is not run.
        simulation: The simulator's profile.
    """

    id: str
    title: str
    breaks: str = ""
    expected: tuple[str, ...] = ()
    seeds: int = SEEDS
    tests: tuple[str, ...] = ()
    edits: tuple[tuple[str, str, str], ...] = ()
    diff: str = ""
    state: str = ""
    reason: str = ""
    simulation: str = "swarm"


def read_patches(directory: Path, ids: Sequence[str] = ()) -> list[Patch]:
    """Return a directory's patches in the order of their ids (A2 before A10), all or some.

    Raises:
        PatchInvalid: The directory is missing, is empty, or holds an invalid mutant.
    """
    if not directory.is_dir():
        raise PatchInvalid(f"{directory}: there is no such directory; name one with --from")
    patches = {}
    for path in sorted(directory.iterdir()):
        if path.suffix in (".toml", ".patch", ".diff"):
            patch = read_patch(path)
            if patch.id in patches:
                raise PatchInvalid(f"{directory}: two mutants are named {patch.id}")
            patches[patch.id] = patch
    if not patches:
        raise PatchInvalid(f"{directory}: contains no mutants (*.toml, *.patch or *.diff)")
    missing = [each for each in ids if each not in patches]
    if missing:
        raise PatchInvalid(f"no mutant is named {', '.join(missing)}")
    return [patches[each] for each in sorted(patches, key=_natural) if each in ids or not ids]


def _natural(name: str) -> tuple[str, int, str]:
    letters, digits = re.fullmatch(r"(.*?)(\d*)", name, re.DOTALL).groups()
    return letters, int(digits or 0), name


def read_patch(path: Path) -> Patch:
    """Read one mutant from a file.

    Raises:
        PatchInvalid: The file is not a valid mutant.
    """
    if path.suffix != ".toml":
        everywhere = tuple(test for tests in AREAS.values() for test in tests)
        return Patch(path.stem, path.name, tests=everywhere, diff=path.read_text(encoding="utf-8"))
    try:
        return _from_table(tomllib.loads(path.read_text(encoding="utf-8")))
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise PatchInvalid(f"{path}: invalid mutant: {error!r}") from error


def _from_table(table: dict[str, Any]) -> Patch:
    id_, title, breaks = table.pop("id"), table.pop("title"), table.pop("breaks", "")
    edits = tuple((e.pop("file"), e.pop("old"), e.pop("new")) for e in table.get("edit", []))
    strange = [key for edit in table.pop("edit", []) for key in edit]
    area = AREAS.get(table.pop("profile", ""), ())
    tests, expected = tuple(table.pop("tests", area)), tuple(table.pop("expected", ()))
    seeds, simulation = table.pop("seeds", SEEDS), table.pop("simulation", "swarm")
    why = [(state, table.pop(key)) for key, state in REASONS.items() if key in table]
    if table or strange:
        raise ValueError(f"unknown key {', '.join([*table, *strange])}")
    if not (edits or why):
        raise ValueError("it has neither [[edit]] tables nor a reason why not")
    if seeds < 1:
        raise ValueError("seeds is a number from 1 on")
    state, reason = why[0] if why else ("", "")
    seeds = 0 if tests else seeds
    return Patch(id_, title, breaks, expected, seeds, tests, edits, "", state, reason, simulation)


# --- the copy ------------------------------------------------------------------------------------


@contextmanager
def patched_copy(patch: Patch | None) -> Iterator[Path]:
    """Make a copy of the tree with a patch in it, or unchanged, and remove it afterwards.

    The checkout itself is never modified, so no mutant can be left behind in it.

    Raises:
        PatchInvalid: The patch does not apply, or the result is not valid Python.
    """
    with TemporaryDirectory(prefix="paxos-mutant-") as name:
        tree = Path(name).resolve()
        for each in COPIED:
            if (ROOT / each).is_dir():
                shutil.copytree(ROOT / each, tree / each)
            else:
                shutil.copy2(ROOT / each, tree / each)
        if patch is not None:
            apply(patch, tree)
        yield tree


def apply(patch: Patch, tree: Path) -> None:
    """Put a patch into a copy of the tree.

    Raises:
        PatchInvalid: The patch does not apply, or the result is not valid Python.
    """
    if patch.diff:
        names = re.findall(r"^\+\+\+ [^/\s]+/(\S+)", patch.diff, re.MULTILINE)
    else:
        names = [file for file, _, _ in patch.edits]
    paths = [(tree / name).resolve() for name in names]
    for path, name in zip(paths, names, strict=True):
        ours = any(path.is_relative_to(tree / package) for package in PRODUCT)
        if not (ours and path.is_file()):
            raise PatchInvalid(f"{patch.id}: {name} is no file of {', '.join(PRODUCT)}")
    if patch.diff:
        _apply_diff(patch, names, tree)
    for path, (file, old, new) in zip(paths, patch.edits, strict=False):
        text = path.read_text(encoding="utf-8")
        count = text.count(old)
        if count != 1:
            raise PatchInvalid(
                f"{patch.id}: in {file} the text to replace occurs {count} times, not once"
                f" ({old.strip().splitlines()[0]!r} ...)"
            )
        path.write_text(text.replace(old, new), encoding="utf-8")
    for path in paths:
        # An edit within a second that keeps the length would otherwise pass for the old source.
        for compiled in (path.parent / "__pycache__").glob(f"{path.stem}.*.pyc"):
            compiled.unlink()
        try:
            ast.parse(path.read_text(encoding="utf-8"))
        except SyntaxError as error:
            raise PatchInvalid(f"{patch.id}: what it makes is no Python: {error}") from error


def _apply_diff(patch: Patch, names: list[str], tree: Path) -> None:
    if not names:
        raise PatchInvalid(f"{patch.id}: is no unified diff: it names no file")
    done = subprocess.run(
        ["git", "apply", "--whitespace=nowarn", "-p1", "-"],
        cwd=tree,
        env={**os.environ, "GIT_CEILING_DIRECTORIES": str(tree.parent)},  # in no repository
        input=patch.diff,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise PatchInvalid(f"{patch.id}: the diff does not apply: {done.stderr.strip()}")
