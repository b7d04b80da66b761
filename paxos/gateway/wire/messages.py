"""The protobuf messages of etcd 3.5 that the gateway uses, under etcd's names.

The classes are built at import from the declarations below, so the project needs no protobuf
compiler and no generated code that is tied to one protobuf release. They live in a private
descriptor pool, which cannot collide with an etcd client library in the same process.
"""

from __future__ import annotations

from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_Field = descriptor_pb2.FieldDescriptorProto
_SCALAR_TYPES = {
    "bool": _Field.TYPE_BOOL,
    "bytes": _Field.TYPE_BYTES,
    "int64": _Field.TYPE_INT64,
    "string": _Field.TYPE_STRING,
    "uint64": _Field.TYPE_UINT64,
}
# Package names are not part of the encoding, so one file holds the messages of all services.
_PROTO_FILE = descriptor_pb2.FileDescriptorProto(name="etcd.proto", package="etcd", syntax="proto3")
_HEADER_FIELD = "ResponseHeader header 1"


def _add_message(
    name: str, fields: str = "", *, oneof: tuple[str, str] = ("", ""), **enums: str
) -> None:
    """Add a message to the file.

    Args:
        name: The name of the message.
        fields: Comma-separated `TYPE NAME NUMBER`. A repeated field has the type `TYPE[]`.
        oneof: The name of a oneof, and its fields in the same notation.
        **enums: Nested enums, each with the names of its values from 0 on.
    """
    message = _PROTO_FILE.message_type.add(name=name)
    for enum, values in enums.items():
        _add_enum_values(message.enum_type.add(name=enum), values)
    for declaration in filter(None, fields.split(",")):
        _add_field(message, declaration)
    if oneof[0]:
        message.oneof_decl.add(name=oneof[0])
        for declaration in oneof[1].split(","):
            _add_field(message, declaration).oneof_index = 0


def _add_enum_values(enum: descriptor_pb2.EnumDescriptorProto, values: str) -> None:
    for number, value in enumerate(values.split()):
        enum.value.add(name=value, number=number)


def _add_field(message: descriptor_pb2.DescriptorProto, declaration: str) -> _Field:
    kind, name, number = declaration.split()
    label = _Field.LABEL_REPEATED if kind.endswith("[]") else _Field.LABEL_OPTIONAL
    field = message.field.add(name=name, number=int(number), label=label)
    kind = kind.removesuffix("[]")
    if kind in _SCALAR_TYPES:
        field.type = _SCALAR_TYPES[kind]
    elif any(enum.name == kind for enum in message.enum_type):
        field.type, field.type_name = _Field.TYPE_ENUM, f".etcd.{message.name}.{kind}"
    elif any(enum.name == kind for enum in _PROTO_FILE.enum_type):
        field.type, field.type_name = _Field.TYPE_ENUM, f".etcd.{kind}"
    else:
        field.type, field.type_name = _Field.TYPE_MESSAGE, f".etcd.{kind}"
    return field


