"""Wheels are built from their commits, and a tree without those skips or fails as its tier says."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.golden import release, wheels

OLDEST = release.V0_2

NEEDS_HISTORY = """
import pytest
from tests.golden import wheels

@pytest.fixture
def wheel():
    return wheels.get_wheel("0.2.0", "0" * 40, "unknown")

def test_in_a_fixture(wheel):
    pass

def test_in_the_body(request):
    request.getfixturevalue("wheel")
"""


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize("recorded", release.RELEASES, ids=lambda each: each.version)
def test_wheel_has_the_released_code(recorded: release.Release) -> None:
    assert wheels.code_digest(recorded.wheel) == recorded.digest


@pytest.mark.slow
def test_parallel_builds_leave_one_whole_wheel_that_later_calls_reuse(tmp_path: Path) -> None:
    def get(commit: str) -> Path:
        wheel = wheels.get_wheel(OLDEST.version, commit, OLDEST.digest, tmp_path)
        assert wheels.code_digest(wheel) == OLDEST.digest
        return wheel

    with ThreadPoolExecutor(3) as pool:
        (wheel,) = set(pool.map(get, [OLDEST.commit] * 3))
    assert list(wheel.parent.iterdir()) == [wheel]
    assert get("0" * 40) == wheel


@pytest.mark.slow
def test_wheel_with_other_code_is_refused_and_not_cached(tmp_path: Path) -> None:
    digest = release.V0_3.digest
    with pytest.raises(wheels.WrongCode, match=f"{OLDEST.digest}, but .* has {digest}"):
        wheels.get_wheel(OLDEST.version, OLDEST.commit, digest, tmp_path)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize(("tier", "summary"), [("fast", "2 skipped"), ("all", "1 failed, 1 error")])
def test_missing_commit_skips_in_make_test_and_fails_in_a_gate(
    tmp_path: Path, tier: str, summary: str
) -> None:
    (tmp_path / "test_history.py").write_text(NEEDS_HISTORY)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.tiers", "-rs", f"--tier={tier}"],
        cwd=tmp_path,
        env=release.environment(wheels.ROOT),
        capture_output=True,
        text=True,
        check=False,
    )
    assert summary in done.stdout
    assert "git fetch --unshallow" in done.stdout
