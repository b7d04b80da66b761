"""Settings for all tests: Hypothesis profiles, process-wide state and the scope of coverage.

``HYPOTHESIS_PROFILE`` names a profile; without it, a machine that sets ``CI`` gets ``ci`` (the same
examples every time, so that a red run is red again) and everyone else ``dev``.
"""

from __future__ import annotations

import gc
import os
import signal
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
import structlog
from hypothesis import HealthCheck, settings

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # Background jobs of a script ignore SIGINT, and the tests' child processes would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)

# A developer's shell may point at a real cluster or archive.
for variable in list(os.environ):
    if variable.startswith("PAXOS_") and variable != "PAXOS_HISTORIES":
        del os.environ[variable]

# A deadline per example measures the machine, not the code: it is off everywhere.
settings.register_profile("dev", max_examples=60, deadline=None)
settings.register_profile("quick", max_examples=10, deadline=None)
settings.register_profile(
    "ci",
    max_examples=100,
    deadline=None,
    derandomize=True,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile(
    "nightly",
    max_examples=5000,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile(
    os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if "CI" in os.environ else "dev")
)

COVERED_AREAS = frozenset({"codec", "core", "paper"})
"""Directories whose tests are to reach every branch of the core and the codec."""


@pytest.fixture(autouse=True)
def logs_go_where_they_went() -> Iterator[None]:
    """Undo what a command that ran in this process, like ``paxos serve``, set up for its logs."""
    yield
    if structlog.is_configured():
        structlog.reset_defaults()


@pytest.fixture(autouse=True)
def no_default_certificate_or_proxy() -> Iterator[None]:
    """Clear the process-wide TLS certificate and proxy, which in-process ``paxos`` commands set.

    They override a cluster file's own, so a later test's nodes would present a client certificate.
    """
    import transports  # not before coverage starts

    def clear() -> None:
        transports.set_default_credentials(None)
        transports.set_default_proxy("")

    clear()  # a fixture with a wider scope may have run a command
    yield
    clear()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude modules and tests, which live until the end, from garbage collection."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start long tests first, so that workers are not idle at the end of the run."""
    items.sort(key=lambda item: item.get_closest_marker("long") is None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Measure coverage only for the deterministic tests in ``COVERED_AREAS``.

    Tracing makes code four times slower. Also, a core branch that only a simulation or a random
    example reaches has no test that documents its purpose.
    """
    try:
        from coverage import Coverage
    except ImportError:  # the extra `test` alone
        return (yield)
    watching = Coverage.current()
    area = item.path.relative_to(Path(__file__).parent).parts[0]
    # Hypothesis adds this marker to every test that it generates cases for.
    uncounted = any(item.get_closest_marker(mark) for mark in ("uncounted", "hypothesis"))
    if watching is None or (area in COVERED_AREAS and not uncounted):
        return (yield)
    watching.stop()
    try:
        return (yield)
    finally:
        watching.start()


@pytest.fixture
def short_path():
    """A directory for Unix sockets: ``tmp_path`` may be longer than their names can be."""
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)


@pytest.fixture
def gc_disabled() -> Iterator[None]:
    """For tests that exhaust the stack, where a collection would make unrelated finalizers fail."""
    gc.disable()
    yield
    gc.enable()
