"""Two clients of etcd's API that share no code with the gateway: grpcio, and http.client for JSON.

Both take protobuf requests of the ``aetcd`` package, and return responses and errors as JSON
objects. Every error has the fields ``code`` and ``message``.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection

import grpc
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc
from google.protobuf.json_format import MessageToDict

from tests.gateway.programs import TIMEOUT_S

ROUTES = {
    "Range": "kv/range",
    "Put": "kv/put",
    "DeleteRange": "kv/deleterange",
    "Txn": "kv/txn",
    "Compact": "kv/compaction",
    "LeaseGrant": "lease/grant",
    "LeaseRevoke": "lease/revoke",
    "LeaseKeepAlive": "lease/keepalive",
    "LeaseTimeToLive": "lease/timetolive",
    "LeaseLeases": "lease/leases",
}


def as_json(message) -> dict:
    return MessageToDict(message, preserving_proto_field_name=True)


class GrpcClient:
    def __init__(self, address: str) -> None:
        self._channel = grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)])
        self._kv = rpc_pb2_grpc.KVStub(self._channel)
        self._leases = rpc_pb2_grpc.LeaseStub(self._channel)
        self._watches = rpc_pb2_grpc.WatchStub(self._channel)

    def close(self) -> None:
        self._channel.close()

    def call(self, method: str, request) -> dict:
        call = getattr(self._leases if method.startswith("Lease") else self._kv, method)
        try:
            if method == "LeaseKeepAlive":
                (response,) = call(iter([request]), timeout=TIMEOUT_S)
                return as_json(response)
            return as_json(call(request, timeout=TIMEOUT_S))
        except grpc.RpcError as error:
            return {"code": error.code().value[0], "message": error.details()}

    def watch(self, request) -> Iterator[dict]:
        requests = iter([rpc_pb2.WatchRequest(create_request=request)])
        responses = self._watches.Watch(requests, timeout=TIMEOUT_S)
        try:
            yield from map(as_json, responses)
        finally:
            responses.cancel()


class JsonClient:
    def __init__(self, address: str) -> None:
        self._address = address
        self._connection = HTTPConnection(address, timeout=TIMEOUT_S)

    def close(self) -> None:
        self._connection.close()

    def call(self, method: str, request) -> dict:
        self._connection.request("POST", f"/v3/{ROUTES[method]}", _body(as_json(request)))
        response = self._connection.getresponse()
        document = json.loads(response.read())
        if response.status != 200:
            return document | {"http_status": response.status}
        return document["result"] if method == "LeaseKeepAlive" else document

    def watch(self, request) -> Iterator[dict]:
        with closing(HTTPConnection(self._address, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", "/v3/watch", _body({"create_request": as_json(request)}))
            with connection.getresponse() as response:
                for line in response:
                    yield json.loads(line)["result"]


def _body(document: dict) -> bytes:
    return json.dumps(document).encode()
