"""``paxos config`` against real replicas: output and exit status of each command."""

from __future__ import annotations

import base64
import errno
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from importlib import resources
from itertools import count
from pathlib import Path

import pytest

from paxos import blocking
from paxos.cli.config import reads
from paxos.cli.options import CONFIG_ENV_VAR
from statemachines.edge_config.client import compact_command
from tests.cli.replicas import Replicas, json_lines, paxos

PREFIXES = count(1)


@pytest.fixture
def prefix() -> str:
    """A subtree that no other test uses."""
    return f"test-{next(PREFIXES)}/"


def revision_of(cluster: Replicas, key: str) -> int:
    revision: int = json_lines(cluster("config", "get", key, "--json"))[0]["revision"]
    return revision


def put(cluster: Replicas, key: str, value: str) -> int:
    done = cluster("config", "put", key, value, "--json")
    assert done.exit_code == 0, done.output
    revision: int = json_lines(done)[0]["revision"]
    return revision


@pytest.mark.slow
def test_config_put_and_get_over_a_real_cluster_round_trip(cluster: Replicas, prefix: str) -> None:
    done = cluster("config", "put", f"{prefix}fps", "25", "--json")
    assert done.exit_code == 0
    (told,) = json_lines(done)
    assert told.keys() == {"outcome", "revision", "slot"}
    assert told["outcome"] == "done"
    (found,) = json_lines(cluster("config", "get", f"{prefix}fps", "--json"))
    assert found == {
        "key": f"{prefix}fps",
        "value": "25",
        "content_type": "text/plain",
        "revision": told["revision"],
        "slot": found["slot"],
        "store_revision": told["revision"],
    }
    assert found["slot"] >= told["slot"] > 0


def test_config_put_and_get_print_plain_text_by_default(tcp_cluster: Replicas, prefix: str) -> None:
    done = tcp_cluster("config", "put", f"{prefix}fps", "25")
    assert done.stdout.startswith(f"put {prefix}fps (revision ")
    assert tcp_cluster("config", "get", f"{prefix}fps").stdout == "25\n"


def test_config_put_with_endpoints_needs_no_cluster_file(
    tcp_cluster: Replicas, prefix: str
) -> None:
    urls = ",".join(tcp_cluster.url(node) for node in tcp_cluster.nodes)
    assert paxos("config", "put", f"{prefix}k", "v", "--endpoints", urls).exit_code == 0
    for node in tcp_cluster.nodes:
        found = paxos("config", "get", f"{prefix}k", "--endpoints", tcp_cluster.url(node))
        assert found.stdout == "v\n"


def test_binary_config_value_is_readable_as_base64_or_raw(
    tcp_cluster: Replicas, prefix: str, tmp_path: Path
) -> None:
    value = bytes(range(256))
    (tmp_path / "logo").write_bytes(value)
    done = tcp_cluster("config", "put", f"{prefix}logo", "--file", str(tmp_path / "logo"))
    assert done.exit_code == 0
    (found,) = json_lines(tcp_cluster("config", "get", f"{prefix}logo", "--json"))
    assert base64.b64decode(found["value_base64"]) == value
    assert "value" not in found
    assert found["content_type"] == "application/octet-stream"
    assert tcp_cluster("config", "get", f"{prefix}logo", "--raw").stdout_bytes == value
    assert tcp_cluster("config", "get", f"{prefix}logo").stdout_bytes == value


def test_config_get_of_an_absent_key_exits_1(cluster: Replicas, prefix: str) -> None:
    absent = cluster("config", "get", f"{prefix}nothing")
    assert absent.exit_code == 1
    assert absent.stdout == ""
    assert f"{prefix}nothing" in absent.stderr
    told = cluster("config", "get", f"{prefix}nothing", "--json")
    assert told.exit_code == 1
    (found,) = json_lines(told)
    assert (found["value"], found["revision"]) == (None, 0)


