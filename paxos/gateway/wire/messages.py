"""The protobuf messages of etcd 3.5 that the gateway uses, under etcd's names.

The classes are built at import from the declarations below, so the project needs no protobuf
compiler and no generated code that is tied to one protobuf release. They live in a private
descriptor pool, which cannot collide with an etcd client library in the same process.
"""

from __future__ import annotations

from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_Field = descriptor_pb2.FieldDescriptorProto
_SCALARS = {
    "bool": _Field.TYPE_BOOL,
    "bytes": _Field.TYPE_BYTES,
    "int64": _Field.TYPE_INT64,
    "string": _Field.TYPE_STRING,
    "uint64": _Field.TYPE_UINT64,
}
# Package names are not part of the encoding, so one file holds the messages of all services.
_FILE = descriptor_pb2.FileDescriptorProto(name="etcd.proto", package="etcd", syntax="proto3")
_HEADER = "ResponseHeader header 1"


def _declare(
    name: str, fields: str = "", *, oneof: tuple[str, str] = ("", ""), **enums: str
) -> None:
    """Add a message to the file.

    Args:
        name: The name of the message.
        fields: Comma-separated `TYPE NAME NUMBER`. A repeated field has the type `TYPE[]`.
        oneof: The name of a oneof, and its fields in the same notation.
        **enums: Nested enums, each with the names of its values from 0 on.
    """
    message = _FILE.message_type.add(name=name)
    for enum, values in enums.items():
        _add_values(message.enum_type.add(name=enum), values)
    for declaration in filter(None, fields.split(",")):
        _add_field(message, declaration)
    if oneof[0]:
        message.oneof_decl.add(name=oneof[0])
        for declaration in oneof[1].split(","):
            _add_field(message, declaration).oneof_index = 0


def _add_values(enum: descriptor_pb2.EnumDescriptorProto, values: str) -> None:
    for number, value in enumerate(values.split()):
        enum.value.add(name=value, number=number)


def _add_field(message: descriptor_pb2.DescriptorProto, declaration: str) -> _Field:
    kind, name, number = declaration.split()
    label = _Field.LABEL_REPEATED if kind.endswith("[]") else _Field.LABEL_OPTIONAL
    field = message.field.add(name=name, number=int(number), label=label)
    kind = kind.removesuffix("[]")
    if kind in _SCALARS:
        field.type = _SCALARS[kind]
    elif any(enum.name == kind for enum in message.enum_type):
        field.type, field.type_name = _Field.TYPE_ENUM, f".etcd.{message.name}.{kind}"
    elif any(enum.name == kind for enum in _FILE.enum_type):
        field.type, field.type_name = _Field.TYPE_ENUM, f".etcd.{kind}"
    else:
        field.type, field.type_name = _Field.TYPE_MESSAGE, f".etcd.{kind}"
    return field


# KV
_declare(
    "ResponseHeader",
    "uint64 cluster_id 1, uint64 member_id 2, int64 revision 3, uint64 raft_term 4",
)
_declare(
    "KeyValue",
    "bytes key 1, int64 create_revision 2, int64 mod_revision 3, int64 version 4,"
    " bytes value 5, int64 lease 6",
)
_declare(
    "RangeRequest",
    "bytes key 1, bytes range_end 2, int64 limit 3, int64 revision 4, SortOrder sort_order 5,"
    " SortTarget sort_target 6, bool serializable 7, bool keys_only 8, bool count_only 9,"
    " int64 min_mod_revision 10, int64 max_mod_revision 11, int64 min_create_revision 12,"
    " int64 max_create_revision 13",
    SortOrder="NONE ASCEND DESCEND",
    SortTarget="KEY VERSION CREATE MOD VALUE",
)
_declare("RangeResponse", f"{_HEADER}, KeyValue[] kvs 2, bool more 3, int64 count 4")
_declare(
    "PutRequest",
    "bytes key 1, bytes value 2, int64 lease 3, bool prev_kv 4, bool ignore_value 5,"
    " bool ignore_lease 6",
)
_declare("PutResponse", f"{_HEADER}, KeyValue prev_kv 2")
_declare("DeleteRangeRequest", "bytes key 1, bytes range_end 2, bool prev_kv 3")
_declare("DeleteRangeResponse", f"{_HEADER}, int64 deleted 2, KeyValue[] prev_kvs 3")
_declare(
    "RequestOp",
    oneof=(
        "request",
        "RangeRequest request_range 1, PutRequest request_put 2,"
        " DeleteRangeRequest request_delete_range 3, TxnRequest request_txn 4",
    ),
)
_declare(
    "ResponseOp",
    oneof=(
        "response",
        "RangeResponse response_range 1, PutResponse response_put 2,"
        " DeleteRangeResponse response_delete_range 3, TxnResponse response_txn 4",
    ),
)
_declare(
    "Compare",
    "CompareResult result 1, CompareTarget target 2, bytes key 3, bytes range_end 64",
    oneof=(
        "target_union",
        "int64 version 4, int64 create_revision 5, int64 mod_revision 6, bytes value 7,"
        " int64 lease 8",
    ),
    CompareResult="EQUAL GREATER LESS NOT_EQUAL",
    CompareTarget="VERSION CREATE MOD VALUE LEASE",
)
_declare("TxnRequest", "Compare[] compare 1, RequestOp[] success 2, RequestOp[] failure 3")
_declare("TxnResponse", f"{_HEADER}, bool succeeded 2, ResponseOp[] responses 3")
_declare("CompactionRequest", "int64 revision 1, bool physical 2")
_declare("CompactionResponse", _HEADER)

