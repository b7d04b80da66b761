"""The pytest plugin: its options, its failure output, and its isolation from other tests."""

from __future__ import annotations

import json
import os
import re
import runpy
import subprocess
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from jepsen_like.harness import plugin
from jepsen_like.harness.scenario import read_scenario

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_S = 120.0
LOSSY = """\
from hypothesis import strategies as st
from jepsen_like.harness import cluster_test


class Counter:
    total = 0

    def apply(self, command, at):
        self.total += 1
        return b"%d" % self.total

    def query(self, query):
        return b"%d" % self.total

    def snapshot(self):
        return [b"%d" % max(0, self.total - 1)]  # loses an update

    def restore(self, chunks):
        self.total = int(b"".join(chunks))
"""
TEST = "test_counter = cluster_test(Counter, st.just(b'add'), st.just(b''), elsewhere=False)\n"
CORRECT = LOSSY.replace("max(0, self.total - 1)", "self.total")

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run_pytest(tmp_path: Path) -> Run:
    """Run pytest on one test file in a directory of its own, with no plugin but ours."""

    def run(text: str, *options: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "test_user.py").write_text(text, encoding="utf-8")
        return subprocess.run(
            [sys.executable, "-m", "pytest", "-p", "jepsen_like.harness.plugin", *options],
            cwd=tmp_path,
            env={
                **os.environ,
                "PYTHONPATH": str(ROOT),
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
                "COLUMNS": "200",
            },
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    return run


def test_buggy_counter_example_and_its_test_total_under_20_lines() -> None:
    lines = [line for line in (LOSSY + TEST).splitlines() if line.strip()]
    assert len(lines) < 20


@pytest.mark.slow
@pytest.mark.gate
def test_failure_output_has_only_the_steps_and_the_replay_command(run_pytest: Run) -> None:
    failed = run_pytest(LOSSY + TEST, "--paxos-seed", "7")
    assert failed.returncode == pytest.ExitCode.TESTS_FAILED, failed.stdout + failed.stderr
    assert "cluster tests: seed 7\n" in failed.stdout
    shown = failed.stdout.partition("_ test_counter _")[2].partition("\n")[2]
    story = shown.partition("\n====")[0].splitlines()
    assert story[0] == "Counter violates a property: a snapshot is the whole state"
    steps = [line for line in story if re.match(r" +[0-9]+\. ", line)]
    assert len(steps) < 12
    assert steps[-1].endswith("<-- violated here")
    assert re.fullmatch(r"  pytest test_user.py::test_counter --paxos-replay p1-\S+", story[-3])
    assert re.fullmatch(r"\(found in \d+ runs, shrunk in \d+ more\)", story[-1])
    assert "FAILED test_user.py::test_counter - Counter violates a property: a snapshot is" in shown
    for noise in ("Traceback", "hypothesis", "Falsifying", "site-packages", "verdicts"):
        assert noise not in failed.stdout

    replay = story[-3].split()[-1]
    again = run_pytest(LOSSY + TEST, "--paxos-replay", replay)
    assert again.returncode == pytest.ExitCode.TESTS_FAILED
    assert "\n".join(story[:-2]) in again.stdout


@pytest.mark.slow
def test_report_option_writes_html_and_a_replayable_scenario(
    run_pytest: Run, tmp_path: Path
) -> None:
    failed = run_pytest(LOSSY + TEST, "--paxos-seed", "7", "--paxos-report", "out/reports")
    assert failed.returncode == pytest.ExitCode.TESTS_FAILED, failed.stdout + failed.stderr
    page = tmp_path / "out" / "reports" / "test_user-py-test_counter.html"
    text = page.read_text(encoding="utf-8")
    assert "a snapshot is the whole state" in text
    assert "--paxos-replay" in text
    saved = page.with_suffix(".json")
    assert f"Report: {page.relative_to(tmp_path)}" in failed.stdout
    assert f"Scenario: {saved.relative_to(tmp_path)}" in failed.stdout
    assert json.loads(saved.read_text(encoding="utf-8"))["nodes"] == 1

    # The previous test shows that the token reproduces the failure.
    token = re.search(r"--paxos-replay (p1-\S+)", failed.stdout)[1]
    assert read_scenario(str(saved)) == read_scenario(token)
    repaired = run_pytest(CORRECT + TEST, "--paxos-replay", str(saved), "-rP")
    assert repaired.returncode == pytest.ExitCode.OK, repaired.stdout + repaired.stderr
    assert "Counter satisfies all properties in this scenario" in repaired.stdout


@pytest.mark.slow
def test_budget_option_limits_the_runs_and_a_summary_is_printed(run_pytest: Run) -> None:
    passed = run_pytest(CORRECT + TEST, "--paxos-budget", "12", "--paxos-seed", "3", "-rP")
    assert passed.returncode == pytest.ExitCode.OK, passed.stdout + passed.stderr
    assert "cluster tests: seed 3, budget 12 examples\n" in passed.stdout
    runs = re.search(r"^(\d+) runs, \d+ commands", passed.stdout, re.MULTILINE)
    assert runs is not None
    assert 1 < int(runs[1]) <= 12


@pytest.mark.slow
def test_run_with_insufficient_coverage_is_reported_as_unknown(run_pytest: Run) -> None:
    text = CORRECT.replace("self.total += 1", "raise ValueError") + TEST
    failed = run_pytest(text, "--paxos-budget", "5", "--paxos-seed", "3")
    assert failed.returncode == pytest.ExitCode.TESTS_FAILED, failed.stdout + failed.stderr
    assert "unknown: the test of Counter has insufficient coverage\n" in failed.stdout
    assert "  the state machine rejected all" in failed.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "why"),
    [
        (("--paxos-seed", "-1"), "the seed must be a non-negative integer, not '-1'"),
        (("--paxos-budget", "lots"), "the budget must be a number of examples"),
        (("--paxos-replay", "p1-nonsense"), "--paxos-replay: the token is truncated or mistyped"),
        (("--paxos-replay", "no-such-file"), "--paxos-replay: neither a token"),
    ],
)
def test_invalid_option_is_rejected_before_any_test_runs(
    run_pytest: Run, options: tuple[str, str], why: str
) -> None:
    refused = run_pytest("def test_other(): pass\n", *options)
    assert refused.returncode == pytest.ExitCode.USAGE_ERROR
    assert why in refused.stderr


