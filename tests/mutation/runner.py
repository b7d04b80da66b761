"""Runs the tests or the simulator in a copy of the source tree that contains a mutant.

This module decides each mutant's verdict and runs the control: the unmodified copy must pass the
same tests and seeds, or no detection is meaningful.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path
from statistics import median
from typing import Any

from tests.mutation.patches import Patch, PatchInvalid, patched_copy

BASE_STEP = 10_000
"""The distance between the first seeds of two searches for one mutant."""

FIRST_SEEDS = 4
"""Seeds in the first batch, which detects most mutants. Each next batch is twice as large."""

BATCH_SEEDS_MAX = 32
"""A batch runs to its end even after a detection, and must stay far below ``HANG_S``."""

BATCH_TESTS_MAX = 8
"""The control's tests run in batches, so that more mutants do not bring it closer to ``HANG_S``."""

HANG_S = 600
"""A run that takes longer is in an infinite loop."""


class RunTimedOut(PatchInvalid):
    """A run did not finish. This counts as a detection for a mutant, but not for the control."""


@dataclass(frozen=True, slots=True)
class Detection:
    """What detected a mutant: an invariant at a seed, or a test."""

    seed: int
    check: str
    text: str
    seconds: float | None = None


@dataclass(slots=True)
class Result:
    """The result for one mutant.

    Attributes:
        patch: The mutant.
        state: "found" if an expected check detected it in every search; "not found"; "unexpected"
            if another check did; "invalid" if it could not run; or the reason it was skipped.
        ran: The number of simulated seeds for each first seed, and 1 for each test.
        findings: One for each detection.
        shrunk: The minimized first failure, as ``simulate`` reports it.
        trouble: Why it was not detected.
        wall_s: Real time.
    """

    patch: Patch
    state: str
    ran: dict[int | str, int] = field(default_factory=dict)
    findings: list[Detection] = field(default_factory=list)
    shrunk: dict[str, Any] = field(default_factory=dict)
    trouble: str = ""
    wall_s: float = 0.0

    @property
    def found_by(self) -> list[str]:
        """The checks that found it, each once."""
        return sorted({finding.check for finding in self.findings})

    @property
    def median_seeds(self) -> float | None:
        """Seeds until it was found."""
        return median(f.seed % BASE_STEP + 1 for f in self.findings) if self.findings else None

    @property
    def median_seconds(self) -> float | None:
        """Virtual time in the seed that found it."""
        times = [each.seconds for each in self.findings if each.seconds is not None]
        return median(times) if times else None


@dataclass(frozen=True, slots=True)
class SearchOptions:
    """How to search for each mutant.

    Attributes:
        bases: The number of simulator searches per mutant, each from a different first seed.
        seeds: A seed budget that overrides each mutant's own, or None.
        shrink: The maximum number of simulations used to shrink a failure.
        jobs: The number of mutants that run in parallel.
    """

    bases: int = 1
    seeds: int | None = None
    shrink: int = 0
    jobs: int = 1


def run_mutants(patches: Sequence[Patch], order: SearchOptions) -> Iterator[Result]:
    """Run each mutant, and yield the results in order as they become available."""
    with ThreadPoolExecutor(order.jobs) as pool:
        yield from pool.map(lambda patch: run_mutant(patch, order), patches)


def run_mutant(patch: Patch, order: SearchOptions) -> Result:
    """Run one mutant. If it cannot run, the result reports that and nothing is raised."""
    if patch.state:
        return Result(patch, patch.state)
    began = time.perf_counter()
    if order.seeds is not None and patch.seeds:
        patch = replace(patch, seeds=order.seeds)
    result = Result(patch, "not found", trouble="no test and no seed shows it")
    try:
        with patched_copy(patch) as tree:
            _detect(tree, result, order)
    except PatchInvalid as error:
        result.state, result.trouble = "invalid", str(error)
    result.wall_s = time.perf_counter() - began
    return result


def _detect(tree: Path, result: Result, order: SearchOptions) -> None:
    patch = result.patch
    if patch.tests:
        result.ran = dict.fromkeys(patch.tests, 1)
        try:
            result.findings = run_tests(tree, patch.tests)
        except RunTimedOut as hangs:
            result.findings = [Detection(0, "hang", str(hangs))]
    if result.findings or not patch.seeds:
        searches = 1
    else:
        searches = order.bases
        for base in range(0, order.bases * BASE_STEP, BASE_STEP):
            result.ran[base], found = _search(tree, base, patch)
            result.findings += found
    strange = {*result.found_by} - {*patch.expected} if patch.expected and patch.seeds else set()
    if strange:
        seen = next(each.text for each in result.findings if each.check in strange)
        wanted, by = ", ".join(patch.expected), ", ".join(sorted(strange))
        result.state, result.trouble = "unexpected", f"found by {by} instead of {wanted}: {seen}"
    elif len(result.findings) == searches:
        result.state, result.trouble = "found", ""
    if result.findings and result.findings[0].seconds is not None and order.shrink:
        seed = result.findings[0].seed
        told = simulate(
            tree,
            range(seed, seed + 1),
            "--profile",
            patch.simulation,
            "--shrink",
            str(order.shrink),
        )
        result.shrunk = told[0]["shrunk"]


