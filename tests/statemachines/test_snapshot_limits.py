"""A built-in state machine can restore the snapshot that it writes at each of its limits."""

from __future__ import annotations

import msgpack
import pytest

from paxos.core.config import FEATURE
from paxos.core.state_machine import Stamp
from statemachines.common.fields import REQUEST_ARRAY_ITEMS_MAX
from statemachines.common.send_format import ID_BYTES, Kind, encode_request
from statemachines.config_copy.machine import MODE_REPLACE, ConfigCopy
from statemachines.config_copy.requests import (
    CopyPosition,
    decode_status,
    outbox_head_query,
    status_query,
    switch_state_commands,
)
from statemachines.config_copy.send_queues import COMMAND_BYTES_MAX, QUEUES_MAX
from statemachines.edge_config import client
from statemachines.edge_config.client import Put
from statemachines.edge_config.format import DEFAULT_LIMITS, EdgeConfigLimits
from statemachines.edge_config.lease_requests import grant_command
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log import requests
from statemachines.task_log.format import TaskLogLimits
from statemachines.task_log.machine import TaskLog
from tests.statemachines.task_log.driver import Driver, node_spec

AT = Stamp(1, 0, 5, 5)


def restored(machine, empty):
    chunks = list(machine.snapshot())
    empty.restore(chunks)
    assert list(empty.snapshot()) == chunks
    return empty


def edge(scope=("a/",), limits=DEFAULT_LIMITS):
    copy = ConfigCopy(limits)
    for command in switch_state_commands(CopyPosition("one", scope, 1), [], MODE_REPLACE):
        copy.apply(command, AT)
    return copy


@pytest.mark.parametrize(
    ("conditions", "puts", "operations_max"),
    [
        (0, 65, 128),
        (0, 126, 128),
        (125, 1, 128),
        (REQUEST_ARRAY_ITEMS_MAX, REQUEST_ARRAY_ITEMS_MAX, 10_000),
    ],
)
def test_edge_with_a_large_pending_write_is_restored(conditions, puts, operations_max):
    limits = EdgeConfigLimits(operations_max=operations_max)
    copy = edge(limits=limits)
    absent = [client.Condition(f"a/c{n}", "version", "==", 0) for n in range(conditions)]
    then = [Put(f"a/{n}", b"v") for n in range(puts)]
    copy.apply(client.transaction_command(absent, then, (), limits), AT)
    write = copy.watch(outbox_head_query())
    assert write is not None
    assert restored(copy, ConfigCopy(limits)).watch(outbox_head_query()) == write


def test_edge_with_the_most_prefixes_is_restored():
    scope = tuple(f"site-{n:03}/" for n in range(DEFAULT_LIMITS.operations_max))
    copy = restored(edge(scope), ConfigCopy())
    assert decode_status(copy.query(status_query())).position.scope == scope


def test_store_with_the_largest_transaction_value_and_lease_is_restored():
    store = EdgeConfig()
    lease = msgpack.unpackb(store.apply(grant_command(60), AT))[1]
    leased = [Put(f"a/{n}", b"v", lease=lease) for n in range(DEFAULT_LIMITS.lease_keys_max)]
    largest = Put("k" * DEFAULT_LIMITS.key_bytes_max, bytes(DEFAULT_LIMITS.value_bytes_max))
    for _, command in client.import_commands([*leased, largest]):
        store.apply(command, AT)
    restored(store, EdgeConfig())


def test_task_log_with_the_most_dependencies_and_labels_is_restored():
    limits = TaskLogLimits(labels_max=64)
    driver, labels = Driver(limits), {f"l{n}": "v" for n in range(limits.labels_max)}
    first = [f"t{n}" for n in range(limits.depends_on_max)]
    driver.submit(*(requests.task_spec(name, "work") for name in first))
    last = requests.task_spec("last", "work", depends_on=first, labels=labels, limits=limits)
    driver.apply(requests.submit_command([last], limits=limits))
    driver.apply(requests.register_command(node_spec("n", labels=labels, limits=limits), 0, limits))
    restored(driver.log, TaskLog(limits))


def test_edge_with_the_most_send_queues_and_the_largest_command_is_restored():
    copy, at = edge(), Stamp(1, 0, 5)
    at.feature = FEATURE
    copy.apply(encode_request(Kind.START_RUN, bytes(ID_BYTES), 2**30), at)
    for number in range(QUEUES_MAX):
        copy.apply(encode_request(Kind.SEND, f"m{number}", b"c"), at)
    for command in (bytes(COMMAND_BYTES_MAX), *[b"c"] * 3000):
        copy.apply(encode_request(Kind.SEND, "m0", command), at)
    assert restored(copy, ConfigCopy()).send_queues.status() == copy.send_queues.status()
