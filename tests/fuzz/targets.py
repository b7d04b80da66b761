"""Every parser as a fuzz target, which takes any bytes and may raise only its declared errors.

If a checksum guards a parser, the input gets a valid one. A checksum stops corruption on a disk or
a peer, but not a peer that is malicious or runs another release.
"""

from __future__ import annotations

import hashlib
import json
import struct
import tempfile
import zlib
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from msgpack import packb, unpackb

from jepsen_like.formats import read_file
from jepsen_like.history import HistoryError
from paxos import codec
from paxos.archive import format as archive_format
from paxos.archive.errors import HistoryCorrupt
from paxos.archive.owner import KeyRing, OwnerRecord, decode_owner, encode_owner
from paxos.archive.settings import parse_archive
from paxos.cli.config.import_formats import FORMATS, read_entries
from paxos.cli.config.transaction_document import parse_transaction
from paxos.cli.task.document import parse_tasks
from paxos.cluster import ClusterFileInvalid, dump, parse
from paxos.codec import snapshot as snapshot_format
from paxos.core.config import FEATURE, Governing
from paxos.core.consensus.value import NOOP, Value
from paxos.core.errors import ConfigurationInvalid
from paxos.core.serving.policy import Policy, Rule, policy_command
from paxos.core.snapshot import Snapshot, SnapshotHead, SnapshotPart
from paxos.core.state_machine import CommandFailed, Stamp, StateMachine
from paxos.edge.credential import SiteCredential, parse_credential
from paxos.formation import messages as formation
from paxos.formation.records import file_from_record, record_from_file
from paxos.gateway.wire.rpc import RpcError
from paxos.input import quantities
from paxos.input.json_document import parse_json_members
from paxos.input.text import InputInvalid, decode_text
from paxos.net import handshake
from paxos.net.fragments import Fragmenter
from paxos.operations.backups import BackupInvalid, verify_backup
from paxos.policy.memory import decode_memory
from paxos.replay import record as results_record
from paxos.security import server_proof
from paxos.service import memory_cluster
from paxos.storage import segment_format as layout
from paxos.storage import segments
from paxos.storage.base import Identity, StorageError
from paxos.storage.batch_body import frame_record, read_records
from paxos.storage.end_mark import EndMark
from paxos.storage.recovery import Segment, scan_log
from paxos.tasks.schedule import Schedule, to_recurrence
from paxos.testing.disk import ModelDisk
from paxos.transport import FrameInvalid
from statemachines.edge_config.client import RequestInvalid, put_command
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log import requests as task_requests
from statemachines.task_log.format import COMPLETE, ScheduleSpec, Wanted
from statemachines.task_log.machine import TaskLog
from statemachines.typed import request_bytes
from statemachines.typed.changes import FeedReader
from statemachines.typed.requests.idempotency import make_key_wrapper
from statemachines.typed.requests.marks import SentCommand, acknowledgment_command
from statemachines.typed.requests.outbox import assignment_command, removal_command
from statemachines.worker import outbox as task_outbox
from tests.codec.examples import (
    CONFIGURATION,
    MESSAGES,
    MESSAGES_2,
    MESSAGES_3,
    MESSAGES_4,
    MESSAGES_FOLLOWER_READS,
    RECORDS,
    RECORDS_2,
)
from tests.fuzz import gateway
from tests.statemachines.typed import typed_stock
from tests.statemachines.typed.feed.replicas import Consumer, Replica
from transports.forwarded_for import Forwarders
from transports.framing import FrameDecoder, encode_frames
from transports.http_proxy import parse_proxy

ME = Identity("ab" * 16, 1, 101)
NOW_US = 1_800_000_000_000_000
_HEAD = SnapshotHead(7, NOW_US, 900, b"\1" * 32, (Governing(1, CONFIGURATION),))


