"""A timed-out call reports its request ID, and ``client.explain`` gives that request's state."""

from __future__ import annotations

from typing import Any

import pytest
import trio

import paxos


@pytest.mark.usefixtures("autojump_clock")
async def test_timeout_error_has_a_request_id_that_explain_accepts(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster, cluster.client() as client:
        assert (await client.explain()).state == "waiting"
        await cluster.start()
        done = await client.submit(ledger_name, b"x")
        leader = await cluster.leader()
        await cluster.kill(*(node for node in cluster.file.urls if node != leader))
        with pytest.raises(paxos.OutcomeUnknown, match=r"request 1\.2: it was sent") as error:
            await client.submit(ledger_name, b"y", timeout=0.2)
        assert error.value.request == "1.2"
        explained = await client.explain(error.value.request)
        assert (explained.state, explained.slot) == ("waiting", done.slot + 1)
        assert explained.waiting is not None
        assert explained.waiting["voted"] == [leader]
        assert "needs 2 votes" in str(explained)
        assert (await client.explain("1.1")).state == "done"
        with pytest.raises(ValueError, match="is not a request name"):
            await client.explain("1")


@pytest.mark.usefixtures("autojump_clock")
async def test_explain_defaults_to_the_oldest_pending_request(
    memory_cluster: Any, ledger_name: str
) -> None:
    async with memory_cluster() as cluster, cluster.client() as client:
        await cluster.start()
        await client.submit(ledger_name, b"x")
        leader = await cluster.leader()
        await cluster.kill(*(node for node in cluster.file.urls if node != leader))
        ended: list[object] = []
        client.submit_nowait(ledger_name, [b"y", b"z"], lambda *each: ended.append(each))
        await trio.sleep(0.1)
        explained = await client.explain()
        assert (explained.request, explained.state, ended) == ("1.2", "waiting", [])