# KV
_add_message(
    "ResponseHeader",
    "uint64 cluster_id 1, uint64 member_id 2, int64 revision 3, uint64 raft_term 4",
)
_add_message(
    "KeyValue",
    "bytes key 1, int64 create_revision 2, int64 mod_revision 3, int64 version 4,"
    " bytes value 5, int64 lease 6",
)
_add_message(
    "RangeRequest",
    "bytes key 1, bytes range_end 2, int64 limit 3, int64 revision 4, SortOrder sort_order 5,"
    " SortTarget sort_target 6, bool serializable 7, bool keys_only 8, bool count_only 9,"
    " int64 min_mod_revision 10, int64 max_mod_revision 11, int64 min_create_revision 12,"
    " int64 max_create_revision 13",
    SortOrder="NONE ASCEND DESCEND",
    SortTarget="KEY VERSION CREATE MOD VALUE",
)
_add_message("RangeResponse", f"{_HEADER_FIELD}, KeyValue[] kvs 2, bool more 3, int64 count 4")
_add_message(
    "PutRequest",
    "bytes key 1, bytes value 2, int64 lease 3, bool prev_kv 4, bool ignore_value 5,"
    " bool ignore_lease 6",
)
_add_message("PutResponse", f"{_HEADER_FIELD}, KeyValue prev_kv 2")
_add_message("DeleteRangeRequest", "bytes key 1, bytes range_end 2, bool prev_kv 3")
_add_message("DeleteRangeResponse", f"{_HEADER_FIELD}, int64 deleted 2, KeyValue[] prev_kvs 3")
_add_message(
    "RequestOp",
    oneof=(
        "request",
        "RangeRequest request_range 1, PutRequest request_put 2,"
        " DeleteRangeRequest request_delete_range 3, TxnRequest request_txn 4",
    ),
)
_add_message(
    "ResponseOp",
    oneof=(
        "response",
        "RangeResponse response_range 1, PutResponse response_put 2,"
        " DeleteRangeResponse response_delete_range 3, TxnResponse response_txn 4",
    ),
)
_add_message(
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
_add_message("TxnRequest", "Compare[] compare 1, RequestOp[] success 2, RequestOp[] failure 3")
_add_message("TxnResponse", f"{_HEADER_FIELD}, bool succeeded 2, ResponseOp[] responses 3")
_add_message("CompactionRequest", "int64 revision 1, bool physical 2")
_add_message("CompactionResponse", _HEADER_FIELD)

# Watch
_add_message("Event", "EventType type 1, KeyValue kv 2, KeyValue prev_kv 3", EventType="PUT DELETE")
_add_message(
    "WatchRequest",
    oneof=(
        "request_union",
        "WatchCreateRequest create_request 1, WatchCancelRequest cancel_request 2,"
        " WatchProgressRequest progress_request 3",
    ),
)
_add_message(
    "WatchCreateRequest",
    "bytes key 1, bytes range_end 2, int64 start_revision 3, bool progress_notify 4,"
    " FilterType[] filters 5, bool prev_kv 6, int64 watch_id 7, bool fragment 8",
    FilterType="NOPUT NODELETE",
)
_add_message("WatchCancelRequest", "int64 watch_id 1")
_add_message("WatchProgressRequest")
_add_message(
    "WatchResponse",
    f"{_HEADER_FIELD}, int64 watch_id 2, bool created 3, bool canceled 4, int64 compact_revision 5,"
    " string cancel_reason 6, bool fragment 7, Event[] events 11",
)

# Lease
_add_message("LeaseGrantRequest", "int64 TTL 1, int64 ID 2")
_add_message("LeaseGrantResponse", f"{_HEADER_FIELD}, int64 ID 2, int64 TTL 3, string error 4")
_add_message("LeaseRevokeRequest", "int64 ID 1")
_add_message("LeaseRevokeResponse", _HEADER_FIELD)
_add_message("LeaseKeepAliveRequest", "int64 ID 1")
_add_message("LeaseKeepAliveResponse", f"{_HEADER_FIELD}, int64 ID 2, int64 TTL 3")
_add_message("LeaseTimeToLiveRequest", "int64 ID 1, bool keys 2")
_add_message(
    "LeaseTimeToLiveResponse",
    f"{_HEADER_FIELD}, int64 ID 2, int64 TTL 3, int64 grantedTTL 4, bytes[] keys 5",
)
_add_message("LeaseLeasesRequest")
_add_message("LeaseStatus", "int64 ID 1")
_add_message("LeaseLeasesResponse", f"{_HEADER_FIELD}, LeaseStatus[] leases 2")

# Lock and Election
_add_message("LockRequest", "bytes name 1, int64 lease 2")
_add_message("LockResponse", f"{_HEADER_FIELD}, bytes key 2")
_add_message("UnlockRequest", "bytes key 1")
_add_message("UnlockResponse", _HEADER_FIELD)
_add_message("LeaderKey", "bytes name 1, bytes key 2, int64 rev 3, int64 lease 4")
_add_message("CampaignRequest", "bytes name 1, int64 lease 2, bytes value 3")
_add_message("CampaignResponse", f"{_HEADER_FIELD}, LeaderKey leader 2")
_add_message("ProclaimRequest", "LeaderKey leader 1, bytes value 2")
_add_message("ProclaimResponse", _HEADER_FIELD)
_add_message("LeaderRequest", "bytes name 1")
_add_message("LeaderResponse", f"{_HEADER_FIELD}, KeyValue kv 2")
_add_message("ResignRequest", "LeaderKey leader 1")
_add_message("ResignResponse", _HEADER_FIELD)

# Cluster, Maintenance and Auth
_add_enum_values(_PROTO_FILE.enum_type.add(name="AlarmType"), "NONE NOSPACE CORRUPT")
_add_message(
    "Member",
    "uint64 ID 1, string name 2, string[] peerURLs 3, string[] clientURLs 4, bool isLearner 5",
)
_add_message("MemberListRequest", "bool linearizable 1")
_add_message("MemberListResponse", f"{_HEADER_FIELD}, Member[] members 2")
_add_message("StatusRequest")
_add_message(
    "StatusResponse",
    f"{_HEADER_FIELD}, string version 2, int64 dbSize 3, uint64 leader 4, uint64 raftIndex 5,"
    " uint64 raftTerm 6, uint64 raftAppliedIndex 7, string[] errors 8, int64 dbSizeInUse 9,"
    " bool isLearner 10",
)
_add_message(
    "AlarmRequest",
    "AlarmAction action 1, uint64 memberID 2, AlarmType alarm 3",
    AlarmAction="GET ACTIVATE DEACTIVATE",
)
_add_message("AlarmMember", "uint64 memberID 1, AlarmType alarm 2")
_add_message("AlarmResponse", f"{_HEADER_FIELD}, AlarmMember[] alarms 2")
_add_message("AuthenticateRequest", "string name 1, string password 2")
_add_message("AuthenticateResponse", f"{_HEADER_FIELD}, string token 2")

_POOL = descriptor_pool.DescriptorPool()
_POOL.Add(_PROTO_FILE)


def _message_class(name: str) -> Any:
    return message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"etcd.{name}"))


