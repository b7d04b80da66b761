"""A probe precedes an upload, so that a node that does not lead redirects the client at once."""

from __future__ import annotations

import pytest

from paxos.core.client.events import Connect, Connected, Disconnected, Transmit
from paxos.core.client.leader_probe import LEADER_PROBE, UNPROBED_BYTES_MAX
from paxos.core.client.urgency import UrgentCommand
from paxos.core.messages import Level, ReadAnswer, Redirect, Results, Status
from tests.core.client.driver import (
    FAR_DEADLINE,
    A,
    B,
    C,
    ClientDriver,
    client_with_session,
    done,
)

LARGE = bytes(UNPROBED_BYTES_MAX + 1)
PROBE = Transmit(LEADER_PROBE)

LEADER_REQUESTS = {
    "command": lambda s: s.submit(LARGE),
    "many commands": lambda s: s.submit(*[bytes(100)] * 50),
    "linearizable read": lambda s: s.client.read(Level.LINEARIZABLE, "m", LARGE, FAR_DEADLINE),
}
FOLLOWER_REQUESTS = {
    "local read": lambda s: s.client.read(Level.LOCAL, "m", LARGE, FAR_DEADLINE),
    "max_age": lambda s: s.client.read(Level.LINEARIZABLE, "m", LARGE, FAR_DEADLINE, max_age=9),
    "watch": lambda s: s.client.watch("m", LARGE, FAR_DEADLINE),
}


def reconnected_client() -> ClientDriver:
    """A client with a session, which only a watch has taken to B."""
    s = client_with_session()
    s.client.watch("m", b"", FAR_DEADLINE)
    s.flush()
    s.handle(Disconnected(A))
    assert PROBE not in s.handle(Connected(B))
    return s


@pytest.mark.parametrize("kind", LEADER_REQUESTS)
def test_resent_upload_follows_a_probe_on_every_connection(kind):
    s = client_with_session()
    LEADER_REQUESTS[kind](s)
    upload = s.flush()
    assert PROBE not in upload
    s.handle(Disconnected(A))
    assert s.handle(Connected(B)) == [PROBE, *upload]
    assert s.answer(Redirect(3), C) == [Connect(C)]
    assert s.handle(Connected(C)) == [PROBE, *upload]


@pytest.mark.parametrize("kind", LEADER_REQUESTS)
def test_first_upload_on_an_old_connection_follows_the_only_probe(kind):
    s = reconnected_client()
    LEADER_REQUESTS[kind](s)
    assert s.flush()[0] == PROBE
    assert s.answer(ReadAnswer(LEADER_PROBE.number, Status.FAILED, 9, b"no such machine")) == []
    LEADER_REQUESTS[kind](s)
    assert PROBE not in s.flush()


@pytest.mark.parametrize("holds_leases", [False, True])
@pytest.mark.parametrize("kind", FOLLOWER_REQUESTS)
def test_large_query_that_needs_no_leader_is_probed_only_for_leases(kind, holds_leases):
    s = reconnected_client()
    s.client.holds_leases = lambda: holds_leases
    FOLLOWER_REQUESTS[kind](s)
    assert (s.flush()[0] == PROBE) == holds_leases


def test_small_queries_of_a_lease_holder_add_up():
    s = reconnected_client()
    s.client.holds_leases = lambda: True
    probed = []
    for _ in range(6):
        s.client.read(Level.LOCAL, "m", bytes(UNPROBED_BYTES_MAX // 4), FAR_DEADLINE)
        probed.append(PROBE in s.flush())
    assert probed == [False, False, False, True, False, False]


def test_answered_read_does_not_replace_the_probe():
    """A leader that steps down does not redirect the clients that have only read from it."""
    s = reconnected_client()
    token = s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE)
    s.flush()
    s.answer(ReadAnswer(token, Status.DONE, 9, b""))
    s.submit(LARGE)
    assert s.flush()[0] == PROBE


def test_answered_command_replaces_the_probe():
    s = reconnected_client()
    s.submit(UrgentCommand(b"renew"))
    assert PROBE not in s.flush()
    s.answer(Results(5, (done(2),)))
    s.submit(LARGE)
    assert PROBE not in s.flush()


def test_client_that_only_reads_sends_no_probe():
    s = ClientDriver()
    LEADER_REQUESTS["linearizable read"](s)
    s.flush()
    assert PROBE not in s.handle(Connected(A))
