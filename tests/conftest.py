"""Settings for all tests: plugins, Hypothesis profiles and process-wide state.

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

pytest_plugins = [
    "tests.forks",
    "tests.namespace",
    "tests.resume",
    "tests.tiers",
    "tests.virtual_time",
]

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # Background jobs of a script ignore SIGINT, and the tests' child processes would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)

# A developer's shell may point at a real cluster or archive.
for variable in list(os.environ):
    if variable.startswith("PAXOS_") and variable != "PAXOS_HISTORIES":
        del os.environ[variable]

# A deadline per example measures the machine, not the code: it is off everywhere.
settings.register_profile("dev", max_examples=20, deadline=None)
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
settings.register_profile("release", settings.get_profile("nightly"), derandomize=True)
settings.load_profile(
    os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if "CI" in os.environ else "dev")
)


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
