"""``paxos config`` with the keys of etcd clients."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator

import pytest

from tests.cli.replicas import Replicas, json_lines, replicas
from tests.client.etcd_keys import KEYS


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    with replicas(tmp_path_factory.mktemp("any") / "cluster", count=1) as cluster:
        cluster.start(1)
        yield cluster


@pytest.fixture
def store(node: Replicas) -> Iterator[Replicas]:
    yield node
    delete_listed(node)


def delete_listed(store: Replicas) -> None:
    for key in store("config", "list", "-k").stdout.splitlines():
        assert store("config", "delete", key).exit_code == 0
    assert store("config", "list").stdout == ""


def etcd_export(keys: list[bytes]) -> bytes:
    rows = [dict.fromkeys(("key", "value"), base64.b64encode(key).decode()) for key in keys]
    return json.dumps({"header": {}, "kvs": rows}).encode()


@pytest.mark.slow
def test_every_listed_key_is_printable_and_accepted_by_the_other_commands(store: Replicas) -> None:
    assert store("config", "import", "-", stdin=etcd_export(KEYS)).exit_code == 0
    names = store("config", "list", "-k").stdout.splitlines()
    assert all(name.isprintable() for name in names)
    assert [row["key"] for row in json_lines(store("config", "list", "--json"))] == names
    for name, key in zip(names, KEYS, strict=True):
        assert store("config", "get", name, "--raw").stdout_bytes == key
        *_, change = json_lines(store("config", "history", name, "--json"))
        once = ["--exact", "--events", "1", "--from-revision", str(change["revision"])]
        assert json_lines(store("config", "watch", name, *once, "--json")) == [change]
        assert change["key"] == name


@pytest.mark.slow
@pytest.mark.parametrize("command", [["export"], ["list", "--json"]], ids=" ".join)
def test_exported_keys_are_imported_unchanged(store: Replicas, command: list[str]) -> None:
    store("config", "import", "-", stdin=etcd_export(KEYS))
    before, exported = store("config", "export").stdout, store("config", *command).stdout_bytes
    delete_listed(store)
    assert store("config", "import", "-", stdin=exported).exit_code == 0
    assert store("config", "export").stdout == before
    preview = store("config", "import", "-", "--dry-run", stdin=exported).stdout
    assert preview.startswith(f"0 new, 0 changed, {len(KEYS)} unchanged")


@pytest.mark.parametrize(
    ("options", "listed"),
    [
        ([], ["a", "b/", "bytes://%FF"]),
        (["--keep-slash"], ["/a", "/b/", "bytes:///%FF"]),
        (["--below", "/old"], ["/old/a", "/old/b/", "bytes:///old/%FF"]),
        (["--below", "old", "--keep-slash"], ["old/a", "old/b/", "bytes://old/%FF"]),
    ],
)
def test_import_of_an_etcd_export_keeps_the_slash_on_request(
    store: Replicas, options: list[str], listed: list[str]
) -> None:
    store("config", "import", "-", *options, stdin=etcd_export([b"/a", b"/b/", b"/\xff"]))
    assert store("config", "list", "-k").stdout.splitlines() == listed


@pytest.mark.parametrize(("present", "typed"), [("/h/k", "h/k"), ("h/k", "/h/k"), ("h/k", "h//k")])
def test_missing_key_error_suggests_a_similar_key(
    store: Replicas, present: str, typed: str
) -> None:
    store("config", "put", present, "v")
    for command in ("get", "delete"):
        done = store("config", command, typed)
        assert (done.exit_code, f"Did you mean {present}?" in done.stderr) == (1, True)
    for command in ("list", "export"):
        assert f"did you mean {present[:-1]}?" in store("config", command, typed[:-1]).stderr
    assert "mean" not in store("config", "get", "other").stderr


def test_unusual_new_key_must_be_percent_encoded(store: Replicas) -> None:
    typo = store("config", "put", "new/", "v")
    assert (typo.exit_code, "write 'new'" in typo.stderr) == (2, True)
    assert "two hex digits" in store("config", "put", "bytes://100%", "v").stderr
    assert store("config", "put", "bytes://new/", "v").exit_code == 0
    assert store("config", "put", "new/", "w", "--if-value", "v").exit_code == 0
    document = {
        "if": [{"key": "new/", "value": "w"}],
        "then": [{"put": "bytes://%00", "value": "x"}, {"delete": "new/"}],
    }
    assert store("config", "txn", "-", stdin=json.dumps(document).encode()).exit_code == 0
    assert store("config", "list").stdout == "bytes://%00 = x\n"