class Target(NamedTuple):
    """A parser.

    Attributes:
        parse: Takes any bytes.
        declared: The exceptions that it may raise.
        seeds: Valid or nearly valid inputs.
    """

    parse: Callable[[bytes], object]
    declared: tuple[type[Exception], ...]
    seeds: Sequence[bytes]


def _all_parsers(*parsers: Callable[[bytes], object]) -> Callable[[bytes], None]:
    """Pass the same bytes to several parsers, even if one rejects them."""

    def parse(data: bytes) -> None:
        for each in parsers:
            try:
                each(data)
            except codec.ProtocolError:
                pass

    return parse


def _frames(data: bytes) -> None:
    cutter = FrameDecoder(frame_bytes_max=4096, chunk_bytes_max=256)
    for start in range(0, len(data), 256):
        cutter.feed(data[start : start + 256])


def _header(data: bytes) -> None:
    segment = layout.decode_segment_header(
        layout.encode_header_block(
            b"MPXS", data[: layout.SECTOR_BYTES - layout.HEADER_FIELDS_OFFSET]
        )
    )
    layout.decode_batch_header(
        layout.encode_header_block(
            b"MPXB", data[: layout.SECTOR_BYTES - layout.HEADER_FIELDS_OFFSET]
        )[: layout.SECTOR_BYTES],
        segment.id if segment else bytes(16),
    )


def _real_log() -> list[bytes]:
    """Return the segments of a log with a batch for each record."""
    disk, directory = ModelDisk(), Path("/log")
    segments.create(directory, ME, disk=disk)
    log = segments.open_segments(directory, disk=disk, segment_bytes=segments.SEGMENT_BYTES_MIN)
    log.load()
    for record in (*RECORDS, *RECORDS_2):
        log.append([record])
        log.sync()
    log.close()
    return [disk.read(directory / name) for name in disk.names(directory) if name.endswith(".log")]


def _log(data: bytes) -> None:
    """Patch a log and fix its checksums. A patch has 4 bytes: segment, block, offset and value."""
    changed = [bytearray(segment) for segment in _LOG]
    for at in range(0, len(data) - 3, 4):
        segment = changed[data[at] % len(changed)]
        place = data[at + 1] % 4 * layout.BLOCK_BYTES + data[at + 2] * 4 + (data[at] >> 6)
        if place < len(segment):
            segment[place] = data[at + 3]
    for segment in changed:
        for start in range(0, len(segment), layout.BLOCK_BYTES):
            if segment[start : start + 4] in (b"MPXS", b"MPXB"):
                fields = bytes(
                    segment[start + layout.HEADER_FIELDS_OFFSET : start + layout.SECTOR_BYTES]
                )
                sealed = layout.encode_header_block(bytes(segment[start : start + 4]), fields)
                segment[start : start + layout.SECTOR_BYTES] = sealed[: layout.SECTOR_BYTES]
    scan_log(
        [
            Segment(
                f"{number}.log", number, len(each), bytes(each[: layout.BLOCK_BYTES]), each.copy
            )
            for number, each in enumerate(changed, 1)
        ],
        ME,
        EndMark(len(data) % 8),
    )


def _snapshot(data: bytes) -> None:
    """Parse snapshot records (kind, length, body) with valid checksums."""
    magic = snapshot_format._MAGIC + bytes([snapshot_format.SNAPSHOT_VERSION])
    writer = snapshot_format._Writer(magic)
    pieces = [magic]
    while len(data) > 3:
        kind, length = struct.unpack_from(">BH", data)
        pieces.append(writer.encode_record(kind, data[3 : 3 + length]))
        data = data[3 + length :]
    snapshot_format.verify([*pieces, writer.encode_trailer()])


def _some_records() -> bytes:
    bodies = [
        (1, snapshot_format._encode_header(_HEAD)),
        (2, b"config"),
        (4, b"chunk"),
        (4, b"more"),
    ]
    return b"".join(struct.pack(">BH", kind, len(body)) + body for kind, body in bodies)


def _written_snapshot(data: bytes) -> None:
    snapshot_format.verify([data])


