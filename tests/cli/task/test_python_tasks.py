"""What ``paxos task`` prints of a Python task's arguments, result and progress."""

import base64
import json
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import msgpack
import pytest
from pydantic import SecretStr

import paxos
from paxos.cli.task.values import progress_text, result_text
from paxos.tasks import task
from statemachines.task_log.format import Task
from statemachines.task_log.requests import task_spec
from tests.cli.replicas import json_lines

pytestmark = pytest.mark.slow


@dataclass
class Report:
    total: Decimal
    at: datetime
    raw: bytes
    ratio: float
    pages: int = 3


@task
def count(tenant: str = "") -> int:
    return 55


@task
def echo(text: str) -> str:
    return text


@task
def report(at: datetime, password: SecretStr) -> Report:
    return Report(Decimal("1.50"), at, b"\xff", float("inf"))


@pytest.fixture(scope="module")
def tasks(task_cluster):
    with (
        paxos.blocking.open_client(list(map(task_cluster.url, task_cluster.nodes))) as client,
        client.tasks.worker(count, echo, report),
    ):
        yield client.tasks


def show(cluster, task_id):
    done = cluster("task", "show", task_id)
    return dict(line.split(None, 1) for line in done.stdout.splitlines())


def test_number_is_not_shown_as_the_character_that_encodes_it(task_cluster, tasks):
    tasks.submit(count.options(id="number"), "acme").result(60)
    rows = show(task_cluster, "number")
    assert (rows["payload"], rows["result"]) == ('{"tenant": "acme"}', "55")
    (fields,) = json_lines(task_cluster("task", "show", "number", "--json"))
    assert (fields["arguments"], fields["return_value"]) == ({"tenant": "acme"}, 55)
    assert "result" not in fields and base64.b64decode(fields["result_base64"]) == b"7"
    assert task_cluster("task", "show", "number", "--raw").stdout == "7"


def test_wait_decodes_the_result_of_a_function_that_the_command_line_has_called(
    task_cluster, tasks, tmp_path
):
    done = task_cluster("task", "submit", "called", "", "--kind", "count", "--wait")
    assert done.stdout.splitlines()[1:] == ["55"]
    (batch := tmp_path / "tasks.jsonl").write_text(
        '{"id": "a", "kind": "count"}\n{"id": "b", "kind": "count"}\n'
    )
    done = task_cluster("task", "submit", "--batch", str(batch), "--wait")
    assert done.stdout.splitlines()[1:] == ["a: 55", "b: 55"]


def test_record_is_shown_with_its_defaults_and_a_secret_is_hidden(task_cluster, tasks):
    at = datetime(2030, 1, 2, 3, tzinfo=ZoneInfo("Europe/Berlin"))
    tasks.submit(report.options(id="record"), at, SecretStr("hunter2")).result(60)
    rows, at_text = show(task_cluster, "record"), "2030-01-02T03:00:00+01:00"
    assert json.loads(rows["payload"])["at"] == at_text and "hunter2" not in rows["payload"]
    assert json.loads(rows["result"]) == {
        "total": "1.50",
        "at": at_text,
        "raw": {"base64": "/w=="},
        "ratio": "inf",
        "pages": 3,
    }


def test_text_stays_one_line_of_text(task_cluster, tasks):
    text = "größe [red]\x1b[2J\nstate  dead\ud800"
    tasks.submit(echo.options(id="text"), text).result(60)
    rows = show(task_cluster, "text")
    assert json.loads(rows["result"]) == text and rows["state"].startswith("done")
    assert "größe [red]" in rows["result"] and "\x1b" not in rows["result"] + rows["payload"]


def test_result_without_details_is_decoded_only_if_the_payload_suggests_it():
    spec = task_spec("old", "count", msgpack.packb({"tenant": "acme"}))
    blank = Task(**dict.fromkeys(Task._fields, 0))
    old = blank._replace(spec=spec, result=b"7", result_details=b"")
    assert result_text(old) == "55 (read as MessagePack)"
    assert result_text(old._replace(spec=old.spec._replace(payload=b"3 + 4"))) == "7"
    assert result_text(old._replace(spec=old.spec._replace(keeps_id=True))) == "7"


def test_progress_that_was_cut_inside_a_character_is_still_text():
    assert progress_text("größe".encode()[:3]) == "gr"
    assert progress_text(b"\xff\xfe") == "(2 bytes, not text)"
