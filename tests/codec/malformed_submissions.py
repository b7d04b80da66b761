"""Malformed submission payloads for the codec tests."""

from __future__ import annotations

from paxos import codec

HEADER = bytes([codec.SUBMIT]) + (5).to_bytes(8, "big") + (9).to_bytes(8, "big")

MALFORMED_SUBMISSIONS = {
    "a header cut short": HEADER[:-1],
    "nothing behind the header": HEADER,
    "no machine": HEADER + b"\x00",
    "no command": HEADER + b"\x00\xa1m",
    "a command that is a text": HEADER + b"\x00\xa1m\xa1c",
    "a command that is nil": HEADER + b"\x00\xa1m\xc0",
    "a command cut short": HEADER + b"\x00\xa1m\xc4\x02c",
    "a machine's name that is bytes": HEADER + b"\x00\xc4\x01m\xc4\x00",
    "acknowledged requests that are a float": HEADER + b"\xca\0\0\0\0\xa1m\xc4\x00",
    "request 0": HEADER[:9] + bytes(8) + b"\x00\xa1m\xc4\x00",
    "a session too high": HEADER[:1] + b"\xff" * 8 + HEADER[9:] + b"\x00\xa1m\xc4\x00",
    "requests past the last": HEADER[:9] + b"\x7f" + b"\xff" * 7 + b"\x00\xa1m\xc4\x00\xc4\x00",
    "a session wish cut short": bytes([codec.OPEN_SESSION]) + bytes(15),
    "a session wish with a tail": bytes([codec.OPEN_SESSION]) + bytes(17),
    "a session wish with a request": bytes([codec.OPEN_SESSION]) + bytes(15) + b"\x01",
    "a session wish with a nonce too high": bytes([codec.OPEN_SESSION]) + b"\xff" * 8 + bytes(8),
}