def test_conditional_put_succeeds_only_if_the_condition_holds(
    tcp_cluster: Replicas, prefix: str
) -> None:
    key = f"{prefix}owner"

    def conditional(value: str, *condition: str) -> tuple[int, str]:
        done = tcp_cluster("config", "put", key, value, *condition, "--json")
        return done.exit_code, json_lines(done)[0]["outcome"]

    assert conditional("a", "--if-absent") == (0, "done")
    assert conditional("b", "--if-absent") == (1, "condition_false")
    revision = str(revision_of(tcp_cluster, key))
    assert conditional("c", "--if-revision", revision) == (0, "done")
    assert conditional("d", "--if-revision", revision) == (1, "condition_false")
    assert conditional("e", "--if-value", "c") == (0, "done")
    assert conditional("f", "--if-value", "c") == (1, "condition_false")
    assert conditional("g", "--if-revision", "0") == (1, "condition_false")
    assert tcp_cluster("config", "get", key).stdout == "e\n"


def test_second_config_delete_reports_the_key_absent(tcp_cluster: Replicas, prefix: str) -> None:
    put(tcp_cluster, f"{prefix}k", "v")
    done = tcp_cluster("config", "delete", f"{prefix}k", "--json")
    assert done.exit_code == 0
    assert json_lines(done)[0].keys() == {"outcome", "revision", "slot"}
    again = tcp_cluster("config", "delete", f"{prefix}k", "--json")
    assert again.exit_code == 1
    assert json_lines(again)[0]["outcome"] == "absent"


def test_config_txn_reports_which_branch_ran(tcp_cluster: Replicas, prefix: str) -> None:
    transaction = json.dumps(
        {
            "if": [{"key": f"{prefix}owner", "absent": True}],
            "then": [{"put": f"{prefix}owner", "value": "me"}, {"get": f"{prefix}owner"}],
            "else": [{"get": f"{prefix}owner"}],
        }
    ).encode()
    done = tcp_cluster("config", "txn", "-", "--json", stdin=transaction)
    assert done.exit_code == 0, done.output
    (told,) = json_lines(done)
    assert told.keys() == {"outcome", "revision", "slot", "results"}
    assert told["outcome"] == "done"
    assert told["results"][0] is True
    assert told["results"][1]["value"] == "me"
    again = tcp_cluster("config", "txn", "-", "--json", stdin=transaction)
    assert again.exit_code == 1
    (told,) = json_lines(again)
    assert told["outcome"] == "condition_false"
    assert [result["value"] for result in told["results"]] == ["me"]


def test_config_list_pages_through_a_prefix_in_order(tcp_cluster: Replicas, prefix: str) -> None:
    document = {f"{prefix}{number:05d}": number for number in range(2500)}
    imported = tcp_cluster("config", "import", "-", stdin=json.dumps(document).encode())
    assert imported.exit_code == 0, imported.output
    listed = json_lines(tcp_cluster("config", "list", prefix, "--json"))
    assert [item["key"] for item in listed] == list(document)
    fields = {"key", "value", "content_type", "revision", "slot", "store_revision"}
    assert listed[7].keys() == fields
    keys = tcp_cluster("config", "list", prefix, "-k").stdout.split()
    assert keys == list(document)
    some = tcp_cluster("config", "list", prefix, "-k", "--limit", "1200").stdout.split()
    assert some == list(document)[:1200]
    within = tcp_cluster(
        *("config", "list", "-k", "--start", f"{prefix}00003", "--stop", f"{prefix}00006")
    )
    assert within.stdout.split() == [f"{prefix}0000{number}" for number in (3, 4, 5)]


