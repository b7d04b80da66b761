"""No writer skips a schema, whatever it may read, and a store without schemas costs nothing."""

from __future__ import annotations

import sys

import pytest
from trio.testing import trio_test

from paxos.core.acl import NOT_ALLOWED, Grant
from paxos.core.config import FEATURE, FEATURE_SCHEMA_GUARDS
from paxos.core.messages import Status
from paxos.core.state_machine import CommandFailed
from paxos.errors import RequestForbidden
from paxos.fleet.json_schema import SchemasUnavailable
from paxos.fleet.schemas import Schemas
from paxos.fleet.validating_config import ValidatingConfig
from paxos.fleet.validating_store import ValueRefused
from paxos.gateway.validation import ValidatingWriter
from statemachines.edge_config import permissions
from statemachines.edge_config.client import (
    get_query,
    put_command,
)
from statemachines.edge_config.format import SCHEMAS_KEY
from statemachines.edge_config.kv import types as etcd
from tests.statemachines.acl_cluster import AclCluster

FPS = {"type": "integer", "maximum": 60}
BEFORE = FEATURE_SCHEMA_GUARDS - 1
CAMERA = Grant("camera", "write", "config", "site-7")
VIEWER = Grant("viewer", "read", "config", "site-7")


class Connection:
    """One name's connection to an ``AclCluster``. It counts its round trips."""

    def __init__(self, cluster, name):
        self._cluster, self._name, self.round_trips = cluster, name, 0

    async def execute(self, machine, command):
        result = self._cluster.attempt(self._name, machine, command)
        return self._finish(result.status, result.data)

    async def query(self, machine, query, level="linearizable"):
        return self._finish(*self._cluster.executor.query(machine, query, self._name))

    def _finish(self, status, data):
        self.round_trips += 1
        if status is Status.DONE:
            return 1, data
        text = data.decode()
        raise RequestForbidden(text, 1) if text.startswith(NOT_ALLOWED) else CommandFailed(text)


def native_put(connection):
    config = ValidatingConfig(connection)
    return lambda value: config.put("site-7/fps", value)


def native_transaction(connection):
    config = ValidatingConfig(connection)
    return lambda value: config.transaction({}, put={"site-7/fps": value})


def etcd_put(connection):
    writer = ValidatingWriter(connection)
    return lambda value: writer.put(etcd.Put(b"site-7/fps", b"%d" % value))


def etcd_nested_else(connection):
    writer = ValidatingWriter(connection)
    return lambda value: writer.txn(
        etcd.Txn(failure=[etcd.Txn(success=[etcd.Put(b"site-7/fps", b"%d" % value)])])
    )


WRITERS = pytest.mark.parametrize(
    "make_writer", [native_put, native_transaction, etcd_put, etcd_nested_else]
)


@WRITERS
@pytest.mark.parametrize("feature", [BEFORE, FEATURE])
@trio_test
async def test_writer_without_a_read_grant_obeys_a_schema_that_was_just_set(make_writer, feature):
    cluster = AclCluster(CAMERA, feature=feature)
    write, schemas = (
        make_writer(Connection(cluster, "camera")),
        Schemas(Connection(cluster, "admin")),
    )
    await write(9000)
    await schemas.set("*/fps", FPS)
    with pytest.raises(ValueRefused, match="maximum of 60"):
        await write(9000)
    await write(50)
    await schemas.set("*/fps", FPS | {"maximum": 40})
    with pytest.raises(ValueRefused, match="maximum of 40"):
        await write(50)


@WRITERS
@pytest.mark.parametrize("has_schema", [False, True])
@trio_test
async def test_write_takes_one_round_trip(make_writer, has_schema):
    cluster = AclCluster(CAMERA)
    if has_schema:
        await Schemas(Connection(cluster, "admin")).set("*/fps", FPS)
    connection = Connection(cluster, "camera")
    write = make_writer(connection)
    await write(1)
    before = connection.round_trips
    for value in range(10):
        await write(value)
    assert connection.round_trips == before + 10


@WRITERS
@trio_test
async def test_write_fails_if_a_node_denies_the_schemas_as_in_release_1_1(make_writer, monkeypatch):
    monkeypatch.setattr(permissions, "admit_writers", lambda permission: permission)
    cluster = AclCluster(CAMERA, feature=BEFORE)
    with pytest.raises(RequestForbidden, match=r"grant camera read \.schemas"):
        await make_writer(Connection(cluster, "camera"))(1)
    assert not await ValidatingConfig(Connection(cluster, "admin")).get("site-7/fps")


@pytest.mark.parametrize("feature", [BEFORE, FEATURE])
@trio_test
async def test_client_that_may_not_write_is_told_so(feature):
    with pytest.raises(RequestForbidden, match="may not write site-7/fps"):
        await native_put(Connection(AclCluster(VIEWER, feature=feature), "viewer"))(1)


def test_writer_may_read_the_schemas_and_nothing_else():
    cluster = AclCluster(CAMERA, VIEWER)
    keys = (SCHEMAS_KEY, ".schemas/a/b", ".schemas2", "site-7/fps")
    assert [cluster.may_read("camera", "config", get_query(key)) for key in keys] == [1, 1, 0, 0]
    assert not cluster.may_read("viewer", "config", get_query(SCHEMAS_KEY))
    assert "may not write" in cluster.refusal("camera", "config", put_command(SCHEMAS_KEY, b""))


@trio_test
async def test_missing_library_fails_only_the_writes_that_a_schema_applies_to(monkeypatch):
    connection = Connection(AclCluster(), "admin")
    await Schemas(connection).set("*/fps", FPS)
    monkeypatch.setitem(sys.modules, "jsonschema", None)
    config = ValidatingConfig(connection)
    await config.put("site-7/name", "door")
    with pytest.raises(SchemasUnavailable, match=r"multipaxos\[schemas\]"):
        await config.put("site-7/fps", 1)
    await Schemas(connection).remove("*/fps")
    await config.put("site-7/fps", 1)
