from own_transport import StreamTransport

from paxos.testing.transport_suite import TransportSuite
from paxos.transport import Transport


class TestStreamTransport(TransportSuite):
    url = "stream://127.0.0.1:0"

    def make(self, frame_bytes_max: int) -> Transport:
        return StreamTransport(frame_bytes_max)
