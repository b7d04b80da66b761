"""etcd's JSON API over both HTTP versions: routes, streams, errors and lenient parsing."""

from __future__ import annotations

import json

import pytest
import trio
from google.protobuf.json_format import MessageToDict
from hypothesis import given
from hypothesis import strategies as st

from paxos.gateway.wire import json_format, messages
from paxos.gateway.wire.rpc import RpcError, StatusCode
from tests.gateway.wire.peers import PUT, port, put, request
from tests.waiting import until

A = b'{"key":"YQ=="}'
ECHO = b'{"prev_kv":{"key":"YQ=="}}'
FAIL, WAIT = b'"ZmFpbA=="', b'"d2FpdA=="'
GONE = "100% gone\n€"


@pytest.fixture(params=["HTTP/1.1", "HTTP/2"])
def post(request):
    async def post(served, path, body=b"", verb="POST", **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if request.param == "HTTP/1.1":
            lines = [f"{name}: {value}" for name, value in headers.items()]
            answer = await (await served.http1()).call(path, body, *lines, verb=verb)
        else:
            headers |= {":method": verb, "content-type": "text/plain"}
            answer = await (await served.http2()).call(path, body, headers)
        return int(answer.headers[":status"]), bytes(answer.body)

    return post


@pytest.mark.parametrize(
    ("verb", "path", "body", "status", "content"),
    [
        ("POST", "/v3/kv/put", A, 200, ECHO),
        ("POST", "/v3beta/kv/put?x=1", b" " + A + b"\n", 200, ECHO),
        ("POST", "/v3alpha/kv/put", b"", 200, b'{"prev_kv":{}}'),
        ("POST", "/v3/kv/put", b"null", 200, b'{"prev_kv":{}}'),
        ("POST", "/v3/kv/put", b"{", 400, b"unexpected EOF"),
        ("POST", "/v3/kv/put", b"key=a", 400, b"must be a JSON object"),
        ("POST", "/v3/kv/put", A + A, 400, b"got several"),
        ("POST", "/v3/kv/put", b'{"value":"%s"}' % (b"A" * 1400), 429, b"(1053 vs. 1000)"),
        ("POST", "/v3/kv/put", b'{"value":"%s"}' % (b"A" * 900_000), 429, b"larger than max"),
        ("POST", "/v3/kv/lease/revoke", b"{}", 501, b'"code":12'),
        ("POST", "/v3/auth/user/add", b"{}", 501, b'"code":12'),
        ("POST", "/v2/keys", b"{}", 404, b"Not Found"),
        ("GET", "/v3/kv/put", b"", 405, b"Method Not Allowed"),
        ("HEAD", "/version", b"", 405, b""),
        ("GET", "/version", b"", 200, b'{"authority":"here:1"}'),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_json_endpoint_returns_the_expected_http_status_and_body(
    post, verb, path, body, status, content
):
    async with port(request_bytes_max=1000) as served:
        answer = await post(served, path, body, verb)
        assert answer[0] == status and content in answer[1]


async def test_error_bodies_match_etcd(post):
    details = {"grpc_code": 5, "http_code": 404, "message": GONE, "http_status": "Not Found"}
    async with port() as served:
        status, body = await post(served, "/v3/kv/put", b'{"key":%s}' % FAIL)
        assert (status, json.loads(body)) == (404, {"error": GONE, "message": GONE, "code": 5})
        status, body = await post(served, "/v3/election/observe", b'{"name":%s}' % FAIL)
        assert (status, json.loads(body)) == (404, {"error": details})
        status, body = await post(served, "/v3/watch", b'{"create_request":{"key":%s}}' % FAIL)
        lines = [json.loads(line) for line in body.splitlines()]
        assert (status, lines) == (200, [{"result": {"created": True}}, {"error": details}])


async def test_headers_become_metadata_and_a_deadline(post):
    async with port() as served:
        headers = {"authorization": "t", "grpc_metadata_hasleader": "true"}
        assert await post(served, "/v3/kv/put", A, **headers) == (200, ECHO)
        assert (await post(served, "/v3/kv/put", b'{"key":%s}' % WAIT, grpc_timeout="1m"))[0] == 504
        metadata = served.toys.calls[0].metadata
        assert (metadata["authorization"], metadata["hasleader"]) == ("t", "true")


async def test_cross_origin_write_is_rejected(post):
    async with port() as served:
        assert (await post(served, "/v3/kv/put", A, origin="https://example.org"))[0] == 403
        assert served.toys.calls == []
        # After DNS rebinding, the origin equals the host.
        assert (await post(served, "/v3/kv/put", A, origin="http://here:1"))[0] == 403
        assert await post(served, "/v3/kv/put", A) == (200, ECHO)


async def test_stream_sends_one_chunk_per_message_and_keeps_the_connection():
    async with port() as served:
        client = await served.http1()
        answer = await client.call("/v3/lease/keepalive", b'{"ID":1}\n{"ID":"-2"}')
        assert answer.chunks == [b'{"result":{"ID":"1"}}\n', b'{"result":{"ID":"-2"}}\n']
        assert (await client.call("/v3/kv/put", A)).body == ECHO


async def test_stream_responds_while_its_chunked_request_is_still_open():
    async with port() as served:
        socket = await served.connect()
        head = b"POST /v3/lease/keepalive HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n"
        await socket.send_all(head)
        for lease in (1, 2):
            await socket.send_all(b'8\r\n{"ID":%d}\r\n' % lease)
            received = b""
            while b'{"ID":"%d"}' % lease not in received:
                received += await socket.receive_some()


async def test_pipelined_requests_are_answered_in_order_even_after_an_unread_body():
    async with port() as served:
        client = await served.http1()
        requests = [("/v3/kv/put", A), ("/nowhere", bytes(70_000)), ("/v3/kv/put", b"{")] * 2
        await client.socket.send_all(b"".join(request(*each) for each in requests))
        statuses = [(await client.answer()).headers[":status"] for _ in requests]
        assert statuses == ["200", "404", "400"] * 2


async def test_connection_reads_on_after_more_pipelined_requests_than_it_buffers():
    async with port() as served, trio.open_nursery() as nursery:
        client = await served.http1()
        padded = request("/v3/kv/put", A, f"Padding: {'x' * 8000}")
        nursery.start_soon(client.socket.send_all, padded * 40)
        assert [(await client.answer()).body for _ in range(40)] == [ECHO] * 40


async def test_expect_header_gets_a_100_continue_response():
    async with port() as served:
        client = await served.http1()
        await client.socket.send_all(request("/v3/kv/put", A, "Expect: 100-continue")[: -len(A)])
        assert (await client.socket.receive_some()).startswith(b"HTTP/1.1 100")
        await client.socket.send_all(A)
        assert (await client.answer()).body == ECHO


@pytest.mark.parametrize("trailing", [b"", b"\r\n"])
async def test_handler_is_canceled_when_the_http1_client_disconnects(trailing):
    async with port() as served:
        socket = await served.connect()
        await socket.send_all(request("/v3/watch", b'{"create_request":{}}') + trailing)
        await until(lambda: served.toys.waiting)
        await socket.aclose()
        await until(lambda: served.toys.canceled)


async def test_http2_client_may_finish_its_upload_after_an_early_response():
    async with port() as served:
        client = await served.http2()
        stream = client.open("/nowhere", end=False, headers={"content-type": "text/plain"})
        answer = await client.answer(stream)
        await client.ping()
        assert (answer.headers[":status"], answer.reset) == ("404", None)
        assert client.http.streams[stream].outbound_flow_control_window > 100_000_000


async def test_grpc_over_http1_is_rejected_with_the_reason():
    async with port() as served:
        answer = await (await served.http1()).call(PUT, put(), "Content-Type: application/grpc")
        assert answer.headers[":status"] == "505" and b"requires HTTP/2" in answer.body


def test_json_decoder_accepts_all_client_encoding_variants():
    text = {
        "compare": [
            {"key": "_-8=", "target": "MOD", "result": 2, "modRevision": "7", "unknown": [{}]},
            {"key": "/+\n8=\n", "target": 1, "create_revision": 0, "range_end": None},
        ],
        "success": [{"requestRange": {}}, {"request_put": {"lease": 5.0, "prevKv": True}}],
    }
    assert json_format.decode(
        messages.TxnRequest, json.dumps(text).encode()
    ) == messages.TxnRequest(
        compare=[
            {"key": b"\xff\xef", "target": "MOD", "result": "LESS", "mod_revision": 7},
            {"key": b"\xff\xef", "target": "CREATE", "create_revision": 0},
        ],
        success=[{"request_range": {}}, {"request_put": {"lease": 5, "prev_kv": True}}],
    )


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('{"compare":[{"key":"foo"}]}', "illegal base64"),
        ('{"compare":[{"key":"a b c d"}]}', "illegal base64"),
        ('{"compare":[{"key":1}]}', "expected a base64 string"),
        ('{"compare":[{"result":"GRATER"}]}', "EQUAL, GREATER, LESS, NOT_EQUAL"),
        ('{"compare":[{"lease":9223372036854775808}]}', '"lease"'),
        ('{"compare":[{"lease":7.587869e18}]}', "expected an integer"),
        ('{"compare":[{"lease":true}]}', "expected an integer"),
        ('{"compare":{}}', "expected an array"),
        ('{"compare":[1]}', "must be a JSON object"),
        ('{"success":[{"request_put":{"prev_kv":"false"}}]}', "true or false"),
        ('{"success":[{"request_txn":' * 60 + "{}" + "}]}" * 60, "levels deep"),
        ('{"a":' + "[" * 100_000, "not valid JSON"),
    ],
    ids=lambda value: value[:40],
)
def test_decode_rejects_malformed_or_ambiguous_json(text, reason):
    with pytest.raises(RpcError, match=reason) as raised:
        json_format.decode(messages.TxnRequest, text.encode())
    assert raised.value.code == StatusCode.INVALID_ARGUMENT


@pytest.mark.parametrize(
    "message",
    [
        messages.WatchResponse(
            header={"cluster_id": 2**64 - 1},
            watch_id=-1,
            canceled=True,
            cancel_reason="€",
            events=[{"kv": {"key": b"\xff\xef"}}, {"type": "DELETE", "kv": {}}],
        ),
        messages.LeaseTimeToLiveResponse(ID=1, grantedTTL=2, keys=[b"", b"a"]),
        messages.MemberListResponse(members=[{"clientURLs": ["http://a"]}]),
    ],
    ids=lambda message: message.DESCRIPTOR.name,
)
def test_json_encoding_matches_the_protobuf_library(message):
    encoded = json_format.message_to_dict(message)
    assert encoded == MessageToDict(message, preserving_proto_field_name=True)
    assert json_format.decode(type(message), json_format.dump(encoded)) == message


TEXT = st.text('{}"\\a€', max_size=5)
OBJECTS = st.recursive(
    st.dictionaries(TEXT, TEXT, max_size=2),
    lambda inner: st.dictionaries(TEXT, inner, max_size=2),
    max_leaves=4,
)


@pytest.mark.slow
@given(st.lists(OBJECTS, max_size=3), st.integers(1, 9))
def test_json_splitter_handles_arbitrary_chunk_boundaries(objects, step):
    body = " ".join(json.dumps(each, ensure_ascii=False) for each in objects).encode()
    splitter, found = json_format.MessageSplitter(10_000), []
    for start in range(0, len(body), step):
        splitter.buffer += body[start : start + step]
        found += map(json.loads, iter(splitter.take, None))
    assert (found, splitter.buffer) == (objects, b"")


@pytest.mark.parametrize("item", [b"{}", b'""', b"1"])
def test_json_splitter_refuses_a_request_with_too_many_items_before_it_is_decoded(item):
    splitter = json_format.MessageSplitter(4 * 2**20)
    splitter.buffer += b'{"success":[' + b",".join([item] * json_format.DELIMITERS_MAX) + b"]}"
    with pytest.raises(RpcError, match="split it into smaller transactions"):
        splitter.take()


def test_json_splitter_accepts_the_largest_transactions_one_after_another():
    fields = dict.fromkeys(messages.RangeRequest.DESCRIPTOR.fields_by_name, "1")
    text = json.dumps({"success": [{"request_range": fields}] * 5000}).encode()
    splitter = json_format.MessageSplitter(4 * 2**20)
    splitter.buffer += text * 2
    assert [splitter.take(), splitter.take()] == [text, text]
