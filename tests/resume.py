"""The option ``--passed``, with which a job of ``make release`` continues where it stopped."""

from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.getgroup("tiers").addoption(
        "--passed",
        type=Path,
        metavar="FILE",
        help="Leave out the tests that this file lists, and add each test that passes.",
    )


def pytest_configure(config):
    if path := config.option.passed:
        config.pluginmanager.register(PassedTests(path, is_worker=hasattr(config, "workerinput")))


class PassedTests:
    def __init__(self, path, is_worker):
        self._path = path.resolve()
        self._is_worker = is_worker  # its reports also reach the main process
        self._earlier = set(path.read_text("utf-8").splitlines()) if path.exists() else set()
        self._awaiting_teardown = set()

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        config.hook.pytest_deselected(items=[i for i in items if i.nodeid in self._earlier])
        items[:] = [item for item in items if item.nodeid not in self._earlier]

    def pytest_runtest_logreport(self, report):
        if self._is_worker or not report.passed:
            return
        if report.when == "call":
            self._awaiting_teardown.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self._awaiting_teardown:
            with self._path.open("a", encoding="utf-8") as file:
                file.write(f"{report.nodeid}\n")

    def pytest_sessionfinish(self, session):
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._earlier:
            session.exitstatus = pytest.ExitCode.OK
