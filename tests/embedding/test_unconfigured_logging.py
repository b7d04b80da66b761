"""What a program sees on standard error if it has not configured logging."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def stderr_of(program, directory):
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=directory, capture_output=True, text=True, check=True
    )
    return done.stderr


WARNINGS = """
import logging
from paxos.logging import last_resort
from paxos.logging.setup import logger
for minute in range(2):
    last_resort.monotonic = lambda: 60 * minute
    for n in range(20):
        logger(node=1).warning("timer fails", code="timer_failed", why=n)
        logger(node=1).warning("cannot connect to peer", code="peer_unreachable")
logging.getLogger("paxos").warning("a guess")
"""


def test_warnings_appear_with_limited_repeats_and_without_those_of_a_failover(tmp_path):
    events = [line.partition(":")[0] for line in stderr_of(WARNINGS, tmp_path).splitlines()]
    assert events == ["timer fails"] * 10 + ["a guess"]


@pytest.mark.parametrize("name", ["statemachines.py", "transports/__init__.py"])
def test_module_that_hides_one_of_our_packages_is_named(tmp_path, name):
    assert stderr_of("import paxos", tmp_path) == ""
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).touch()
    assert f"{name} hides the package" in stderr_of("import paxos", tmp_path)


UWSGI = """
import sys, types
from paxos.client.platforms import check_platform
sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: {}, opt={})
check_platform(), check_platform()
"""


@pytest.mark.parametrize(
    ("worker", "options", "count"),
    [(0, {}, 1), (1, {}, 0), (0, {"py-call-uwsgi-fork-hooks": True}, 0)],
)
def test_unsafe_fork_of_uwsgi_is_named_once(tmp_path, worker, options, count):
    assert stderr_of(UWSGI.format(worker, options), tmp_path).count("--lazy-apps") == count