def test_config_list_survives_compaction_while_printing(
    tcp_cluster: Replicas, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    document = {f"{prefix}{number:05d}": number for number in range(1001)}
    tcp_cluster("config", "import", "-", stdin=json.dumps(document).encode())
    printed = []

    def print_slowly(line: str) -> None:
        if not printed:
            with blocking.open_client(tcp_cluster.config) as client:
                revision = client.config.put(f"other-{prefix}key", 1).revision
                client.submit("config", compact_command(revision))
        printed.append(line)

    monkeypatch.setattr(reads, "print_line", print_slowly)
    assert tcp_cluster("config", "list", prefix, "-k").exit_code == 0
    assert printed == list(document)


def test_config_read_at_an_old_revision_returns_the_old_value(
    tcp_cluster: Replicas, prefix: str
) -> None:
    first = put(tcp_cluster, f"{prefix}k", "old")
    put(tcp_cluster, f"{prefix}k", "new")
    at = ("--at-revision", str(first))
    assert tcp_cluster("config", "get", f"{prefix}k", *at).stdout == "old\n"
    assert tcp_cluster("config", "list", prefix, *at).stdout == f"{prefix}k = old\n"
    future = tcp_cluster("config", "get", f"{prefix}k", "--at-revision", str(first + 10**9))
    assert future.exit_code == 1
    assert "has not come yet" in future.stderr


def test_config_history_shows_every_change_oldest_first(tcp_cluster: Replicas, prefix: str) -> None:
    revisions = [put(tcp_cluster, f"{prefix}k", value) for value in "ab"]
    tcp_cluster("config", "delete", f"{prefix}k")
    events = json_lines(tcp_cluster("config", "history", f"{prefix}k", "--json"))
    assert [(event["type"], event["value"]) for event in events] == [
        ("put", "a"),
        ("put", "b"),
        ("delete", None),
    ]
    assert [event["revision"] for event in events[:2]] == revisions
    later = tcp_cluster("config", "history", f"{prefix}k", "--after", str(revisions[0]), "--json")
    assert json_lines(later) == events[1:]
    table = tcp_cluster("config", "history", f"{prefix}k").stdout.splitlines()
    assert table[0].split() == ["revision", "change", "value"]
    assert tcp_cluster("config", "history", f"{prefix}none").exit_code == 1


def test_config_watch_from_a_revision_shows_changes_in_order(
    cluster: Replicas, prefix: str
) -> None:
    first = put(cluster, f"{prefix}a", "1")
    put(cluster, f"{prefix}b", "2")
    cluster("config", "delete", f"{prefix}a")
    watched = cluster(
        *("config", "watch", prefix, "--from-revision", str(first), "--events", "3", "--json")
    )
    assert watched.exit_code == 0
    events = json_lines(watched)
    assert all(event.keys() >= {"revision", "type", "key", "value"} for event in events)
    assert [(event["type"], event["key"], event["value"]) for event in events] == [
        ("put", f"{prefix}a", "1"),
        ("put", f"{prefix}b", "2"),
        ("delete", f"{prefix}a", None),
    ]
    exact = cluster(
        *("config", "watch", f"{prefix}b", "--exact", "--from-revision", str(first)),
        *("--events", "1"),
    )
    assert exact.stdout == f"{first + 1}  put  {prefix}b = 2\n"


def test_config_watch_never_splits_a_revision(tcp_cluster: Replicas, prefix: str) -> None:
    document = {f"{prefix}{letter}": letter for letter in "abc"}
    imported = tcp_cluster("config", "import", "-", "--json", stdin=json.dumps(document).encode())
    revision = str(json_lines(imported)[0]["revision"])
    watched = tcp_cluster(
        *("config", "watch", prefix, "--from-revision", revision, "--events", "1", "--json")
    )
    assert [event["key"] for event in json_lines(watched)] == list(document)


def test_config_watch_can_print_current_keys_then_changes_without_a_gap(
    tcp_cluster: Replicas, prefix: str
) -> None:
    first, second = put(tcp_cluster, f"{prefix}b", "1"), put(tcp_cluster, f"{prefix}a", "2")
    (found,) = json_lines(tcp_cluster("config", "get", f"{prefix}a", "--json"))
    listed = json_lines(tcp_cluster("config", "list", prefix, "--json"))
    assert {found["store_revision"], *(each["store_revision"] for each in listed)} == {second}
    command = [sys.executable, "-m", "paxos.cli", "config", "watch", prefix, "--present", "--json"]
    environment = os.environ | {CONFIG_ENV_VAR: str(tcp_cluster.config)}
    with subprocess.Popen(
        [*command, "--events", "1"], stdout=subprocess.PIPE, env=environment
    ) as process:
        assert process.stdout is not None
        present = [json.loads(process.stdout.readline()) for _ in range(2)]
        third = put(tcp_cluster, f"{prefix}b", "3")
        change = json.loads(process.stdout.readline())
    assert [(each["key"], each["revision"]) for each in [*present, change]] == [
        (f"{prefix}a", second),
        (f"{prefix}b", first),
        (f"{prefix}b", third),
    ]


def test_config_import_and_export_round_trip(cluster: Replicas, tmp_path: Path) -> None:
    fleet = resources.files("paxos.cli.demo").joinpath("fleet.json")
    with resources.as_file(fleet) as path:
        imported = cluster("config", "import", str(path), "--json")
    assert imported.exit_code == 0, imported.output
    (told,) = json_lines(imported)
    assert told["outcome"] == "done"
    assert told["entries"] > 100
    output = tmp_path / "out.json"
    assert cluster("config", "export", "site-1/", "--output", str(output)).exit_code == 0
    exported = json.loads(output.read_text())
    assert exported.keys() == set(cluster("config", "list", "site-1/", "-k").stdout.split())
    revision = revision_of(cluster, next(iter(exported)))
    assert cluster("config", "import", str(output)).exit_code == 0
    (again,) = json_lines(cluster("config", "export", "site-1/", "--json"))
    assert again == exported
    assert revision_of(cluster, next(iter(exported))) > revision


@pytest.mark.parametrize("exists", [False, True])
def test_config_export_is_private_and_replaces_a_readable_file(
    tcp_cluster: Replicas, prefix: str, tmp_path: Path, exists: bool
) -> None:
    put(tcp_cluster, f"{prefix}password", "hunter2")
    output = tmp_path / "out.json"
    if exists:
        output.write_text("x" * 1000)
        output.chmod(0o666)
    assert tcp_cluster("config", "export", prefix, "--output", str(output)).exit_code == 0
    assert output.stat().st_mode & 0o777 == 0o600
    assert [*json.loads(output.read_text())] == [f"{prefix}password"]
    assert tcp_cluster("config", "export", prefix, "--output", "/dev/null").exit_code == 0


@pytest.mark.parametrize("failure", [OSError(errno.ENOSPC, "No space left"), KeyboardInterrupt()])
def test_failed_config_export_leaves_the_old_file_whole(
    tcp_cluster: Replicas, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: BaseException
) -> None:
    def fail_midway(*_args: object, **_options: object) -> Iterator[str]:
        yield "{" + " " * 100_000
        raise failure

    monkeypatch.setattr(reads, "_export_text", fail_midway)
    output = tmp_path / "exports" / "out.json"
    output.parent.mkdir()
    output.write_text('{"old": 1}')
    failed = tcp_cluster("config", "export", "--output", str(output))
    assert failed.exit_code == (2 if isinstance(failure, OSError) else 130)
    assert output.read_text() == '{"old": 1}'
    assert [*output.parent.iterdir()] == [output]


def test_config_export_replaces_the_target_of_a_symlink(
    tcp_cluster: Replicas, prefix: str, tmp_path: Path
) -> None:
    put(tcp_cluster, f"{prefix}fps", "25")
    link, target = tmp_path / "latest.json", tmp_path / "monday.json"
    target.write_text("old")
    link.symlink_to(target.name)
    assert tcp_cluster("config", "export", prefix, "--output", str(link)).exit_code == 0
    assert link.is_symlink()
    assert [*json.loads(target.read_text())] == [f"{prefix}fps"]


def test_config_export_writes_into_a_named_pipe(
    tcp_cluster: Replicas, prefix: str, tmp_path: Path
) -> None:
    put(tcp_cluster, f"{prefix}fps", "25")
    os.mkfifo(pipe := tmp_path / "pipe")
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        assert tcp_cluster("config", "export", prefix, "--output", str(pipe)).exit_code == 0
        assert [*json.load(reader)] == [f"{prefix}fps"]
    assert pipe.is_fifo()


def test_config_export_to_dev_stdout_reaches_the_open_file(
    tcp_cluster: Replicas, prefix: str, capfd: pytest.CaptureFixture[str]
) -> None:
    put(tcp_cluster, f"{prefix}fps", "25")
    capfd.readouterr()  # descriptor 1 is a regular file here, as after `> FILE`
    assert tcp_cluster("config", "export", prefix, "--output", "/dev/stdout").exit_code == 0
    assert [*json.loads(capfd.readouterr().out)] == [f"{prefix}fps"]


def test_config_export_to_a_dash_is_printed(tcp_cluster: Replicas, prefix: str) -> None:
    put(tcp_cluster, f"{prefix}fps", "25")
    exported = tcp_cluster("config", "export", prefix, "--output", "-")
    assert [*json.loads(exported.stdout)] == [f"{prefix}fps"]


def test_config_export_that_matches_no_key_says_so(
    tcp_cluster: Replicas, prefix: str, tmp_path: Path
) -> None:
    empty = tcp_cluster("config", "export", "all.json")
    assert (empty.exit_code, empty.stdout) == (0, "{}\n")
    assert "no key begins with all.json" in empty.stderr
    assert "--output all.json" in empty.stderr
    to_file = tcp_cluster("config", "export", prefix, "--output", str(tmp_path / "out.json"))
    assert f"no key begins with {prefix}" in to_file.stderr
    assert "--output" not in to_file.stderr
    put(tcp_cluster, f"{prefix}fps", "25")
    assert tcp_cluster("config", "export", prefix).stderr == ""


def test_config_import_dry_run_shows_what_would_change_and_writes_nothing(
    tcp_cluster: Replicas, prefix: str, tmp_path: Path
) -> None:
    put(tcp_cluster, f"{prefix}fps", "25")
    put(tcp_cluster, f"{prefix}owner", "bob")
    file = tmp_path / "site.csv"
    file.write_text("key,value\nfps,25\nowner,alice\nnew,1\n", encoding="utf-16")
    below = ("--below", prefix)
    shown = tcp_cluster("config", "import", str(file), *below, "--dry-run")
    assert shown.exit_code == 0, shown.output
    assert shown.stdout.splitlines() == [
        f"~ {prefix}owner = bob -> alice",
        f"+ {prefix}new = 1",
        "1 new, 1 changed, 1 unchanged; nothing was written",
    ]
    told = json_lines(tcp_cluster("config", "import", str(file), *below, "--dry-run", "--json"))
    assert {(each["key"], each["change"]) for each in told[:-1]} == {
        (f"{prefix}owner", "changed"),
        (f"{prefix}new", "new"),
    }
    assert tcp_cluster("config", "get", f"{prefix}owner").stdout == "bob\n"
    imported = tcp_cluster("config", "import", str(file), *below)
    assert "read as a table in CSV: 3 keys" in imported.stderr
    assert tcp_cluster("config", "get", f"{prefix}owner").stdout == "alice\n"


def test_reads_and_watches_of_compacted_revisions_fail(tcp_cluster: Replicas, prefix: str) -> None:
    first = put(tcp_cluster, f"{prefix}k", "old")
    last = put(tcp_cluster, f"{prefix}k", "new")
    done = tcp_cluster("config", "compact", str(last), "--json")
    assert done.exit_code == 0
    assert json_lines(done)[0]["oldest_revision"] == last
    gone = tcp_cluster("config", "get", f"{prefix}k", "--at-revision", str(first))
    assert gone.exit_code == 1
    assert "no longer kept" in gone.stderr
    watched = tcp_cluster("config", "watch", prefix, "--from-revision", str(first))
    assert watched.exit_code == 1
    assert "no longer kept" in watched.stderr
    assert tcp_cluster("config", "get", f"{prefix}k").stdout == "new\n"
    assert tcp_cluster("config", "compact", "--keep", "10000").exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize("level", ["linearizable", "session", "local"])
def test_config_get_reports_its_slot_at_every_consistency_level(
    tcp_cluster: Replicas, prefix: str, level: str
) -> None:
    put(tcp_cluster, f"{prefix}k", "v")
    tcp_cluster.wait_equal()
    (found,) = json_lines(tcp_cluster("config", "get", f"{prefix}k", "--level", level, "--json"))
    assert found["value"] == "v"
    assert found["slot"] > 0


@pytest.mark.parametrize(
    ("arguments", "stdin", "culprit"),
    [
        (["put", "k"], b"", "VALUE or --file"),
        (["put", "k", "v", "--file", "-"], b"v", "VALUE or --file"),
        (["put", "a//b", "v"], b"", "write 'a/b'"),
        (["put", "k", "{", "--content-type", "application/json"], b"", "not JSON"),
        (["put", "k", "[1,]", "--content-type", "application/json"], b"", "comma before ]"),
        (["put", "k", "--file", "-"], b"x" * (1024 * 1024 + 1), "limit is 1048576 bytes"),
        (["put", "k" * 1025, "v"], b"", "limit is 1024 bytes"),
        (["put", "k", "v", "--if-absent", "--if-revision", "3"], b"", "at most one"),
        (["put", "k", "--file", "no-such-file"], b"", "no-such-file"),
        (["get", "k", "--raw", "--json"], b"", "not both"),
        (["get", "k", "--level", "lease"], b"", "lease"),
        (["txn", "-"], b"{", "not JSON"),
        (["import", "-"], b"[1]", "not a JSON object"),
        (["import", "-"], b'{"a": {"$text": 1}}', "a: an object with $json"),
        (["import", "-"], b"{}", "nothing to import"),
        (["compact"], b"", "REVISION or --keep"),
        (["compact", "3", "--keep", "3"], b"", "REVISION or --keep"),
        (["export", "--output", "/"], b"", "'/'"),
    ],
)
def test_invalid_config_input_exits_2_without_connecting(
    arguments: list[str], stdin: bytes, culprit: str
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as nobody:
        nobody.setblocking(False)
        endpoint = f"tcp://127.0.0.1:{nobody.getsockname()[1]}"
        refused = paxos("config", *arguments, "--endpoints", endpoint, stdin=stdin)
        with pytest.raises(BlockingIOError):  # no connection was made
            nobody.accept()
    assert refused.exit_code == 2, refused.output
    assert culprit in refused.stderr
    assert "Traceback" not in refused.output


def test_config_compact_of_a_future_revision_exits_1(tcp_cluster: Replicas) -> None:
    refused = tcp_cluster("config", "compact", str(2**40), "--json")
    assert refused.exit_code == 1
    (told,) = json_lines(refused)
    assert told["outcome"] == "refused"
    assert (told["revision"], told["slot"]) == (None, None)
    assert "has not come yet" in told["reason"]


def test_config_put_to_an_unknown_state_machine_exits_1(tcp_cluster: Replicas) -> None:
    refused = tcp_cluster("config", "put", "k", "v", "--machine", "nope")
    assert refused.exit_code == 1
    assert "nope" in refused.stderr
