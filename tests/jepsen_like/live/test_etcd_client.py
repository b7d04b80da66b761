"""The outcomes that the etcd client of live runs records, against a scripted HTTP server."""

from __future__ import annotations

import json
from base64 import b64encode
from contextlib import closing
from random import Random

import h11
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from jepsen_like.live.etcd_client import EtcdExecutor, WatchStreamCache
from jepsen_like.live.generator import Op
from paxos.testing.processes import free_base_port

WRITE = Op(1, 0, "write", "k0", 7)
READ = Op(2, 0, "read", "k0", None)
STREAM = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def watch(after):
    return Op(3, 0, "watch", None, {"from": after, "keys": None})


def response(status, document):
    body = json.dumps(document).encode()
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


def chunk(**result):
    line = json.dumps({"result": result}).encode() + b"\n"
    return b"%x\r\n%s\r\n" % (len(line), line)


def event(revision):
    key, value = (b64encode(each).decode() for each in (b"txn/a", b"5"))
    return chunk(events=[{"kv": {"key": key, "value": value, "mod_revision": str(revision)}}])


class ScriptedServer:
    """A client and its server. Each connection gets the next reply, and then stays open."""

    def __init__(self, replies):
        self.replies = list(replies)
        self.requests = []
        self.streams = []

    async def serve(self, stream):
        http, body = h11.Connection(h11.SERVER), b""
        while not isinstance(part := http.next_event(), h11.EndOfMessage):
            if part is h11.NEED_DATA:
                http.receive_data(await stream.receive_some())
            elif isinstance(part, h11.Data):
                body += part.data
        self.requests.append(json.loads(body))
        self.streams.append(stream)
        if (reply := self.replies.pop(0)) is not None:
            await stream.send_all(reply)
            await trio.sleep_forever()

    def run(self, scenario, timeout_s=60.0):
        async def main():
            async with trio.open_nursery() as nursery:
                listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
                await nursery.start(trio.serve_listeners, self.serve, listeners)
                addresses = [listeners[0].socket.getsockname()]
                with (
                    closing(WatchStreamCache()) as stream,
                    closing(EtcdExecutor(addresses, stream, lambda: timeout_s, Random(1))) as asker,
                ):
                    result = await scenario(asker)
                nursery.cancel_scope.cancel()
            return result

        return trio.run(main)


@pytest.mark.parametrize(
    ("reply", "outcome"),
    [
        (response(503, {"code": 14, "message": "etcdserver: no leader"}), "fail"),
        (response(403, {"code": 7, "message": "etcdserver: permission denied"}), "fail"),
        (response(503, {"code": 14, "message": "etcdserver: request timed out"}), "info"),
        (response(500, {"code": 13, "message": "internal error"}), "info"),
        (None, "info"),
    ],
    ids=["no leader", "denied", "timed out", "internal", "connection closed"],
)
def test_error_always_fails_a_read_but_fails_a_write_only_if_definitely_not_applied(reply, outcome):
    assert ScriptedServer([reply]).run(lambda asker: asker.execute(WRITE)).type == outcome
    assert ScriptedServer([reply]).run(lambda asker: asker.execute(READ)).type == "fail"


def test_timed_out_write_has_an_unknown_outcome():
    ending = ScriptedServer([b""]).run(lambda asker: asker.execute(WRITE), timeout_s=0.01)
    assert (ending.type, ending.error) == ("info", "timed out")


def test_write_that_no_gateway_accepts_fails():
    asker = EtcdExecutor(
        [("127.0.0.1", free_base_port(1))], WatchStreamCache(), lambda: 60.0, Random(1)
    )
    ending = trio.run(asker.execute, WRITE)
    assert (ending.type, ending.error) == ("fail", "no gateway accepts connections")


def test_response_without_a_header_is_reported_as_invalid():
    ending = ScriptedServer([response(200, {})]).run(lambda asker: asker.execute(WRITE))
    assert (ending.type, ending.is_invalid_response) == ("info", True)


def test_watch_reuses_its_stream_and_resumes_after_a_disconnect():
    script = ScriptedServer([STREAM + chunk(created=True) + event(4), STREAM + event(9)])

    async def scenario(asker):
        endings = [await asker.execute(watch(0))]
        await wait_all_tasks_blocked()  # the server may not have returned from its own send yet
        await script.streams[0].send_all(event(6))
        await script.streams[0].aclose()
        return endings + [await asker.execute(watch(after)) for after in (4, 6, 6)]

    endings = script.run(scenario)
    assert [each.type for each in endings] == ["ok", "ok", "fail", "ok"]
    assert [each.value.get("through") for each in endings] == [4, 6, None, 9]
    assert [each["create_request"]["start_revision"] for each in script.requests] == ["1", "7"]


def test_watch_of_compacted_revisions_is_recorded_as_compacted():
    script = ScriptedServer(
        [STREAM + chunk(created=True) + chunk(canceled=True, compact_revision="8")]
    )
    ending = script.run(lambda asker: asker.execute(watch(0)))
    assert ending.value == {"events": [], "through": None, "compacted": True}