_SCRATCH = Path(tempfile.mkdtemp(prefix="paxos-fuzz-"))


def _in_a_file(read: Callable[[Path], object], name: str) -> Callable[[bytes], object]:
    def parse(data: bytes) -> object:
        path = _SCRATCH / name
        path.write_bytes(data)
        return read(path)

    return parse


def _outbox(data: bytes) -> None:
    box = task_outbox.FileOutbox.__new__(task_outbox.FileOutbox)
    box._pending, box._owner, box._former_owners = {}, "o", ()
    box._recover(data)


def _results_record(data: bytes) -> None:
    """Parse a file of any bytes, and one whose frames are the items of a msgpack array."""
    try:
        bodies = [packb(item) for item in unpackb(data)]
    except TypeError, ValueError:
        bodies = [data]
    frames = b"".join(struct.pack(">II", len(b), zlib.crc32(b, 1)) + b for b in bodies)
    results_record.parse(results_record.MAGIC + data, results_record.MAGIC + frames, "c")


def _outbox_records(data: bytes) -> None:
    """Parse outbox records after a valid first batch, with valid checksums."""
    about = packb([(task_outbox.FORMAT, "o")])
    _outbox(task_outbox._encode_batch(0, about) + task_outbox._encode_batch(1, data))


def _text_target(
    read: Callable[[str], object], declared: tuple[type[Exception], ...], *seeds: str
) -> Target:
    return Target(
        lambda data: read(decode_text(data)),
        (InputInvalid, *declared),
        [seed.encode(code) for seed in seeds for code in ("utf-8", "utf-16")],
    )


def _restored(machine: Callable[[], StateMachine]) -> Callable[[bytes], None]:
    def parse(data: bytes) -> None:
        length = data[0] + 1 if data else 1
        chunks = [data[start : start + length] for start in range(1, len(data), length)]
        machine().restore(chunks)

    return parse


def _one_snapshot() -> bytes:
    parts = [
        SnapshotPart("", b"sessions"),
        SnapshotPart("config", b"a"),
        SnapshotPart("config", b"b"),
    ]
    return b"".join(snapshot_format.encode(Snapshot(_HEAD, lambda: parts)))


def _one_backup() -> bytes:
    state = _one_snapshot()
    head = {
        "cluster_id": "ab" * 16,
        "node": 1,
        "version": "0",
        "through": 7,
        "size": len(state),
        "digest": hashlib.blake2b(state, digest_size=16).hexdigest(),
        "cluster_file": None,
    }
    whole = b"paxos backup format 1\n" + json.dumps(head).encode() + b"\n" + state
    return whole + hashlib.blake2b(whole, digest_size=16).digest()


_ARCHIVE_ENTRIES = [
    archive_format.Entry(7, Value(NOW_US, b"commands", None, NOW_US, NOW_US - 1), b"\1" * 8),
    archive_format.Entry(8, NOOP),
]
_ARCHIVE_FILE = archive_format.describe_entries(_ARCHIVE_ENTRIES)


def _archive_file(data: bytes) -> None:
    checksum = hashlib.blake2b(data, digest_size=archive_format.CHECKSUM_BYTES).digest()
    _, body = archive_format.decode_file("name", iter([data, checksum]))
    archive_format.decode_entries(_ARCHIVE_FILE, b"".join(body))


def _one_archive_file() -> bytes:
    body = [archive_format.encode_entries(_ARCHIVE_ENTRIES)]
    chunks = archive_format.encode_file(
        archive_format.Header("name", "", 5, "ab", ((7, "cd"),)), body
    )
    return b"".join(chunks)[: -archive_format.CHECKSUM_BYTES]


def _one_state(machine: StateMachine, *commands: bytes) -> list[bytes]:
    for command in commands:
        machine.apply(command, Stamp(1, 0, NOW_US))
    return [b"\xff" + b"".join(machine.snapshot())]


