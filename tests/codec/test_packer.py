"""Nodes and clients in several threads of one process use the codec at the same time."""

from __future__ import annotations

import threading
from collections.abc import Iterator

from paxos import codec
from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import AcceptedRecord
from paxos.core.consensus.value import Value
from paxos.core.messages import Accepted


def test_concurrent_encoding_in_two_threads_corrupts_neither_result() -> None:
    vote, got = Accepted(Ballot(9, 2), 77, 76), []
    other = threading.Thread(target=lambda: got.append(codec.encode(vote)))

    class Interrupted(Ballot):
        """Lets another thread run while it is packed, as a garbage collection may."""

        def __iter__(self) -> Iterator[int]:
            other.start()
            other.join()
            return super().__iter__()

    value = Value(5, b"commands")
    written = codec.encode_record(AcceptedRecord(Interrupted(3, 1), 8, value))
    assert codec.decode_record(written) == AcceptedRecord(Ballot(3, 1), 8, value)
    assert [codec.decode(each) for each in got] == [vote]