# Watch
_declare("Event", "EventType type 1, KeyValue kv 2, KeyValue prev_kv 3", EventType="PUT DELETE")
_declare(
    "WatchRequest",
    oneof=(
        "request_union",
        "WatchCreateRequest create_request 1, WatchCancelRequest cancel_request 2,"
        " WatchProgressRequest progress_request 3",
    ),
)
_declare(
    "WatchCreateRequest",
    "bytes key 1, bytes range_end 2, int64 start_revision 3, bool progress_notify 4,"
    " FilterType[] filters 5, bool prev_kv 6, int64 watch_id 7, bool fragment 8",
    FilterType="NOPUT NODELETE",
)
_declare("WatchCancelRequest", "int64 watch_id 1")
_declare("WatchProgressRequest")
_declare(
    "WatchResponse",
    f"{_HEADER}, int64 watch_id 2, bool created 3, bool canceled 4, int64 compact_revision 5,"
    " string cancel_reason 6, bool fragment 7, Event[] events 11",
)

# Lease
_declare("LeaseGrantRequest", "int64 TTL 1, int64 ID 2")
_declare("LeaseGrantResponse", f"{_HEADER}, int64 ID 2, int64 TTL 3, string error 4")
_declare("LeaseRevokeRequest", "int64 ID 1")
_declare("LeaseRevokeResponse", _HEADER)
_declare("LeaseKeepAliveRequest", "int64 ID 1")
_declare("LeaseKeepAliveResponse", f"{_HEADER}, int64 ID 2, int64 TTL 3")
_declare("LeaseTimeToLiveRequest", "int64 ID 1, bool keys 2")
_declare(
    "LeaseTimeToLiveResponse",
    f"{_HEADER}, int64 ID 2, int64 TTL 3, int64 grantedTTL 4, bytes[] keys 5",
)
_declare("LeaseLeasesRequest")
_declare("LeaseStatus", "int64 ID 1")
_declare("LeaseLeasesResponse", f"{_HEADER}, LeaseStatus[] leases 2")

# Lock and Election
_declare("LockRequest", "bytes name 1, int64 lease 2")
_declare("LockResponse", f"{_HEADER}, bytes key 2")
_declare("UnlockRequest", "bytes key 1")
_declare("UnlockResponse", _HEADER)
_declare("LeaderKey", "bytes name 1, bytes key 2, int64 rev 3, int64 lease 4")
_declare("CampaignRequest", "bytes name 1, int64 lease 2, bytes value 3")
_declare("CampaignResponse", f"{_HEADER}, LeaderKey leader 2")
_declare("ProclaimRequest", "LeaderKey leader 1, bytes value 2")
_declare("ProclaimResponse", _HEADER)
_declare("LeaderRequest", "bytes name 1")
_declare("LeaderResponse", f"{_HEADER}, KeyValue kv 2")
_declare("ResignRequest", "LeaderKey leader 1")
_declare("ResignResponse", _HEADER)