@pytest.mark.slow
@pytest.mark.gate
def test_plugin_imports_no_heavy_modules_without_cluster_tests(run_pytest: Run) -> None:
    text = """
import sys

def test_nothing_is_loaded():
    loaded = {"hypothesis", "paxos", "trio", "jinja2", "matplotlib", "msgpack"} & set(sys.modules)
    assert loaded == set()
    ours = [name for name in sys.modules if name.startswith("jepsen_like")]
    plugin = [f"jepsen_like.harness.{each}" for each in ("node_fixture", "edge_fixture", "plugin")]
    assert ours == ["jepsen_like", "jepsen_like.harness", *plugin]
"""
    passed = run_pytest(text, "-v")
    assert passed.returncode == pytest.ExitCode.OK, passed.stdout + passed.stderr
    assert "cluster" not in passed.stdout


def test_plugin_loads_with_the_hook_api_of_pytest_7() -> None:
    """An error here would end every test run of all projects of an environment."""

    def hookimpl(
        function: object = None,
        hookwrapper: bool = False,
        optionalhook: bool = False,
        tryfirst: bool = False,
        trylast: bool = False,
    ) -> Callable[..., object]:  # as in pluggy 1.0, which pytest 7 is content with
        return lambda function: function

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pytest, "hookimpl", hookimpl)
        runpy.run_path(plugin.__file__)


def test_all_plugin_options_have_the_paxos_prefix() -> None:
    added: list[str] = []
    group = SimpleNamespace(addoption=lambda name, **_: added.append(name))
    plugin.pytest_addoption(SimpleNamespace(getgroup=lambda *_: group))
    assert added
    assert all(name.startswith("--paxos-") for name in added)


def test_plugin_is_registered_as_a_pytest_entry_point() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert project["entry-points"]["pytest11"] == {"paxos": "jepsen_like.harness.plugin"}


@pytest.mark.slow
def test_command_that_never_succeeds_is_shown_and_fails_no_test(run_pytest: Run) -> None:
    text = """\
import warnings
import pytest
from hypothesis import strategies as st
from jepsen_like.harness import cluster_test
from tests.jepsen_like.harness.typed_shop import Add, Hold, machine

commands = st.sampled_from([Add("a"), Hold("never added")])
test_shop = cluster_test(machine, commands, faults=(), elsewhere=False, examples=12)


def test_that_expects_another_warning():
    with pytest.warns(DeprecationWarning):
        test_shop()
        warnings.warn("old", DeprecationWarning)
"""
    # The oldest supported Hypothesis warns about its own call of `register_random`.
    own = "ignore:It looks like `register_random`"
    done = run_pytest(text, "-q", "-W", "error", "-W", own, "--paxos-seed", "1")
    assert "2 passed, 2 warnings" in done.stdout
    assert re.search(
        r"test_user.py:8: ClusterTestWarning: .*\n +Hold: .*not available", done.stdout
    )
