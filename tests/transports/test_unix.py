"""Unix sockets: the transport conformance suite, and handling of the socket file."""

from __future__ import annotations

import socket
from itertools import count

import pytest
from trio.testing import trio_test

from paxos.net.poller import Poller
from paxos.testing.transport_suite import TransportSuite
from paxos.transport import Channel, TransportError
from transports.unix import UnixTransport


async def listen(url):
    with Poller() as bell:
        async with UnixTransport().listen(url, bell, Channel.close):
            pass


class TestUnix(TransportSuite):
    @pytest.fixture(autouse=True)
    def _place(self, short_path):
        self._urls = (f"unix://{short_path}/{number} ü.sock" for number in count())

    @property
    def url(self):
        return next(self._urls)

    def make(self, frame_bytes_max):
        return UnixTransport(frame_bytes_max)

    @trio_test
    async def test_url_without_sense_is_refused_by_name(self):
        """Overrides the suite's test, because a path without a host is valid here."""
        for url in ("nonsense", "unix://", "unix://edge.sock", "unix://host:1"):
            with pytest.raises(TransportError, match=f"'{url}' is not a url like"):
                await listen(url)
            with pytest.raises(TransportError, match=f"'{url}' is not a url like"):
                await UnixTransport().connect(url, None, None)


@trio_test
async def test_stale_socket_file_is_replaced_and_removed_on_close(short_path):
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(f"{short_path}/s")
    await listen(f"unix://{short_path}/s")
    assert list(short_path.iterdir()) == []


@pytest.mark.parametrize(
    ("name", "said"),
    [("precious", "not a socket"), ("absent/s", "does not exist"), ("s" * 200, "too long")],
    ids=["file", "absent", "long"],
)
@trio_test
async def test_invalid_socket_path_is_rejected_without_modifying_files(short_path, name, said):
    (short_path / "precious").write_text("kept")
    with pytest.raises(TransportError, match=said):
        await listen(f"unix://{short_path}/{name}")
    assert (short_path / "precious").read_text() == "kept"
