"""Only a well-formed first line with a higher number names a newer format."""

import pytest

from paxos.codec.newer_format import names_newer_format

MAGIC = b"paxos backup format 2\n"


@pytest.mark.parametrize("number", [b"3", b"10"])
def test_higher_number_is_newer(number):
    assert names_newer_format(b"paxos backup format %s\nrest" % number, MAGIC)


@pytest.mark.parametrize(
    "data",
    [b"", MAGIC, b"paxos backup format 1\n", b"paxos backup format 3", b"paxos vote format 3\n"],
)
def test_anything_else_is_not_newer(data):
    assert not names_newer_format(data, MAGIC)
