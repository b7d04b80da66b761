"""Our tables of messages and methods equal the protobuf descriptors inside etcd and aetcd."""

from __future__ import annotations

import re
import shutil
import zlib
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from paxos.gateway.wire import messages
from paxos.gateway.wire.methods import METHODS

OURS = FileDescriptorProto.FromString(messages.KeyValue.DESCRIPTOR.file.serialized_pb)
GZIP_HEADER = b"\x1f\x8b\x08\0\0\0\0\0\x02\xff"
FILE_NAME = re.compile(rb"\n.(rpc|kv|v3lock|v3election)\.proto", re.DOTALL)


@pytest.fixture(scope="module")
def etcd():
    """The descriptors that Go's generated code embeds, compressed, in the etcd binary."""
    path = shutil.which("etcd") or pytest.skip("needs etcd: apt install etcd-server")
    parts = Path(path).read_bytes().split(GZIP_HEADER)[1:]
    found = [zlib.decompressobj(-zlib.MAX_WBITS).decompress(part) for part in parts]
    return [FileDescriptorProto.FromString(each) for each in found if FILE_NAME.match(each)]


def short(type_name):
    return type_name.rpartition(".")[2]


def values(enums):
    return {each.name: {value.name: value.number for value in each.value} for each in enums}


def shapes(files):
    found = {}
    for file in files:
        found |= values(file.enum_type)
        for message in file.message_type:
            found[message.name] = values(message.enum_type) | {
                each.name: (
                    (each.number, each.type, each.label, short(each.type_name)),
                    each.HasField("oneof_index") and message.oneof_decl[each.oneof_index].name,
                )
                for each in message.field
            }
    return found


def test_protobuf_messages_match_the_etcd_server(etcd):
    ours, theirs = shapes([OURS]), shapes(etcd)
    # etcd 3.4 lacks this field.
    theirs["MemberListRequest"].setdefault(
        "linearizable", ours["MemberListRequest"]["linearizable"]
    )
    assert ours == {name: theirs[name] for name in ours}


def test_protobuf_messages_match_an_etcd_3_5_client():
    rpc = pytest.importorskip("aetcd.rpc", reason="aetcd is in the extra `dev`")
    modules = rpc.rpc_pb2, rpc.kv_pb2
    theirs = shapes(
        FileDescriptorProto.FromString(each.DESCRIPTOR.serialized_pb) for each in modules
    )
    shared = {name: shape for name, shape in shapes([OURS]).items() if name in theirs}
    assert len(shared) > 40  # it has no Lock and Election services
    assert shared == {name: theirs[name] for name in shared}


def test_methods_and_routes_match_the_etcd_server(etcd):
    theirs = {
        f"/{file.package}.{service.name}/{method.name}": method
        for file in etcd
        for service in file.service
        for method in service.method
    }
    for ours in METHODS:
        method = theirs[ours.path]
        routes = re.findall(r"/v3/([a-z/]+)", method.options.SerializeToString().decode("latin-1"))
        assert ours.request.DESCRIPTOR.name == short(method.input_type)
        assert ours.streams_requests == method.client_streaming
        assert ours.streams_responses == method.server_streaming
        assert sorted(ours.routes) == sorted(routes)
