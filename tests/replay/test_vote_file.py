"""The vote on results outlasts its process, and nothing else is taken for it."""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace
from unittest import mock

import pytest

from paxos.core.messages import StateDigest
from paxos.core.serving.confirmation.votes import VoteRecord
from paxos.replay.vote_file import VOTE_FILE_NAME, VoteFile

RECORD = VoteRecord(3, StateDigest(9, b"vote\r\n\0\0"), StateDigest(8, b"majority"), 9, 7)


def open_file(directory, log=None, cluster="a"):
    return VoteFile(directory, SimpleNamespace(cluster=cluster, node=1, incarnation=5), log)


@pytest.mark.parametrize("record", [RECORD, VoteRecord(answered_through=1)])
def test_record_is_readable_without_a_shutdown_but_only_by_its_owner(tmp_path, record):
    with closing(open_file(tmp_path)) as file:
        assert file.read() == VoteRecord()
        assert file.write(record)
        assert open_file(tmp_path).read() == record
        assert open_file(tmp_path, cluster="recovered").read() == VoteRecord()


def test_corrupt_record_is_reported_and_replaced(tmp_path):
    path, log = tmp_path / VOTE_FILE_NAME, mock.Mock()
    path.write_bytes(b"x" * 500)
    with closing(open_file(tmp_path, log)) as file:
        file.write(RECORD)
    assert file.read() == RECORD
    data = path.read_bytes()
    for n in range(len(data)):
        for damaged in (data[:n], data[:n] + bytes([data[n] ^ 1]) + data[n + 1 :]):
            path.write_bytes(damaged)
            assert file.read() == VoteRecord()
    assert log.warning.call_count == 2 * len(data)


def test_failed_write_is_reported_once_and_counts_as_no_vote(tmp_path):
    log = mock.Mock()
    with closing(open_file(tmp_path / "missing", log)) as file:
        assert [file.write(RECORD), file.write(RECORD)] == [False, False]
    assert log.error.call_count == 1
