"""``make release`` resumes, and counts a job only for the source on which it has passed."""

import re
import subprocess
import sys

import pytest

from tests.selection import ROOT

# Stands in for the interpreter and for .ci/release. A job fails if its last argument is in a file.
PROGRAM = """#!/usr/bin/env bash
for each; do
    case $each in
        --passed=*) echo test_passes >>"${each#*=}" ;;
        all | proof | --tier=alone | *.py) echo "ran $each" ;;
    esac
done
eval "${MEANWHILE:-}"
! grep -qe "${!#}" failing
"""
FILES = ["tests/core/client/test_retry.py", "tests/core/test_a.py", "tests/core/test_b.py"]
EVERYTHING = ["all", "proof", "--tier=alone", *FILES[1:], FILES[0]]


class Checkout:
    def __init__(self, path):
        self.path = path

    def commit(self, files=None):
        for name, text in (files or {}).items():
            (self.path / name).parent.mkdir(parents=True, exist_ok=True)
            (self.path / name).write_text(text)
            (self.path / name).chmod(0o755)
        script = "git add . && git -c user.name=a -c user.email=a@example.com commit -qm change"
        subprocess.run(["sh", "-c", script], cwd=self.path, check=True)

    def release(self, *jobs):
        """Return the exit status, and what the jobs ran."""
        command = [self.path / ".ci/release-jobs", *jobs]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.returncode, re.findall("^ran (.*)", done.stdout, re.MULTILINE)

    def lists_of_passed_tests(self):
        return [path.name for path in self.path.glob(".ci/**/*.tests")]


@pytest.fixture
def checkout(tmp_path):
    made = Checkout(tmp_path / "first")
    subprocess.run(["git", "init", "-q", made.path], check=True)
    made.commit(
        dict.fromkeys([*FILES, "tests/core/support/driver.py", "paxos/node.py", "failing"], "")
        | dict.fromkeys([".venv/bin/python", ".ci/release"], PROGRAM)
        | {".ci/release-jobs": (ROOT / ".ci/release-jobs").read_text(), ".gitignore": "build"}
        | {".ci/proof": "#!/bin/sh\nexec .ci/release proof"}
    )
    return made


def test_jobs_run_each_test_file_once(checkout):
    assert checkout.release("tests/core/support") == (2, [])
    assert checkout.release() == (0, EVERYTHING)


def test_job_may_be_named_with_a_trailing_slash(checkout):
    assert checkout.release("tests/core/") == (1, FILES[1:])


def test_jobs_resume_after_a_failure(checkout):
    checkout.commit({"failing": FILES[0]})
    assert checkout.release("dist") == (1, EVERYTHING[:1])
    assert checkout.release() == (1, EVERYTHING[1:])
    checkout.commit({"failing": ""})
    assert [checkout.release(), checkout.release()] == [(0, FILES[:1]), (0, [])]


def test_gate_fails_until_the_proof_has_passed(checkout):
    checkout.commit({"failing": "proof"})
    assert checkout.release() == (1, EVERYTHING)
    checkout.commit({"failing": ""})
    assert checkout.release() == (0, ["proof"])


def test_jobs_resume_in_another_clone(checkout, tmp_path):
    checkout.release("dist", "tests/core")
    checkout.commit()
    other = Checkout(tmp_path / "second")
    subprocess.run(["git", "clone", "-q", checkout.path, other.path], check=True)
    assert other.release() == (0, ["proof", "--tier=alone", FILES[0]])


def test_unfinished_job_keeps_its_passed_tests_in_git_until_it_passes(checkout, tmp_path):
    checkout.commit({"failing": FILES[0]})
    checkout.release()
    checkout.commit({"failing": ""})
    other = Checkout(tmp_path / "second")
    subprocess.run(["git", "clone", "-q", checkout.path, other.path], check=True)
    assert other.lists_of_passed_tests() == ["client.tests"]
    assert other.release() == (0, FILES[:1])
    assert other.lists_of_passed_tests() == []


def test_passed_tests_are_forgotten_on_other_source(checkout):
    checkout.commit({"failing": FILES[0]})
    checkout.release()
    checkout.commit({"paxos/node.py": "changed"})
    checkout.release("dist")
    assert checkout.lists_of_passed_tests() == []


def test_jobs_start_again_on_other_source(checkout):
    checkout.release()
    checkout.commit({"paxos/node.py": "changed"})
    assert checkout.release() == (0, EVERYTHING)
    record = (checkout.path / ".ci/release-record").read_text().splitlines()
    jobs = ["dist", "proof", "alone", "tests/core", "tests/core/client"]
    assert [line.split()[1] for line in record] == jobs


def test_no_job_runs_on_uncommitted_changes(checkout):
    (checkout.path / FILES[0]).write_text("changed")
    assert checkout.release() == (1, [])


@pytest.mark.parametrize(
    ("meanwhile", "lists"),
    [
        ("echo >>paxos/node.py", []),
        ("echo >>paxos/node.py; kill $(cat ../pid)", []),
        ("echo >notes.txt", ["core.tests"]),
    ],
)
def test_edit_during_a_job_voids_it_and_its_tests_only_if_the_source_changed(
    checkout, monkeypatch, meanwhile, lists
):
    monkeypatch.setenv("MEANWHILE", meanwhile)
    script = "echo $$ >../pid; exec .ci/release-jobs tests/core"
    subprocess.run(["sh", "-c", script], cwd=checkout.path, capture_output=True, check=False)
    assert not (checkout.path / ".ci/release-record").exists()
    assert checkout.lists_of_passed_tests() == lists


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
