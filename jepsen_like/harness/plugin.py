"""The pytest plugin, which adds the ``--paxos-*`` options and formats cluster test failures.

Wherever this library is installed, every pytest run loads the plugin, even in unrelated projects.
The plugin therefore imports the harness only when a cluster test or option needs it, leaves other
tests alone, and uses only APIs that are available from pytest 7 on.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Generator
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from jepsen_like.harness.edge_fixture import paxos_edge as paxos_edge
from jepsen_like.harness.node_fixture import paxos_node as paxos_node

if TYPE_CHECKING:
    from jepsen_like.harness.clustertest import ClusterTest
    from jepsen_like.harness.options import Budget

_OPTION_NAMES = ("paxos_seed", "paxos_replay", "paxos_report", "paxos_budget")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the cluster test options."""
    group = parser.getgroup("paxos", "cluster tests (jepsen_like.harness)")
    group.addoption(
        "--paxos-seed",
        type=_parse_seed,
        metavar="N",
        help="seed for generating scenarios, to make cluster tests reproducible",
    )
    group.addoption(
        "--paxos-replay",
        metavar="TOKEN|FILE",
        help="run only this scenario: a replay token from a failure report, or a scenario file",
    )
    group.addoption(
        "--paxos-report",
        type=Path,
        metavar="DIR",
        help="write an HTML report and a scenario file to DIR for each failing cluster test",
    )
    group.addoption(
        "--paxos-budget",
        type=_parse_budget,
        metavar="N|SECONDSs",
        help="limit per cluster test: a number of scenarios (e.g. 200) or a duration (e.g. 30s)",
    )


def _parse_seed(text: str) -> int:
    if not text.isascii() or not text.isdigit():
        raise argparse.ArgumentTypeError(f"the seed must be a non-negative integer, not {text!r}")
    return int(text)


def _parse_budget(text: str) -> Budget:
    from jepsen_like.harness.options import parse_budget

    try:
        return parse_budget(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def pytest_configure(config: pytest.Config) -> None:
    """Reject at startup any option that would make every cluster test fail."""
    replay: str | None = config.getoption("paxos_replay")
    if replay:
        from jepsen_like.harness.apps import plan
        from jepsen_like.harness.scenario import BadScenario, read_scenario

        try:
            (plan.decode_token if replay.startswith(plan.TOKEN_PREFIX) else read_scenario)(replay)
        except (BadScenario, ValueError) as error:
            raise pytest.UsageError(f"--paxos-replay: {error}") from error
    if config.getoption("paxos_report") is not None:
        from jepsen_like import report

        problem = report.available()
        if problem:
            raise pytest.UsageError(f"--paxos-report: {problem}")


def pytest_report_header(config: pytest.Config) -> str | None:
    """Show the given options in the header, so that the run can be reproduced from its output."""
    options = {name: config.getoption(name) for name in _OPTION_NAMES}
    parts = [
        f"{name.removeprefix('paxos_')} {value}"
        for name, value in options.items()
        if value is not None
    ]
    return f"cluster tests: {', '.join(parts)}" if parts else None


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Pass the options to a cluster test."""
    test = _get_cluster_test(item)
    if test is None:
        return
    from jepsen_like.harness.options import Budget, Options

    config = item.config
    # The node ID is relative to the root directory, but the replay command runs where pytest did.
    path = os.path.relpath(item.path, config.invocation_params.dir)
    test.options = Options(
        seed=config.getoption("paxos_seed"),
        replay=config.getoption("paxos_replay") or "",
        report=config.getoption("paxos_report"),
        budget=config.getoption("paxos_budget") or Budget(),
        test=f"{path}::{item.nodeid.partition('::')[2]}",
        show_progress=partial(_show_progress, config),
    )


def _show_progress(config: pytest.Config, text: str) -> None:
    """Write past the capture. A worker of xdist shares only standard error with the terminal."""
    capture = config.pluginmanager.getplugin("capturemanager")
    with nullcontext() if capture is None else capture.global_and_fixture_disabled():
        sys.stderr.write(f"\n{text} ")  # like pytest, leave the line open for the test's outcome
        sys.stderr.flush()


# An old-style hook wrapper: the new style makes every test run fail with pluggy before 1.2.
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call() -> Generator[None, Any]:
    """Show the warnings of a cluster test after the test function has returned."""
    module = sys.modules.get("jepsen_like.harness.cluster_warnings")
    with nullcontext() if module is None else module.defer_warnings():
        yield


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, Any]:
    """Show the failure report without a traceback, or attach statistics if the test passed."""
    outcome = yield
    test = _get_cluster_test(item)
    if test is None or call.when != "call":
        return
    result: pytest.TestReport = outcome.get_result()
    from jepsen_like.harness import failure_text
    from jepsen_like.harness.verdicts import ClusterTestFailed

    excinfo = call.excinfo
    if excinfo is None:
        result.sections.append(("cluster test", failure_text.summarize(test.tally)))
    elif isinstance(excinfo.value, ClusterTestFailed):
        failure_repr: Any = excinfo.getrepr(style="value")
        if failure_repr.reprcrash is not None:
            failure_repr.reprcrash.message = str(excinfo.value)
        result.longrepr = failure_repr


def _get_cluster_test(item: pytest.Item) -> ClusterTest | None:
    # Same as options.TEST_ATTRIBUTE_NAME, which a test run without cluster tests need not load.
    return getattr(getattr(item, "obj", None), "paxos_cluster_test", None)