def _scheduler_command(data: bytes) -> None:
    log, now, later = TaskLog(), Stamp(1, 0, NOW_US), Stamp(2, 0, NOW_US + 10**13)
    now.feature = later.feature = FEATURE
    log.apply(data, now)
    log.pass_time(later)
    TaskLog().restore(log.snapshot())


def _scheduler_commands() -> list[bytes]:
    task, node = task_requests.task_spec("s", "k"), task_requests.node_spec("n", "edge", lease=9)
    monthly = to_recurrence(Schedule("s", cron="0 2 1 * *"))
    specs = [ScheduleSpec(task, when, "latest", "wait") for when in (10**6, monthly)]
    return [
        task_requests.declare_command(node, 0, ["k"], 1),
        *map(task_requests.schedule_command, specs),
        task_requests.submit_command([task._replace(details=b"{}", keeps_id=True)]),
        task_requests.relay_command("m", {1: task}),
        task_requests.exchange_command(
            "n", 1, 0, [(COMPLETE, "s", 2, b"")], Wanted(1, 1, 1, ("s",))
        ),
    ]


_LOG = _real_log()
_messages = [
    codec.encode(each)
    for each in (*MESSAGES, *MESSAGES_2, *MESSAGES_3, *MESSAGES_FOLLOWER_READS, *MESSAGES_4)
]
_records = [frame_record(each) for each in (*RECORDS, *RECORDS_2)]
_hello = handshake.Hello("ab" * 16, handshake.Kind.CLIENT, 0, 0, 1, 2, 2, "config")
_cluster = replace(
    memory_cluster(3),
    storage="segments",
    machines={"config": "statemachines.edge_config:EdgeConfig"},
)
_KEYED = typed_stock.Add("bolt", typed_stock.Item(1))
_TYPED = [
    request_bytes(typed_stock.Add("nut", typed_stock.Item(2**70, tags=("m4",)))),
    request_bytes(typed_stock.Place(3, True, "nut")),
]
_TYPED_BUILT_IN = [
    make_key_wrapper(_KEYED, "key", 60)(request_bytes(_KEYED)),
    assignment_command("mail", 1, "tasks"),
    removal_command("mail", 1),
    SentCommand(b"q" * 12, 1, b"", b"digest", b"r" * 12, 0, _TYPED[0]).encode(),
    acknowledgment_command(b"q" * 12, 1),
]
_FEED = Replica()


def _feed_reader(cursor: str | None) -> FeedReader:
    return FeedReader("shop", _FEED.machine, None, cursor)


HISTORIES = {
    "a.edn": b"[{:type :invoke, :f :write, :value 3, :time 1, :process 0, :index 0}]\n",
    "a.jsonl": b'{"process":1,"type":"invoke","f":"write","key":"a","value":1,"time":1}\n',
    "a.log": b"INFO  jepsen.util - 1\t:invoke\t:read\tnil\n",
    "a.txt": b'{:process 0, :type :invoke, :f :get, :key "0", :value nil}\n',
}

_ANSWER = formation.ProbeResponse(
    "tcp://a:1",
    7,
    ("tcp://a:1",),
    record_from_file(_cluster),
    formation.ClusterView(1, CONFIGURATION, 1, True, (2,), 9),
)


def _probe_answer(frame: bytes) -> None:
    if (body := handshake.decode_probe(frame)) is not None:
        formation.decode_probe(body)
    answer = formation.decode_response(handshake.decode_probe_response(frame))
    if answer.record is not None:
        file_from_record(
            answer.record, _cluster, answer.view.configuration.members if answer.view else ()
        )


_POLICY_COMMAND = policy_command(propose=[Rule("retention", "1")], remove=[Rule("archive", "/a")])

