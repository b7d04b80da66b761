"""The time, UUIDs and random numbers that a state machine derives from its stamp."""

from __future__ import annotations

from datetime import UTC, datetime
from uuid import UUID

from paxos import Stamp


def test_values_derived_from_a_stamp_never_change():
    recorded = [
        "b62d9d12-9f83-4b12-9211-d8c54b7dc6c5",
        "7ed08a83-dfd8-43bd-a20d-6e84db884531",
        0.09505175218504758,
    ]
    at = Stamp(7, 1, 5, 1_700_000_000_000_001)
    assert at.now == datetime(2023, 11, 14, 22, 13, 20, 1, tzinfo=UTC)
    assert [str(at.uuid()), str(at.uuid()), at.random.random()] == recorded
    assert at.random.random() != recorded[2]
    assert at.moved_to(1).uuid() == UUID(recorded[0]) != at.moved_to(2).uuid()