def _search(tree: Path, base: int, patch: Patch) -> tuple[int, list[Detection]]:
    """Simulate growing batches. Return the seed count and the first expected (or any) failure."""
    first, count, strange = base, FIRST_SEEDS, []
    while first < base + patch.seeds:
        seeds = range(first, min(first + count, base + patch.seeds))
        try:
            found = [
                _finding(each)
                for each in simulate(tree, seeds, "--profile", patch.simulation, "--no-shrink")
            ]
        except RunTimedOut as hangs:
            found = [Detection(seeds.start, "hang", str(hangs))]
        for finding in found:
            if not patch.expected or finding.check in patch.expected:
                return seeds.stop - base, [finding]
        strange += found
        first, count = seeds.stop, min(2 * count, BATCH_SEEDS_MAX)
    return patch.seeds, strange[:1]


def _finding(violation: dict[str, Any]) -> Detection:
    """Convert a violation. The ``edges`` profile names its properties instead of numbering them."""
    check = f"I{violation['invariant']}" if "invariant" in violation else violation["name"]
    return Detection(violation["seed"], check, violation["text"], violation.get("seconds"))


# --- in the copy ---------------------------------------------------------------------------------


def simulate(tree: Path, seeds: range, *options: str) -> list[dict[str, Any]]:
    """Simulate seeds in a copy of the tree; return the violations.

    Raises:
        PatchInvalid: The simulator failed.
    """
    words = ("--seeds", f"{seeds.start}:{seeds.stop}", "--jobs", "1", "--json", *options)
    done = _run(tree, "jepsen_like", "simulate", *words)
    if done.returncode not in (0, 1, 2):
        raise PatchInvalid(f"seeds {seeds.start}:{seeds.stop} cannot be simulated: {done.stderr}")
    events = map(json.loads, done.stdout.splitlines())
    return [event for event in events if event["event"] == "violation"]


def run_tests(tree: Path, tests: Sequence[str]) -> list[Detection]:
    """Run tests in a copy of the tree; return the first that fails, or nothing.

    Raises:
        PatchInvalid: They could not be run.
    """
    words = ("-x", "-q", "-m", "", "-p", "no:cacheprovider", "--tb=no", *tests)
    done = _run(tree, "pytest", *words)
    failed = re.search(r"^FAILED (\S+?)::(\w+)(?: - (.*))?", done.stdout, re.MULTILINE)
    if done.returncode == 1 and failed:
        return [Detection(0, failed[2], f"{failed[1]}: {failed[3]}")]
    if done.returncode:
        raise PatchInvalid(f"{' '.join(tests)} cannot be run: {done.stdout[-500:]}{done.stderr}")
    return []


def _run(tree: Path, module: str, *words: str) -> subprocess.CompletedProcess[str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    surroundings = {"PYTHONPATH": str(tree), "PYTHONHASHSEED": "0", "HYPOTHESIS_PROFILE": "ci"}
    command = [sys.executable, "-P", "-m", module, *words]
    with subprocess.Popen(
        command,
        cwd=tree,
        env=kept | surroundings,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as child:
        try:
            stdout, stderr = child.communicate(timeout=HANG_S)
        except subprocess.TimeoutExpired as error:
            raise RunTimedOut(f"did not end within {HANG_S} s: {' '.join(words)}") from error
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)  # its children may outlive it
    return subprocess.CompletedProcess(command, child.returncode, stdout, stderr)


# --- the control ---------------------------------------------------------------------------------


def control(results: Sequence[Result], jobs: int = 1) -> tuple[dict[str, int], list[Detection]]:
    """Run the unmodified code on all tests and seeds that the mutants used.

    Returns:
        The numbers of tests and seeds, and the failures. Any failure invalidates the results.
    """
    tests = sorted({each for result in results for each in result.ran if isinstance(each, str)})
    bases: dict[tuple[str, int], int] = {}
    for result in results:
        for base, count in result.ran.items():
            if isinstance(base, int):
                key = (result.patch.simulation, base)
                bases[key] = max(bases.get(key, 0), count)
    with patched_copy(None) as tree, ThreadPoolExecutor(jobs) as pool:
        tested = [
            pool.submit(run_tests, tree, tests[first : first + BATCH_TESTS_MAX])
            for first in range(0, len(tests), BATCH_TESTS_MAX)
        ]
        batches = [
            pool.submit(simulate, tree, seeds, "--profile", profile, "--no-shrink")
            for (profile, base), count in bases.items()
            for first in range(base, base + count, BATCH_SEEDS_MAX)
            for seeds in [range(first, min(first + BATCH_SEEDS_MAX, base + count))]
        ]
        findings = [each for run in tested for each in run.result()]
        findings += [_finding(each) for run in batches for each in run.result()]
    return {"tests": len(tests), "cluster": sum(bases.values())}, findings