ResponseHeader = _message_class("ResponseHeader")
KeyValue = _message_class("KeyValue")
RangeRequest = _message_class("RangeRequest")
RangeResponse = _message_class("RangeResponse")
PutRequest = _message_class("PutRequest")
PutResponse = _message_class("PutResponse")
DeleteRangeRequest = _message_class("DeleteRangeRequest")
DeleteRangeResponse = _message_class("DeleteRangeResponse")
RequestOp = _message_class("RequestOp")
ResponseOp = _message_class("ResponseOp")
Compare = _message_class("Compare")
TxnRequest = _message_class("TxnRequest")
TxnResponse = _message_class("TxnResponse")
CompactionRequest = _message_class("CompactionRequest")
CompactionResponse = _message_class("CompactionResponse")
Event = _message_class("Event")
WatchRequest = _message_class("WatchRequest")
WatchCreateRequest = _message_class("WatchCreateRequest")
WatchCancelRequest = _message_class("WatchCancelRequest")
WatchProgressRequest = _message_class("WatchProgressRequest")
WatchResponse = _message_class("WatchResponse")
LeaseGrantRequest = _message_class("LeaseGrantRequest")
LeaseGrantResponse = _message_class("LeaseGrantResponse")
LeaseRevokeRequest = _message_class("LeaseRevokeRequest")
LeaseRevokeResponse = _message_class("LeaseRevokeResponse")
LeaseKeepAliveRequest = _message_class("LeaseKeepAliveRequest")
LeaseKeepAliveResponse = _message_class("LeaseKeepAliveResponse")
LeaseTimeToLiveRequest = _message_class("LeaseTimeToLiveRequest")
LeaseTimeToLiveResponse = _message_class("LeaseTimeToLiveResponse")
LeaseLeasesRequest = _message_class("LeaseLeasesRequest")
LeaseStatus = _message_class("LeaseStatus")
LeaseLeasesResponse = _message_class("LeaseLeasesResponse")
LockRequest = _message_class("LockRequest")
LockResponse = _message_class("LockResponse")
UnlockRequest = _message_class("UnlockRequest")
UnlockResponse = _message_class("UnlockResponse")
LeaderKey = _message_class("LeaderKey")
CampaignRequest = _message_class("CampaignRequest")
CampaignResponse = _message_class("CampaignResponse")
ProclaimRequest = _message_class("ProclaimRequest")
ProclaimResponse = _message_class("ProclaimResponse")
LeaderRequest = _message_class("LeaderRequest")
LeaderResponse = _message_class("LeaderResponse")
ResignRequest = _message_class("ResignRequest")
ResignResponse = _message_class("ResignResponse")
Member = _message_class("Member")
MemberListRequest = _message_class("MemberListRequest")
MemberListResponse = _message_class("MemberListResponse")
StatusRequest = _message_class("StatusRequest")
StatusResponse = _message_class("StatusResponse")
AlarmRequest = _message_class("AlarmRequest")
AlarmMember = _message_class("AlarmMember")
AlarmResponse = _message_class("AlarmResponse")
AuthenticateRequest = _message_class("AuthenticateRequest")
AuthenticateResponse = _message_class("AuthenticateResponse")
