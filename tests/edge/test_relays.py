"""Edges behind a relay, including the detection of changes that the relay altered or withheld."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import trio
from trio.testing import trio_test

import paxos
from paxos import cluster, service
from paxos.cluster.credentials import transports_of
from paxos.core.errors import ConfigurationInvalid
from paxos.edge import data_directory, digest_check, follower
from paxos.edge.site import open_edge
from paxos.testing.processes import free_base_port
from tests.edge.loopback import ANY_PORT, SCOPE, Cluster, edge_client, has_value, wait_for_value
from tests.waiting import until


@pytest.fixture
def passage(monkeypatch: pytest.MonkeyPatch) -> str:
    """Shorten the digest check interval, and return a URL for the relay proxy."""
    monkeypatch.setattr(follower, "POLL_INTERVAL_S", 0.2)
    monkeypatch.setattr(follower, "VERIFY_INTERVAL_S", 0.2)
    monkeypatch.setattr(digest_check, "CATCH_UP_TIMEOUT_S", 2.0)
    return f"tcp://127.0.0.1:{free_base_port(1)}"


@pytest.mark.slow
@pytest.mark.parametrize("liar", ["Honest", "Alters", "LeavesOut", "HoldsBack", "Invents"])
@trio_test
async def test_faulty_relay_is_detected_and_bypassed(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    passage: str,
    liar: str,
) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        monkeypatch.setattr(
            data_directory, "EDGE_MACHINE_CLASS", f"tests.edge.faulty_relays:{liar}"
        )
        opening = open_edge(
            [main.url], tmp_path / "relay", scope=SCOPE, listen=ANY_PORT, pass_on=passage
        )
        async with opening:
            monkeypatch.setattr(
                data_directory, "EDGE_MACHINE_CLASS", "statemachines.config_copy:ConfigCopy"
            )
            async with edge_client(main.url, tmp_path / "edge", via=passage) as edge:
                assert await has_value(edge, "site-7/fps", 25)
                for value in (30, 35):
                    await client.config.put("site-7/fps", value)
                    await until(partial(has_value, edge, "site-7/fps", value))
    assert ("the relay was wrong" in caplog.text) == (liar != "Honest")


@pytest.mark.slow
@trio_test
async def test_restarted_edge_with_a_fabricated_revision_resynchronizes_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, passage: str
) -> None:
    monkeypatch.setattr(follower, "VERIFY_INTERVAL_S", 3600.0)  # the faulty relay stays undetected
    main = Cluster(tmp_path / "cluster")
    async with main.up() as client:
        await client.config.put("site-7/fps", 25)
        monkeypatch.setattr(
            data_directory, "EDGE_MACHINE_CLASS", "tests.edge.faulty_relays:InventsWithNews"
        )
        opening = open_edge(
            [main.url], tmp_path / "relay", scope=SCOPE, listen=ANY_PORT, pass_on=passage
        )
        async with opening:
            monkeypatch.setattr(
                data_directory, "EDGE_MACHINE_CLASS", "statemachines.config_copy:ConfigCopy"
            )
            async with edge_client(main.url, tmp_path / "edge", via=passage) as edge:
                assert await has_value(edge, "site-7/fps", 25)
                await client.config.put("site-7/fps", 30)
                await wait_for_value(edge, "site-7/fps", "99")
        caplog.clear()
        caplog.set_level("INFO", "paxos")
        async with edge_client(main.url, tmp_path / "edge") as edge:
            await wait_for_value(edge, "site-7/fps", 30)
            await client.config.put("site-7/fps", 35)
            await wait_for_value(edge, "site-7/fps", 35)
    assert caplog.text.count("copy brought up to date") == 1


@pytest.mark.slow
@trio_test
async def test_edge_behind_a_relay_authenticates_to_a_tls_cluster(
    tmp_path: Path, passage: str
) -> None:
    file = cluster.bootstrap_cluster(
        tmp_path / "cluster",
        replicas=1,
        machines={"config": "statemachines.edge_config:EdgeConfig"},
        transport="ws",
        base_port=free_base_port(1),
        secure=True,
    )
    shown = transports_of(file)
    async with (
        paxos.open_node(file, 1, transport_for=transports_of(file, 1)),
        service.open_client(file, transport_for=shown) as client,
    ):
        await client.config.put("site-7/fps", 25)
        async with (
            open_edge(
                file,
                tmp_path / "relay",
                scope=SCOPE,
                listen=ANY_PORT,
                pass_on=passage,
                transport_for=shown,
            ),
            open_edge(
                file,
                tmp_path / "edge",
                scope=SCOPE,
                listen=ANY_PORT,
                via=passage,
                transport_for=shown,
            ) as edge,
            service.open_client([edge.url]) as local,
        ):
            await local.config.put("site-7/fps", 30)
            await until(lambda: has_value(client, "site-7/fps", 30))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_", "answer"),
    [
        (
            b"CONNECT nowhere.invalid:1 HTTP/1.1\r\nHost: a\r\n\r\n",
            b"502 Not a known replica",
        ),
        (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", b"502 Not a known replica"),
        (b"\x00\x00\x00\x05hello\r\n\r\n", b""),
    ],
)
@trio_test
async def test_relay_proxy_rejects_requests_that_do_not_target_a_replica(
    tmp_path: Path, passage: str, request_: bytes, answer: bytes
) -> None:
    main = Cluster(tmp_path / "cluster")
    async with main.up():
        opening = open_edge(
            [main.url], tmp_path / "relay", scope=SCOPE, listen=ANY_PORT, pass_on=passage
        )
        async with opening:
            stream = await trio.open_tcp_stream("127.0.0.1", int(passage.rpartition(":")[2]))
            async with stream:
                await stream.send_all(request_)
                assert answer in await stream.receive_some()


@trio_test
async def test_edge_as_upstream_and_relay_without_tcp_listener_are_rejected(
    tmp_path: Path, passage: str, caplog: pytest.LogCaptureFixture
) -> None:
    main = Cluster(tmp_path / "cluster")
    async with (
        main.up(),
        open_edge([main.url], tmp_path / "1", scope=SCOPE, listen=ANY_PORT) as one,
        trio.open_nursery() as nursery,
    ):

        async def follow() -> None:
            async with open_edge([one.url], tmp_path / "2", scope=SCOPE, listen=ANY_PORT):
                pytest.fail("it followed an edge as if that were a replica")

        nursery.start_soon(follow)
        await until(lambda: "is an edge, not a replica" in caplog.text)
        nursery.cancel_scope.cancel()
    with pytest.raises(ConfigurationInvalid, match="needs an edge that listens on tcp://"):
        async with open_edge(
            [main.url], tmp_path / "3", scope=SCOPE, listen="ws://127.0.0.1:0", pass_on=passage
        ):
            pass
