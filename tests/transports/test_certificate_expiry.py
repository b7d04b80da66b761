"""An overdue renewal is an error, at a time that depends on the certificate's lifetime."""

from types import SimpleNamespace

import pytest
import trio
from structlog.testing import capture_logs

from paxos.net.peer_identity import Role
from paxos.security.credentials import Credentials
from tests.security.certificates import Certificates
from transports.tls import stream


@pytest.mark.parametrize(
    ("days", "days_left", "levels"),
    [(365, 31, []), (365, 29, ["error"]), (1, 0.34, ["warning"]), (1, 0.2, ["error"])],
)
def test_level_follows_the_lifetime(tmp_path, monkeypatch, autojump_clock, days, days_left, levels):
    certificates = Certificates(tmp_path)
    credentials = Credentials(certificates.files(certificates.issue(Role.NODE, "1", days=days)))
    now = credentials.own.ends - days_left * 86_400
    monkeypatch.setattr(stream, "time", SimpleNamespace(time=lambda: now))

    async def monitor():
        with trio.move_on_after(60):
            await stream.monitor_certificates(credentials)

    with capture_logs() as events:
        trio.run(monitor, clock=autojump_clock)
    assert [each["log_level"] for each in events] == levels
