"""``make release`` resumes, and counts a job until its subject or the version changes."""

import re
import subprocess
import sys

import pytest

from tests import release_subjects
from tests.selection import ROOT

# Stands in for the interpreter and for .ci/release. A job fails if its last argument is in a file.
PROGRAM = """#!/usr/bin/env bash
[ "${2:-}" != tests.release_subjects ] || exec "$REAL_PYTHON" -BS "$@"
[ $# -gt 0 ] || set -- dist
for each; do
    case $each in
        --passed=*) echo test_passes >>"${each#*=}" ;;
        ci | dist | proof | --tier=alone | *.py) echo "ran $each" ;;
    esac
done
eval "${MEANWHILE:-}"
! grep -qe "${!#}" failing
"""
FILES = ["tests/core/client/test_retry.py", "tests/core/test_a.py", "tests/core/test_b.py"]
ON_ANY_CHANGE = ["ci", "proof", "dist"]
EVERYTHING = [*ON_ANY_CHANGE, "--tier=alone", *FILES[1:], FILES[0]]
COPIED = [".ci/release-jobs", "tests/release_subjects.py", "tests/selection.py"]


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

    def record(self):
        return [
            line.split() for line in (self.path / ".ci/release-record").read_text().splitlines()
        ]

    def lists_of_passed_tests(self):
        return [path.name for path in self.path.glob(".ci/**/*.tests")]


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    monkeypatch.setenv("REAL_PYTHON", sys.executable)
    made = Checkout(tmp_path / "first")
    subprocess.run(["git", "init", "-q", made.path], check=True)
    made.commit(
        dict.fromkeys([*FILES, "tests/core/support/driver.py", "paxos/node.py", "failing"], "")
        | dict.fromkeys([".venv/bin/python", ".ci/release"], PROGRAM)
        | {name: (ROOT / name).read_text() for name in COPIED}
        | {FILES[1]: "@pytest.mark.alone", "paxos/core/a.py": "", "paxos/core/client/a.py": ""}
        | {"pyproject.toml": 'version = "1.0.0"', ".gitignore": "build", "tests/__init__.py": ""}
        | {".ci/run": "#!/bin/sh\nexec .ci/release ci"}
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
    assert checkout.release("ci") == (1, EVERYTHING[:1])
    assert checkout.release() == (1, EVERYTHING[1:])
    checkout.commit({"failing": ""})
    assert [checkout.release(), checkout.release()] == [(0, FILES[:1]), (0, [])]


@pytest.mark.parametrize("job", ["ci", "proof"])
def test_gate_fails_until_ci_and_the_proof_have_passed_on_the_current_source(checkout, job):
    checkout.release()
    checkout.commit({"paxos/node.py": "changed", "failing": job})
    assert checkout.release() == (1, ON_ANY_CHANGE)
    checkout.commit({"failing": ""})
    assert checkout.release() == (0, [job])


def test_jobs_resume_in_another_clone(checkout, tmp_path):
    checkout.release("dist", "tests/core")
    checkout.commit()
    other = Checkout(tmp_path / "second")
    subprocess.run(["git", "clone", "-q", checkout.path, other.path], check=True)
    assert other.release() == (0, ["ci", "proof", "--tier=alone", FILES[0]])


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


@pytest.mark.parametrize(
    ("changed", "rerun"),
    [
        ("README.md", []),
        ("spec/log.ivy", ON_ANY_CHANGE),
        ("paxos/core/a.py", EVERYTHING[:-1]),
        (FILES[0], FILES[:1]),
        ("tests/core/conftest.py", EVERYTHING[3:]),
        ("tests/web/test_new.py", ["tests/web/test_new.py"]),
    ],
)
def test_late_change_reruns_the_jobs_whose_subject_it_is(checkout, changed, rerun):
    checkout.release()
    checkout.commit({changed: "changed"})
    assert checkout.release() == (0, rerun)


def test_record_names_the_source_that_each_job_saw(checkout):
    checkout.release()
    checkout.commit({"paxos/node.py": "changed"})
    checkout.release()
    seen = {job: (source, commit) for _, job, _, source, commit in checkout.record()}
    assert seen["ci"] == seen["proof"] == seen["dist"]
    assert seen["alone"] == seen["tests/core"] == seen["tests/core/client"]
    assert set(seen["ci"]).isdisjoint(seen["tests/core"])


def test_record_of_another_version_does_not_count(checkout):
    checkout.release()
    checkout.commit({"pyproject.toml": 'version = "1.1.0"'})
    assert checkout.release() == (0, EVERYTHING)
    assert {line[0] for line in checkout.record()} == {"1.1.0"}


def test_change_of_the_core_reruns_the_simulators_and_the_mutants():
    simulators = (
        "sim",
        "explore",
        "deploy_sim",
        "node_sim",
        "node_sim/edges",
        "harness/apps",
        "traces",
    )
    changed = "paxos/core/replica.py"
    for job in ("formation", "mutation", *(f"jepsen_like/{name}" for name in simulators)):
        assert release_subjects.subject_of_folder(f"tests/{job}", [changed]) == {changed}, job


@pytest.mark.parametrize(
    "changed", ["paxos/edge/sender.py", "statemachines/config_copy/machine.py"]
)
def test_change_of_the_edge_reruns_its_simulator(changed):
    assert release_subjects.subject_of_folder("tests/jepsen_like/node_sim/edges", [changed]) == {
        changed
    }


def test_additional_subjects_exist():
    for folder, subjects in release_subjects.MORE_SUBJECTS.items():
        assert [path for path in (folder, *subjects) if not (ROOT / path).exists()] == []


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
