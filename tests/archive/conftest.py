"""Short delays for the uploader, an S3 server, and coroutine tests."""

from __future__ import annotations

import pytest

from paxos.archive import intervals
from tests.archive.s3_server import s3_server
from tests.runtime.conftest import pytest_pyfunc_call  # noqa: F401 - runs coroutine tests


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Apply to nodes in this process. Those in other processes keep the real delays."""
    for name, seconds in {
        "LEADER_DELAY_S": 0.05,
        "FOLLOWER_DELAY_S": 0.3,
        "POLL_INTERVAL_S": 0.01,
        "RETRY_INTERVAL_S": 0.02,
        "CHECK_INTERVAL_S": 0.1,
        "AUDIT_INTERVAL_S": 0.5,
        "OWNERSHIP_VALID_S": 0.1,
        "OWNER_SILENCE_S": 0.1,
        "STOP_TIMEOUT_S": 30.0,
    }.items():
        monkeypatch.setattr(intervals, name, seconds)
    monkeypatch.delenv("PAXOS_ARCHIVE", raising=False)


@pytest.fixture(scope="module")
def s3_port(tmp_path_factory: pytest.TempPathFactory):
    with s3_server(tmp_path_factory.mktemp("s3")) as port:
        yield port