TARGETS: dict[str, Target] = {
    "frames": Target(_frames, (), [encode_frames(_messages[:9])]),
    "fragments": Target(
        lambda data: Fragmenter(8).reassemble(FrameDecoder().feed(data)),
        (FrameInvalid,),
        [encode_frames(Fragmenter(8).split(_messages[:9]))],
    ),
    "messages": Target(
        _all_parsers(codec.decode_peer, codec.decode_client, codec.decode_answer), (), _messages
    ),
    "batches": Target(codec.unpack_batch, (), [codec.wrap_submission(each) for each in _messages]),
    "handshakes": Target(
        handshake.decode, (handshake.HandshakeInvalid,), [handshake.encode(_hello)]
    ),
    "forwarded addresses": Target(
        lambda data: Forwarders(["10.0.0.0/8"]).origin("10.0.0.1:9", [data.decode("latin-1")]),
        (),
        [b"203.0.113.7, 10.0.0.2", b"2001:db8::7%eth0"],
    ),
    "proxies": Target(
        lambda data: parse_proxy(data.decode("latin-1")),
        (ValueError,),
        [b"http://user:pass%20word@proxy:3128", b"[::1]:9"],
    ),
    "records": Target(read_records, (codec.ProtocolError,), [b"".join(_records), *_records]),
    "log headers": Target(
        _header, (layout.UnsupportedFormat,), [struct.pack(">H", 1) + bytes(range(250)) * 2]
    ),
    "logs": Target(_log, (StorageError,), [b"", bytes((1, 1, 30, 7, 2, 0, 40, 9))]),
    "snapshots": Target(_written_snapshot, (snapshot_format.SnapshotInvalid,), [_one_snapshot()]),
    "snapshot records": Target(_snapshot, (snapshot_format.SnapshotInvalid,), [_some_records()]),
    "backups": Target(_in_a_file(verify_backup, "backup"), (BackupInvalid,), [_one_backup()]),
    "archive files": Target(_archive_file, (HistoryCorrupt,), [_one_archive_file()]),
    "archive owner records": Target(
        decode_owner,
        (HistoryCorrupt,),
        [encode_owner(OwnerRecord(7, True, 1, 2, ("k",), ((3, 4),)))],
    ),
    "archive key rings": _text_target(
        lambda text: KeyRing(text, "a", "p").text, (), '[["a", "p", true, [7]]]'
    ),
    "policy commands": Target(
        lambda data: Policy().after(data, 1), (CommandFailed,), [_POLICY_COMMAND]
    ),
    "policy files": Target(
        decode_memory, (ValueError,), [b'{"replicated": "1\\n", "pending": "", "settings": []}']
    ),
    "archive keys": _text_target(archive_format.parse_key, (), _ARCHIVE_FILE.key),
    "archive settings": _text_target(
        parse_archive, (ConfigurationInvalid,), "s3://bucket/shop?retention=30d", "/mnt/archive"
    ),
    "outboxes": Target(
        _outbox,
        (task_outbox._ParseError,),
        [task_outbox._encode_batch(0, packb([(task_outbox.FORMAT, "o")]))],
    ),
    "outbox records": Target(
        _outbox_records, (task_outbox._ParseError,), [packb([(1, "t", 5, b"done"), (3, 5)])]
    ),
    "results records": Target(
        _results_record,
        (),
        [packb([(0, 7, "c", 6, 8, 9, 9, ["m"], []), (1, 1, 5, [b"1 1", b"r"]), (3, 1, 1)])],
    ),
    "edge configurations": Target(
        _restored(EdgeConfig),
        (CommandFailed, ValueError),
        _one_state(EdgeConfig(), put_command("a/b", b"1")),
    ),
    "scheduler commands": Target(_scheduler_command, (CommandFailed,), _scheduler_commands()),
    "task logs": Target(_restored(TaskLog), (CommandFailed, ValueError), _one_state(TaskLog())),
    "typed state machines": Target(
        _restored(typed_stock.machine),
        (ConfigurationInvalid, ValueError),
        _one_state(typed_stock.machine(), *_TYPED),
    ),
    "typed commands": Target(
        lambda data: typed_stock.machine().apply(data, Stamp(1, 0, NOW_US)),
        (CommandFailed,),
        [*_TYPED, *_TYPED_BUILT_IN],
    ),
    "feed requests": Target(_FEED.machine.query, (CommandFailed,), [_feed_reader(None).request()]),
    "feed cursors": _text_target(_feed_reader, (RequestInvalid,), Consumer().step(_FEED).cursor),
    **{
        f"histories ({name})": Target(_in_a_file(read_file, name), (HistoryError,), [seed])
        for name, seed in HISTORIES.items()
    },
    "cluster files": _text_target(
        lambda text: parse(text, Path("cluster.toml")), (ClusterFileInvalid,), dump(_cluster)
    ),
    "probe answers": Target(
        _probe_answer,
        (
            ConfigurationInvalid,
            formation.FormatInvalid,
            handshake.HandshakeInvalid,
            handshake.HandshakeRefused,
        ),
        [
            handshake.encode_probe_response(formation.encode_response(_ANSWER)),
            handshake.encode_probe(formation.encode_probe(formation.Probe(url="tcp://a:1"))),
        ],
    ),
    "candidate files": _text_target(
        lambda text: formation.decode_candidate(f"{text}\ncrc32 {zlib.crc32(text.encode()):08x}"),
        (formation.FormatInvalid,),
        formation.encode_candidate(formation.Candidate(7, _ANSWER.record)).splitlines()[0],
    ),
    "home files": _text_target(
        lambda text: formation.decode_home(f"{text}\ncrc32 {zlib.crc32(text.encode()):08x}"),
        (formation.FormatInvalid,),
        formation.encode_home(formation.Home("tcp://a:1")).splitlines()[0],
    ),
    "transactions": _text_target(
        parse_transaction,
        (ValueError,),
        '{"if": [{"key": "a", "absent": true}], "then": [{"put": "a", "value": "b"}]}',
    ),
    "large JSON documents": _text_target(
        lambda text: list(parse_json_members(iter(text))),
        (InputInvalid,),
        '{"a": 1.5, "b": {"$text": "c"}}',
    ),
    "tasks": _text_target(
        parse_tasks,
        (ValueError,),
        '{"id": "a", "kind": "k", "payload": "x", "deadline": "+1h", "demand": "0.5"}\n',
    ),
    "gRPC requests": Target(gateway.grpc_body, (RpcError,), gateway.GRPC_BODIES),
    "JSON requests": Target(gateway.json_body, (RpcError,), gateway.JSON_BODIES),
    "gateway connections": Target(gateway.connection, (), gateway.CONNECTIONS),
    "site credentials": _text_target(
        parse_credential,
        (ConfigurationInvalid,),
        SiteCredential("site-7", ("tcp://a:1",), ("site-7/",), "paxos-1").encode(),
    ),
    "server proofs": Target(
        lambda data: (
            server_proof.respond(data, ["5" * 64], b"certificate"),
            server_proof.response_error(data, "5" * 64, b"challenge", b"certificate"),
        ),
        (),
        [b"5" * server_proof.CHALLENGE_BYTES, b"U" + bytes(32)],
    ),
    "durations": _text_target(quantities.parse_duration, (ValueError,), "1h30m", "-5", "2.5s"),
    **{
        f"imports of {name}": _text_target(
            lambda text, name=name: read_entries(text, "", name),  # type: ignore[misc]
            (RequestInvalid,),
            '{"a": {"b": 1.50, "c": {"$text": "x"}}}',
            "a: &x [1, 'b']\nc: *x\n<<: {d: 1}\n",
            "[s]\na = 1_0.5\nb = 'c'\n",
            'key;value\n"a";b\n',
            "export A='b' # c\nB=\"d\\n\"\n",
        )
        for name in FORMATS
    },
}


def run(name: str, data: bytes) -> bool:
    """Return whether a target accepts the bytes. Undeclared exceptions propagate."""
    target = TARGETS[name]
    try:
        target.parse(data)
    except target.declared:
        return False
    return True
