"""``make release`` resumes, and counts a job only for the source on which it has passed."""

import shutil
import subprocess
import sys

import pytest

from tests.selection import ROOT

# Stands in for the interpreter and for .ci/release. A job fails if its last argument is in a file.
PROGRAM = """#!/usr/bin/env bash
[ "$1" = -c ] && exec echo 2
echo "ran ${!#}"
! grep -qe "${!#}" failing
"""


def test_jobs_resume_after_a_failure_and_start_again_on_other_source(tmp_path):
    def commit(name, text):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
        script = "git add . && git -c user.name=a -c user.email=a@example.com commit -qm change"
        subprocess.run(["sh", "-c", script], cwd=tmp_path, check=True)

    def release(*jobs):
        command = [tmp_path / ".ci/release-jobs", *jobs]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout.count("ran ")

    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    commit(".venv/bin/python", PROGRAM)
    commit(".ci/release", PROGRAM)
    shutil.copy(ROOT / ".ci/release-jobs", tmp_path / ".ci")
    commit(".gitignore", "build")
    commit("failing", "--share=1")
    assert [release("3"), release("dist"), release()] == [(2, 0), (1, 1), (1, 3)]
    commit("failing", "")
    assert [release(), release()] == [(0, 1), (0, 0)]
    commit("paxos/node.py", "")
    assert release() == (0, 4)
    (tmp_path / "paxos/node.py").write_text("changed")
    assert release() == (1, 0)


TESTS = """
import os, pytest

@pytest.fixture
def resource():
    yield
    assert "FIXED" in os.environ

def test_passes(): pass
def test_fails(): assert "FIXED" in os.environ
def test_fails_in_teardown(resource): pass

@pytest.mark.skipif("FIXED" not in os.environ, reason="a program is missing")
def test_is_skipped(): pass
"""


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 2])
def test_job_continues_with_the_tests_that_have_not_passed(tmp_path, monkeypatch, workers):
    def run():
        command = [sys.executable, "-m", "pytest", "-ptests.resume", f"-n{workers}", "--passed=ids"]
        done = subprocess.run(command, cwd=tmp_path, check=False)
        return done.returncode, len((tmp_path / "ids").read_text().splitlines())

    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    (tmp_path / "test_job.py").write_text(TESTS)
    assert [run(), run()] == [(1, 1), (1, 1)]
    monkeypatch.setenv("FIXED", "1")
    assert [run(), run()] == [(0, 4), (0, 4)]
