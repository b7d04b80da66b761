"""Bytes to messages and records, and back. The one place that knows how either looks on the wire.

Owns two formats, each with a number: messages (``PROTOCOL_VERSION``) and records
(``RECORD_VERSION``, the upper half of a record's first byte). Must never know where bytes come
from or go to, nor who understands them. Guards the gate: what leaves ``decode`` has exactly the
types and ranges that its class promises, whatever came in; anything else is ``ProtocolError``, and
costs no more memory than a small multiple of the bytes that were really there (no container is
sized by its header alone; maps, extensions and deep nesting are not read; nothing is ever
unpickled).

Format: one tag byte, then msgpack. A message is an array of its fields in the order of its class;
a ballot is [round, node], a value [stamp or nil, bytes]. Where a message has a list, the list's
items follow that array one by one to the end, so that no header announces how many there are.
What a later feature added (``paxos.core.config``) stands at the end of an array, and only where it
says something: a cluster that has not raised its feature sends and writes the very bytes of the
release before. A change of the configuration is such a value, [nil, changer, bytes], in a record
of format 2; state digests, slots in doubt (16 bytes for each range), and how far a log reaches, are
such fields. What a node keeps of the others' logs is a record of format 3.
Submissions, which a leader passes on unread, have a fixed header instead: ``submission_header``. In
front of one, as a text of its own, a batch may name who sent it.
"""

from paxos.codec.fields import (
    DIGEST_BYTES,
    INTEGER_MAX,
    PLACE_BYTES_MAX,
    SNAPSHOT_CHUNK_BYTES_MAX,
    STATE_DIGEST_BYTES_MAX,
    TEXT_BYTES_MAX,
    ProtocolError,
    decode_governing,
    encode_governing,
)
from paxos.codec.messages import (
    PROTOCOL_VERSION,
    decode,
    decode_answer,
    decode_client,
    decode_peer,
    encode,
)
from paxos.codec.records import (
    RECORD_VERSION,
    RECORD_VERSION_CALENDAR,
    RECORD_VERSION_CHANGES,
    RECORD_VERSION_PEER_LOGS,
    decode_record,
    encode_record,
)
from paxos.codec.submissions import (
    OPEN_SESSION,
    SUBMIT,
    SUBMIT_NAMED,
    encode_submission,
    first_requests,
    name_mark,
    submission_header,
    submits_of,
    unpack_batch,
    wrap_submission,
)

__all__ = [
    "DIGEST_BYTES",
    "INTEGER_MAX",
    "OPEN_SESSION",
    "PLACE_BYTES_MAX",
    "PROTOCOL_VERSION",
    "RECORD_VERSION",
    "RECORD_VERSION_CALENDAR",
    "RECORD_VERSION_CHANGES",
    "RECORD_VERSION_PEER_LOGS",
    "SNAPSHOT_CHUNK_BYTES_MAX",
    "STATE_DIGEST_BYTES_MAX",
    "SUBMIT",
    "SUBMIT_NAMED",
    "TEXT_BYTES_MAX",
    "ProtocolError",
    "decode",
    "decode_answer",
    "decode_client",
    "decode_governing",
    "decode_peer",
    "decode_record",
    "encode",
    "encode_governing",
    "encode_record",
    "encode_submission",
    "first_requests",
    "name_mark",
    "submission_header",
    "submits_of",
    "unpack_batch",
    "wrap_submission",
]
