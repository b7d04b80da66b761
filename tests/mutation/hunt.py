"""The hunt: the ordinary tests, or the simulator, run in a copy of the tree with a known bug in it.

It owns the verdict of each bug, and the control: the unchanged copy, over the same tests and seeds,
must be found guilty of nothing, or no finding means anything.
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
"""Between the first seeds of two searches for one bug."""

FIRST_SEEDS = 4
"""Seeds simulated at once; then four times as many, as most bugs show at the first."""

HANG_S = 600
"""What takes longer has found a loop without end."""


class Hangs(PatchInvalid):
    """What ran did not end. In a patched copy that is a finding, in the control it is not."""


@dataclass(frozen=True, slots=True)
class Finding:
    """What found a bug: an invariant at a seed, or a test."""

    seed: int
    check: str
    text: str
    seconds: float | None = None


@dataclass(slots=True)
class Result:
    """What came of one bug.

    Attributes:
        patch: Which.
        state: "found" by what it names, each time it was looked for; "not found"; "unexpected" if
            something else found it; "invalid" if it could not be looked for; or why it was not.
        ran: By first seed, how many were simulated; by test, 1.
        findings: One for each time that it was found.
        shrunk: The least of the first finding that still shows it, as ``simulate`` tells it.
        trouble: Why it is not found.
        wall_s: Real time.
    """

    patch: Patch
    state: str
    ran: dict[int | str, int] = field(default_factory=dict)
    findings: list[Finding] = field(default_factory=list)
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
class Order:
    """How to look.

    Attributes:
        bases: How many times to look for each in a simulation, from another seed on.
        seeds: The budget instead of each one's own, or None.
        shrink: How many simulations the shrinking of a finding may take.
        jobs: How many bugs at once.
    """

    bases: int = 1
    seeds: int | None = None
    shrink: int = 0
    jobs: int = 1


def hunt_all(patches: Sequence[Patch], order: Order) -> Iterator[Result]:
    """Look for each bug; yield what came of each, in their order, as soon as it is known."""
    with ThreadPoolExecutor(order.jobs) as pool:
        yield from pool.map(lambda patch: hunt(patch, order), patches)


def hunt(patch: Patch, order: Order) -> Result:
    """Look for one bug. What cannot be looked for is no error here: it is said in the result."""
    if patch.state:
        return Result(patch, patch.state)
    began = time.perf_counter()
    if order.seeds is not None and patch.seeds:
        patch = replace(patch, seeds=order.seeds)
    result = Result(patch, "not found", trouble="no test and no seed shows it")
    try:
        with patched_copy(patch) as tree:
            _look(tree, result, order)
    except PatchInvalid as error:
        result.state, result.trouble = "invalid", str(error)
    result.wall_s = time.perf_counter() - began
    return result


def _look(tree: Path, result: Result, order: Order) -> None:
    patch = result.patch
    if patch.tests:
        result.ran = dict.fromkeys(patch.tests, 1)
        try:
            result.findings = run_tests(tree, patch.tests)
        except Hangs as hangs:
            result.findings = [Finding(0, "hang", str(hangs))]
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


def _search(tree: Path, base: int, patch: Patch) -> tuple[int, list[Finding]]:
    """Simulate more and more seeds; return how many, and the first that one expects, or any."""
    first, count, strange = base, FIRST_SEEDS, []
    while first < base + patch.seeds:
        seeds = range(first, min(first + count, base + patch.seeds))
        try:
            found = [
                _finding(each)
                for each in simulate(tree, seeds, "--profile", patch.simulation, "--no-shrink")
            ]
        except Hangs as hangs:
            found = [Finding(seeds.start, "hang", str(hangs))]
        for finding in found:
            if not patch.expected or finding.check in patch.expected:
                return seeds.stop - base, [finding]
        strange += found
        first, count = seeds.stop, 4 * count
    return patch.seeds, strange[:1]


def _finding(violation: dict[str, Any]) -> Finding:
    """Convert a violation. The ``edges`` profile names its properties instead of numbering them."""
    check = f"I{violation['invariant']}" if "invariant" in violation else violation["name"]
    return Finding(violation["seed"], check, violation["text"], violation.get("seconds"))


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


def run_tests(tree: Path, tests: Sequence[str]) -> list[Finding]:
    """Run tests in a copy of the tree; return the first that fails, or nothing.

    Raises:
        PatchInvalid: They could not be run.
    """
    words = ("-x", "-q", "-m", "", "-p", "no:cacheprovider", "--tb=no", *tests)
    done = _run(tree, "pytest", *words)
    failed = re.search(r"^FAILED (\S+?)::(\w+)(?: - (.*))?", done.stdout, re.MULTILINE)
    if done.returncode == 1 and failed:
        return [Finding(0, failed[2], f"{failed[1]}: {failed[3]}")]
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
            raise Hangs(f"did not end within {HANG_S} s: {' '.join(words)}") from error
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)  # what it started may go on without it
    return subprocess.CompletedProcess(command, child.returncode, stdout, stderr)


# --- the control ---------------------------------------------------------------------------------


def control(results: Sequence[Result]) -> tuple[dict[str, int], list[Finding]]:
    """Run the unchanged code over all tests and seeds at which a bug was looked for.

    Returns:
        How many tests and seeds, and what was found: nothing, or no finding means anything.
    """
    tests = sorted({each for result in results for each in result.ran if isinstance(each, str)})
    bases: dict[tuple[str, int], int] = {}
    for result in results:
        for base, count in result.ran.items():
            if isinstance(base, int):
                key = (result.patch.simulation, base)
                bases[key] = max(bases.get(key, 0), count)
    with patched_copy(None) as tree:
        findings = run_tests(tree, tests) if tests else []
        for (profile, base), count in bases.items():
            seeds = range(base, base + count)
            for each in simulate(tree, seeds, "--profile", profile, "--no-shrink"):
                findings.append(_finding(each))
    return {"tests": len(tests), "cluster": sum(bases.values())}, findings
