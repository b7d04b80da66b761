"""Schemas: client-side validation of writes, also when a schema changes concurrently."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock, trio_test

from paxos.fleet.json_schema import SchemaInvalid, SchemasUnavailable, Validator
from paxos.fleet.schemas import Schemas
from paxos.fleet.validating_config import ValidatingConfig
from paxos.fleet.validating_store import PrefixTree, ValidatingStore, ValueRefused
from statemachines.edge_config.client import (
    Condition,
    Delete,
    EdgeConfigClient,
    Get,
    Put,
)
from statemachines.edge_config.format import BYTES, JSON, TEXT
from tests.client.flavors import FLAVORS
from tests.fleet.fake_store import FakeConnection, FakeStore

FPS = {"type": "integer", "minimum": 1, "maximum": 60}


@pytest.mark.parametrize(
    ("value", "content_type", "told"),
    [
        (b"25", TEXT, []),
        (b"25", JSON, []),
        (b"61", TEXT, ["61 is greater than the maximum of 60"]),
        (b"fast", TEXT, ["'fast' is not of type 'integer'"]),
        (b'"25"', JSON, ["'25' is not of type 'integer'"]),
        (b'"25"', TEXT, ["'\"25\"' is not of type 'integer'"]),
        (b"\xff", TEXT, ["it is not in UTF-8"]),
        (b"25", BYTES, [f"it is {BYTES}: only text and JSON can fit a schema"]),
    ],
)
def test_value_is_parsed_by_content_type_and_validated(
    value: bytes, content_type: str, told: list[str]
) -> None:
    assert [str(fault) for fault in Validator(FPS).validate(value, content_type)] == told


def test_schema_violation_includes_the_path_within_the_value() -> None:
    schema = {"properties": {"area": {"items": {"minimum": 0}}}, "required": ["area", "name"]}
    told = [str(fault) for fault in Validator(schema).validate(b'{"area": [4, -1]}', JSON)]
    assert told == ["at area/1: -1 is less than the minimum of 0", "'name' is a required property"]


def test_violation_message_omits_a_long_value() -> None:
    (fault,) = Validator({"type": "integer"}).validate(b"x" * 1_000_000, TEXT)
    assert fault.text == "this does not fit 'type': \"integer\""


@pytest.mark.usefixtures("gc_disabled")
def test_too_deeply_nested_value_is_rejected_without_a_crash() -> None:
    depth = 2 * sys.getrecursionlimit()
    schema = {"$defs": {"list": {"items": {"$ref": "#/$defs/list"}}}, "$ref": "#/$defs/list"}
    assert Validator(schema).validate(b"[" * depth + b"]" * depth, JSON)


@pytest.mark.parametrize("schema", [25, "integer", {"type": "whole"}, {"minimum": "1"}])
def test_invalid_schema_is_rejected(schema: Any) -> None:
    with pytest.raises(SchemaInvalid):
        Validator(schema)


def test_schema_with_a_remote_ref_is_rejected_without_fetching_it() -> None:
    judge = Validator({"$ref": "http://127.0.0.1:9/schema.json"})
    with pytest.raises(SchemaInvalid, match=r"refers to 'http://127.0.0.1:9/schema.json'"):
        judge.validate(b"25", JSON)


def test_missing_jsonschema_package_gives_an_install_hint(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "jsonschema", None)
    with pytest.raises(SchemasUnavailable, match=r"pip install 'multipaxos\[schemas\]'"):
        Validator(FPS)


@pytest.mark.parametrize(
    ("prefix", "key", "counts"),
    [
        ("site-7", "site-7", True),
        ("site-7", "site-7/cam-3/fps", True),
        ("site-7", "site-70/fps", False),
        ("*/*/fps", "site-7/cam-3/fps", True),
        ("*/*/fps", "site-7/fps", False),
        ("*", "site-7/.edge/1/mark", False),
        ("*", ".schemas/site-7", False),
        ("*", ".well-known/name", True),
    ],
)
def test_schema_prefix_matches_whole_key_segments(prefix: str, key: str, counts: bool) -> None:
    assert PrefixTree([prefix, "other"]).covering(key) == [prefix] * counts


@trio_test
async def test_write_that_violates_a_schema_is_rejected_before_it_is_sent() -> None:
    link = FakeConnection(FakeStore())
    await Schemas(link).set("*/*/fps", FPS)
    config, store = ValidatingConfig(link), ValidatingStore(link)
    await config.put("site-7/name", "gate")  # the first write loads the schemas
    await store.put("site-7/name", b"gate")
    sent = link.commands
    writes: list[Callable[[], Any]] = [
        lambda: config.put("site-7/cam-3/fps", 0),
        lambda: config.compare_and_set("site-7/cam-3/fps", 0, "fast"),
        lambda: config.transaction({}, put={"site-7/name": "door", "site-7/cam-3/fps": 99}),
    ]
    for write in writes:
        with pytest.raises(ValueRefused, match=r"^site-7/cam-3/fps does not fit the schema of"):
            await write()
    entries = [Put(f"site-7/{number}/fps", b"0", JSON) for number in range(3)]
    with pytest.raises(ValueRefused, match=r"\(and 2 more\)$") as refused:
        await store.import_entries(entries)
    assert [misfit.key for misfit in refused.value.misfits] == [entry.key for entry in entries]
    assert link.commands == sent


@trio_test
async def test_valid_write_gives_the_same_result_as_without_schemas(
    autojump_clock: MockClock,
) -> None:
    link, plain = FakeConnection(FakeStore()), FakeConnection(FakeStore())
    await Schemas(link).set("*/*/fps", FPS)
    await Schemas(plain).set("other", FPS)
    key = "site-7/cam-3/fps"
    told: list[list[Any]] = []
    for config in (ValidatingStore(link), EdgeConfigClient(plain)):
        each: list[Any] = [
            await config.put(key, b"25", TEXT),
            await config.compare_and_set(key, 1, b"30", TEXT),
            await config.compare_and_set(key, b"25", b"30", TEXT),
            await config.compare_and_set("site-7/cam-4/fps", None, b"20", TEXT),
            await config.transaction([Condition(key, "revision", "==", 9)], [], [Get(key)]),
            await config.import_entries([Put(f"site-8/{at}/fps", b"5", TEXT) for at in range(200)]),
        ]
        told.append([replace(result, slot=0) for result in each])  # a failed guard takes a slot
    checked, unchecked = told
    assert checked == unchecked
    assert [each.succeeded for each in checked[1:5]] == [False, True, True, False]


@trio_test
async def test_write_is_revalidated_after_a_concurrent_schema_change() -> None:
    store = FakeStore()
    link = FakeConnection(store)
    config = ValidatingConfig(link)
    await config.put("site-7/fps", 100)  # caches that there are no schemas
    await Schemas(FakeConnection(store)).set("site-7/fps", FPS)
    with pytest.raises(ValueRefused, match="100 is greater than the maximum of 60"):
        await config.put("site-7/fps", 100)
    await Schemas(FakeConnection(store)).set("site-7/fps", {"maximum": 120})
    await config.put("site-7/fps", 60)  # validated by the old schema, then by the new one
    await config.put("site-7/fps", 100)
    await Schemas(FakeConnection(store)).remove("site-7/fps")
    await config.put("site-7/fps", 10)
    await config.put("site-7/fps", "any")
    assert (await config.get("site-7/fps")).value == "any"


@trio_test
async def test_transaction_that_writes_in_its_else_branch_is_validated_too() -> None:
    link = FakeConnection(FakeStore())
    config = ValidatingStore(link)
    await config.put("fps", b"0", TEXT)
    await Schemas(link).set("fps", FPS)
    with pytest.raises(ValueRefused, match="maximum of 60"):
        await config.transaction([], [Put("other", b"", TEXT)], [Put("fps", b"90", TEXT)])
    assert await config.transaction([], [Put("fps", b"25", TEXT)], [Put("other", b"", TEXT)])
    done = await config.transaction(
        [Condition("a", "revision", ">", 0)], [Put("a", b"1")], [Put("b", b"2"), Delete("a")]
    )
    assert (done.succeeded, done.results) == (False, (True, False))


@trio_test
async def test_setting_a_schema_reports_existing_violations() -> None:
    link = FakeConnection(FakeStore())
    store = EdgeConfigClient(link)
    for key, value in {
        "a/1/fps": b"25",
        "a/2/fps": b"0",
        "b/1/fps": b"no",
        "b/1/name": b"x",
    }.items():
        await store.put(key, value, TEXT)
    schemas = Schemas(link)
    expected = ["a/2/fps", "b/1/fps"]
    assert [each.key for each in await schemas.dry_run("*/*/fps/", FPS)] == expected
    assert await schemas.list() == ()
    done = await schemas.set("*/*/fps", FPS)
    assert [each.key for each in done.violations] == expected
    assert [each.key for each in await schemas.violations("*/*/fps")] == expected
    assert await schemas.list() == ("*/*/fps",)
    assert await schemas.get("*/*/fps") == FPS
    assert json.loads((await store.get(".schemas/*/*/fps")).item.value) == FPS  # type: ignore[union-attr]
    assert await schemas.remove("*/*/fps")
    assert not await schemas.remove("*/*/fps")
    assert await schemas.get("*/*/fps") is None


@trio_test
async def test_concurrently_set_schemas_are_both_kept() -> None:
    store = FakeStore()
    first, second = FakeConnection(store), FakeConnection(store)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Schemas(first).set, "a", FPS)
        nursery.start_soon(Schemas(second).set, "b", FPS)
    assert first.commands + second.commands == 3  # one of them had to retry
    assert await Schemas(first).list() == ("a", "b")


@trio_test
async def test_invalid_data_in_schema_keys_raises_schema_invalid() -> None:
    link = FakeConnection(FakeStore())
    await EdgeConfigClient(link).put(".schemas", b"mine", TEXT)
    with pytest.raises(
        SchemaInvalid, match=r"the key \.schemas is not a list of prefixes: delete it"
    ):
        await ValidatingConfig(link).put("fps", 1)
    await EdgeConfigClient(link).delete(".schemas")
    await Schemas(link).set("fps", FPS)
    await EdgeConfigClient(link).put(".schemas/fps", b"mine", TEXT)
    with pytest.raises(SchemaInvalid, match=r"the schema of fps cannot be used: .*; set it again"):
        await ValidatingConfig(link).put("fps", 1)


@pytest.mark.slow
@given(st.recursive(st.none() | st.booleans() | st.integers() | st.text(), st.lists, max_leaves=5))
def test_any_document_matches_its_own_const_schema(document: Any) -> None:
    value = json.dumps(document).encode()
    assert Validator({"const": document}).validate(value, JSON) == []
    assert Validator({"not": {"const": document}}).validate(value, JSON) != []


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_schemas_work_with_every_client_api(run: Any) -> None:
    async def scenario(client: Any) -> None:
        await client.config.put("site-7/fps", "fast")
        done = await client.schemas.set("*/fps", FPS)
        assert [each.key for each in done.violations] == ["site-7/fps"]
        config = client.config
        with pytest.raises(ValueRefused):
            await config.put("site-7/fps", 0)
        await config.put("site-7/fps", 25)
        assert (await config.get("site-7/fps")).value == 25
        assert await client.schemas.violations("*/fps") == ()
        assert await client.schemas.remove("*/fps")

    run(scenario)


@trio_test
async def test_client_accepts_a_value_once_its_schema_is_relaxed_or_removed() -> None:
    link = FakeConnection(FakeStore())
    schemas, config = Schemas(link), ValidatingConfig(link)
    await schemas.set("fps", FPS)
    await config.put("fps", 25)
    await schemas.set("fps", FPS | {"maximum": 120})
    await config.put("fps", 100)
    with pytest.raises(ValueRefused, match="maximum of 120"):
        await config.put("fps", 200)
    await schemas.remove("fps")
    await config.put("fps", 200)
    assert (await config.get("fps")).value == 200


def test_key_gets_every_schema_above_it_once():
    tree = PrefixTree(["a", "*", "a/*", "*/b", "a/b/c", "b"])
    assert sorted(tree.covering("a/b")) == ["*", "*/b", "a", "a/*"]
    assert sorted(tree.covering("*/b")) == ["*", "*/b"]
