"""``paxos config schema``, and schema validation in the write commands."""

from __future__ import annotations

import json

import pytest

from tests.cli.replicas import Replicas

INTEGER_SCHEMA = b'{"type": "integer", "minimum": 1}'


@pytest.mark.slow
def test_schema_is_set_shown_enforced_and_removed(tcp_cluster: Replicas) -> None:
    paxos = tcp_cluster
    paxos("config", "put", "hall/cam-1/fps", "fast")
    told = paxos("config", "schema", "set", "hall/*/fps", "-", "--dry-run", stdin=INTEGER_SCHEMA)
    assert told.stdout == "values that would violate the schema: 1; nothing was changed\n"
    assert paxos("config", "schema", "show", "hall/*/fps").exit_code == 1
    told = paxos("config", "schema", "set", "hall/*/fps", "-", "--json", stdin=INTEGER_SCHEMA)
    misfit, done = map(json.loads, told.stdout.splitlines())
    fault = {"place": "", "text": "'fast' is not of type 'integer'"}
    assert misfit == {"key": "hall/cam-1/fps", "prefix": "hall/*/fps", "faults": [fault]}
    assert (done["outcome"], done["misfits"]) == ("done", 1)
    assert paxos("config", "schema", "show").stdout == "hall/*/fps\n"
    assert json.loads(paxos("config", "schema", "show", "hall/*/fps").stdout) == json.loads(
        INTEGER_SCHEMA
    )
    assert paxos("config", "schema", "show", "hall/*/fps", "--misfits").exit_code == 1

    refused = paxos("config", "put", "hall/cam-2/fps", "0")
    assert refused.exit_code == 2
    assert refused.stderr == (
        "paxos: hall/cam-2/fps does not fit the schema of hall/*/fps: 0 is less than the minimum"
        " of 1; nothing was changed\n"
        "       `paxos config schema show 'hall/*/fps'` prints the schema.\n"
    )
    document = b'{"hall": {"cam-3": {"fps": 0}, "cam-4": {"fps": 5}}}'
    assert paxos("config", "import", "-", stdin=document).exit_code == 2
    transaction = b'{"then": [{"put": "hall/cam-5/fps", "json": 0}]}'
    assert paxos("config", "txn", "-", stdin=transaction).exit_code == 2
    assert paxos("config", "list", "hall/").stdout == "hall/cam-1/fps = fast\n"
    assert paxos("config", "put", "hall/cam-2/fps", "30").exit_code == 0

    assert paxos("config", "schema", "remove", "hall/*/fps").exit_code == 0
    assert paxos("config", "schema", "remove", "hall/*/fps").exit_code == 1
    assert paxos("config", "put", "hall/cam-2/fps", "0").exit_code == 0


@pytest.mark.slow
def test_invalid_json_schema_is_rejected(tcp_cluster: Replicas) -> None:
    refused = tcp_cluster("config", "schema", "set", "yard", "-", stdin=b'{"type": "whole"}')
    assert refused.exit_code == 2
    assert "invalid JSON Schema: at type: 'whole'" in refused.stderr