# Cluster, Maintenance and Auth
_add_values(_FILE.enum_type.add(name="AlarmType"), "NONE NOSPACE CORRUPT")
_declare(
    "Member",
    "uint64 ID 1, string name 2, string[] peerURLs 3, string[] clientURLs 4, bool isLearner 5",
)
_declare("MemberListRequest", "bool linearizable 1")
_declare("MemberListResponse", f"{_HEADER}, Member[] members 2")
_declare("StatusRequest")
_declare(
    "StatusResponse",
    f"{_HEADER}, string version 2, int64 dbSize 3, uint64 leader 4, uint64 raftIndex 5,"
    " uint64 raftTerm 6, uint64 raftAppliedIndex 7, string[] errors 8, int64 dbSizeInUse 9,"
    " bool isLearner 10",
)
_declare(
    "AlarmRequest",
    "AlarmAction action 1, uint64 memberID 2, AlarmType alarm 3",
    AlarmAction="GET ACTIVATE DEACTIVATE",
)
_declare("AlarmMember", "uint64 memberID 1, AlarmType alarm 2")
_declare("AlarmResponse", f"{_HEADER}, AlarmMember[] alarms 2")
_declare("AuthenticateRequest", "string name 1, string password 2")
_declare("AuthenticateResponse", f"{_HEADER}, string token 2")

_POOL = descriptor_pool.DescriptorPool()
_POOL.Add(_FILE)


def _class(name: str) -> Any:
    return message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"etcd.{name}"))


ResponseHeader = _class("ResponseHeader")
KeyValue = _class("KeyValue")
RangeRequest = _class("RangeRequest")
RangeResponse = _class("RangeResponse")
PutRequest = _class("PutRequest")
PutResponse = _class("PutResponse")
DeleteRangeRequest = _class("DeleteRangeRequest")
DeleteRangeResponse = _class("DeleteRangeResponse")
RequestOp = _class("RequestOp")
ResponseOp = _class("ResponseOp")
Compare = _class("Compare")
TxnRequest = _class("TxnRequest")
TxnResponse = _class("TxnResponse")
CompactionRequest = _class("CompactionRequest")
CompactionResponse = _class("CompactionResponse")
Event = _class("Event")
WatchRequest = _class("WatchRequest")
WatchCreateRequest = _class("WatchCreateRequest")
WatchCancelRequest = _class("WatchCancelRequest")
WatchProgressRequest = _class("WatchProgressRequest")
WatchResponse = _class("WatchResponse")
LeaseGrantRequest = _class("LeaseGrantRequest")
LeaseGrantResponse = _class("LeaseGrantResponse")
LeaseRevokeRequest = _class("LeaseRevokeRequest")
LeaseRevokeResponse = _class("LeaseRevokeResponse")
LeaseKeepAliveRequest = _class("LeaseKeepAliveRequest")
LeaseKeepAliveResponse = _class("LeaseKeepAliveResponse")
LeaseTimeToLiveRequest = _class("LeaseTimeToLiveRequest")
LeaseTimeToLiveResponse = _class("LeaseTimeToLiveResponse")
LeaseLeasesRequest = _class("LeaseLeasesRequest")
LeaseStatus = _class("LeaseStatus")
LeaseLeasesResponse = _class("LeaseLeasesResponse")
LockRequest = _class("LockRequest")
LockResponse = _class("LockResponse")
UnlockRequest = _class("UnlockRequest")
UnlockResponse = _class("UnlockResponse")
LeaderKey = _class("LeaderKey")
CampaignRequest = _class("CampaignRequest")
CampaignResponse = _class("CampaignResponse")
ProclaimRequest = _class("ProclaimRequest")
ProclaimResponse = _class("ProclaimResponse")
LeaderRequest = _class("LeaderRequest")
LeaderResponse = _class("LeaderResponse")
ResignRequest = _class("ResignRequest")
ResignResponse = _class("ResignResponse")
Member = _class("Member")
MemberListRequest = _class("MemberListRequest")
MemberListResponse = _class("MemberListResponse")
StatusRequest = _class("StatusRequest")
StatusResponse = _class("StatusResponse")
AlarmRequest = _class("AlarmRequest")
AlarmMember = _class("AlarmMember")
AlarmResponse = _class("AlarmResponse")
AuthenticateRequest = _class("AuthenticateRequest")
AuthenticateResponse = _class("AuthenticateResponse")
