"""``if result:`` takes the branch that a reader expects."""

from __future__ import annotations

from typing import Any

import pytest

from jepsen_like.checkers.linearizability import Result
from jepsen_like.checkers.watches import CheckResult
from jepsen_like.sim.simulation import Outcome
from paxos.core.client.events import Done, Refused, Unknown
from paxos.fleet.rollout_health import Health
from statemachines.edge_config.client import Condition, EdgeConfigClient
from statemachines.task_log.responses import Claimed, Extended, TaskRead
from tests.client.flavors import FLAVORS


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_config_store_results_are_truthy_on_success(run: Any) -> None:
    async def scenario(client: Any) -> None:
        config = client.config
        assert not await config.get("k")
        assert await config.compare_and_set("k", 0, None)
        assert await config.get("k")  # the key exists, whatever its value
        assert not await config.compare_and_set("k", 0, 2)
        assert not await client.checked_config.transaction({"k": 999}, put={"k": 2})
        assert await config.delete("k")
        assert not await config.delete("k")
        outcomes = await client.submit_many("counter", [b"add", b"refuse"])
        assert [bool(outcome) for outcome in outcomes] == [True, False]
        lock = client.lock("it")
        assert await lock.acquire()
        await lock.release()

    run(scenario)


def test_byte_level_client_results_are_truthy_on_success() -> None:
    async def scenario(client: Any) -> None:
        store = EdgeConfigClient(client)
        assert not await store.get("k")
        assert await store.compare_and_set("k", None, b"")
        assert await store.get("k")
        assert not await store.compare_and_set("k", None, b"")
        assert await store.transaction([Condition("k", "version", "==", 1)], [])
        assert not await store.transaction([Condition("k", "version", "==", 2)], [])
        lease = (await store.grant(60)).lease
        assert await store.lease(lease)
        await store.end(lease)
        assert not await store.lease(lease)

    FLAVORS["trio"](scenario)


SOMETHING: Any = object()


@pytest.mark.parametrize(
    ("good", "bad"),
    [
        (Done(1, b""), Refused("no quorum")),
        (Done(1, b""), Unknown("no answer")),
        (Claimed(1, (SOMETHING,), 0), Claimed(1, (), 3)),
        (Extended(1, 2, (True, True)), Extended(1, 2, (True, False))),
        (TaskRead(1, SOMETHING), TaskRead(1, None)),
        (Health({}, ()), Health({"site-7": "no picture"}, ())),
        (CheckResult("yes", ""), CheckResult("no", "")),
        (Result("yes", "", 1, 0, 1, 0.0, ""), Result("unknown", "", 1, 0, 1, 0.0, "")),
        (Outcome(seed=1), Outcome(seed=1, number=3)),
    ],
)
def test_result_is_truthy_only_on_success(good: object, bad: object) -> None:
    assert good
    assert not bad
