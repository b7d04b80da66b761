"""Input files round-trip through the cluster unchanged, or are rejected with a precise error."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.replicas import Replicas, json_lines, paxos


@pytest.mark.slow
def test_transaction_with_duplicate_if_is_rejected_and_changes_nothing(
    tcp_cluster: Replicas,
) -> None:
    assert tcp_cluster("config", "put", "twice/lock", "alice").exit_code == 0
    refused = tcp_cluster(
        "config",
        "txn",
        "-",
        stdin=b'{"if": [{"key": "twice/lock", "absent": true}],\n'
        b' "if": [{"key": "twice/other", "absent": true}],\n'
        b' "then": [{"put": "twice/guarded", "value": "bob"}]}',
    )
    assert refused.exit_code == 2
    assert 'standard input: line 2, column 2: "if" appears twice' in refused.stderr
    assert tcp_cluster("config", "get", "twice/guarded").exit_code == 1


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_documents_with_windows_encodings_and_crlf_are_accepted(
    tcp_cluster: Replicas, tmp_path: Path, encoding: str
) -> None:
    def saved(name: str, text: str) -> str:
        (tmp_path / name).write_bytes(text.replace("\n", "\r\n").encode(encoding))
        return str(tmp_path / name)

    key = f"windows/{encoding}"
    put = json.dumps({"then": [{"put": key, "value": "25 °C"}]}, ensure_ascii=False, indent=1)
    tasks = f'{{"id": "{key}/1", "kind": "k"}}\n{{"id": "{key}/2", "kind": "k"}}\n'
    cluster = saved("cluster.toml", tcp_cluster.config.read_text(encoding="utf-8"))
    for command in (
        ("config", "import", saved("import.json", json.dumps({f"{key}/imported": 1}, indent=1))),
        ("config", "txn", saved("txn.json", put)),
        ("task", "submit", "--batch", saved("tasks.jsonl", tasks)),
    ):
        done = paxos(*command, "--config", cluster)
        assert done.exit_code == 0, done.output
    assert tcp_cluster("config", "get", key).stdout == "25 °C\n"
    assert tcp_cluster("task", "show", f"{key}/2").exit_code == 0


def test_cp1252_cluster_file_is_rejected_with_the_line_number(tmp_path: Path) -> None:
    (tmp_path / "cluster.toml").write_bytes("# Zürich\r\n# Genève".encode("cp1252"))
    refused = paxos("status", "--config", str(tmp_path / "cluster.toml"))
    assert refused.exit_code == 2
    assert "cluster.toml: line 1: the byte 0xfc" in refused.stderr
    assert "'Zürich'" in refused.stderr
    assert "iconv" in refused.stderr


def test_decimal_precision_survives_import_txn_task_submit_and_export(
    tcp_cluster: Replicas,
) -> None:
    digits = "12345678901234567890.123456789"
    document = f'{{"digits/a": {digits}, "digits/b": [1.50]}}'.encode()
    assert tcp_cluster("config", "import", "-", stdin=document).exit_code == 0
    transaction = f'{{"then": [{{"put": "digits/c", "json": {{"n": {digits}}}}}]}}'.encode()
    assert tcp_cluster("config", "txn", "-", stdin=transaction).exit_code == 0
    task = f'{{"id": "digits", "kind": "k", "payload": {{"n": {digits}}}}}'.encode()
    assert tcp_cluster("task", "submit", "--batch", "-", stdin=task).exit_code == 0
    assert digits in tcp_cluster("task", "show", "digits").stdout
    listed = f'digits/a = {digits}\ndigits/b = [1.50]\ndigits/c = {{"n":{digits}}}\n'
    assert tcp_cluster("config", "list", "digits/").stdout == listed
    exported = tcp_cluster("config", "export", "digits/").stdout_bytes
    for key in "abc":
        assert tcp_cluster("config", "delete", f"digits/{key}").exit_code == 0
    assert tcp_cluster("config", "import", "-", stdin=exported).exit_code == 0
    assert tcp_cluster("config", "list", "digits/").stdout == listed


def test_if_value_matches_imported_json_regardless_of_quotes_and_key_order(
    tcp_cluster: Replicas,
) -> None:
    document = b'{"typed/owner": "alice", "typed/roi": {"$json": {"b": 1, "a": [2]}}}'
    assert tcp_cluster("config", "import", "-", stdin=document).exit_code == 0
    refused = tcp_cluster("config", "put", "typed/owner", "bob", "--if-value", "carol")
    assert refused.exit_code == 1
    assert 'typed/owner is "alice" at revision' in refused.stderr
    assert ", not carol;" in refused.stderr
    for key, typed in (("owner", "alice"), ("owner", "bob"), ("roi", '{"a": [2], "b": 1}')):
        done = tcp_cluster("config", "put", f"typed/{key}", "bob", "--if-value", typed)
        assert done.exit_code == 0, done.output


def test_txn_comparing_text_with_a_json_string_suggests_the_json_field(
    tcp_cluster: Replicas,
) -> None:
    assert tcp_cluster("config", "import", "-", stdin=b'{"txn/owner": "alice"}').exit_code == 0

    def compared(condition: str) -> tuple[int, str]:
        transaction = f'{{"if": [{{"key": "txn/owner", {condition}}}]}}'
        done = tcp_cluster("config", "txn", "-", stdin=transaction.encode())
        return done.exit_code, done.stderr

    status, told = compared('"value": "alice"')
    assert status == 1
    assert 'txn/owner is "alice", not alice' in told
    assert '"json": "alice"' in told
    assert compared('"json": "alice"') == (0, "")


@pytest.mark.parametrize(
    ("document", "told"),
    [
        ('{"id": "a", "kind": "k"}\n{"id": "b", "kind": "k"}\n{"id": "c", "kind": k}', "line 3,"),
        ('[{"id": "a", "kind": "k", "payload": "1", "payload": "2"}]', '"payload" appears twice'),
        ('{"id": "a", "kind": "k"}\n{"id": "b", "knid": "k"}', "line 2: task 2: unknown member"),
    ],
)
def test_invalid_task_batch_reports_the_error_and_submits_nothing(
    tcp_cluster: Replicas, document: str, told: str
) -> None:
    refused = tcp_cluster("task", "submit", "--batch", "-", stdin=document.encode())
    assert refused.exit_code == 2
    assert told in refused.stderr
    assert tcp_cluster("task", "show", "a").exit_code == 1


def test_task_written_over_several_lines_is_submitted(tcp_cluster: Replicas) -> None:
    pretty = json.dumps({"id": "pretty", "kind": "k"}, indent=2).encode()
    (done,) = json_lines(tcp_cluster("task", "submit", "--batch", "-", "--json", stdin=pretty))
    assert done["id"] == "pretty"


@pytest.mark.parametrize(
    "command",
    [
        ("put", "site-7//fps", "25"),
        ("put", "site-7//fps", "25", "--if-absent"),
        ("txn", "-"),
        ("import", "-"),
    ],
)
def test_key_with_a_double_slash_is_rejected_with_a_suggestion(
    tcp_cluster: Replicas, command: tuple[str, ...]
) -> None:
    documents = {
        "txn": b'{"then": [{"put": "site-7//fps", "value": "25"}]}',
        "import": b'{"site-7//fps": "25"}',
    }
    refused = tcp_cluster("config", *command, stdin=documents.get(command[0], b""))
    assert refused.exit_code == 2, refused.output
    assert refused.stdout == ""
    assert "write 'site-7/fps'" in refused.stderr


def test_import_with_an_oversized_value_reports_its_key_and_writes_nothing(
    tcp_cluster: Replicas,
) -> None:
    entries = {f"long/{number}": "x" for number in range(300)} | {"long/170": "x" * 2**20}
    refused = tcp_cluster("config", "import", "-", stdin=json.dumps(entries).encode())
    assert refused.exit_code == 2
    assert "long/170: value too long" in refused.stderr
    assert tcp_cluster("config", "list", "long/").stdout == ""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere a shell cannot bound the memory")
def test_document_exceeding_the_memory_limit_fails_without_a_traceback(tmp_path: Path) -> None:
    document = tmp_path / "large.json"
    document.write_text("[" + "1.5," * 8_000_000 + "1.5]")
    command = f"{sys.executable} -m paxos.cli config txn {document} --endpoints tcp://127.0.0.1:1"
    done = subprocess.run(
        ["sh", "-c", f"ulimit -v 300000 && exec {command}"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 2, done.stderr
    assert "large.json: it is too large for the memory that this process may use" in done.stderr
    assert "Traceback" not in done.stderr
