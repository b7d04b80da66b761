"""No log entry gives a new cluster its confirmation, yet a restore and a recovery keep it."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace

import pytest

import paxos
from paxos import cluster
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.core.config import FEATURE, FEATURE_CONFIRMATION
from paxos.testing.processes import free_base_port
from tests.cli.replicas import json_lines
from tests.cli.replicas import paxos as run_paxos
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


def run(*words):
    result = run_paxos(*map(str, words))
    assert result.exit_code == 0, result.output
    return result


@pytest.mark.parametrize("source", ["archive", "backup", "recover"])
@pytest.mark.parametrize(
    ("feature", "setting"), [(FEATURE, "always"), (FEATURE_CONFIRMATION, "deployments")]
)
def test_rebuilt_cluster_keeps_the_setting(tmp_path, source, feature, setting):
    port, new = free_base_port(4), tmp_path / "new"
    old = cluster.bootstrap_cluster(
        tmp_path / "old", replicas=3, machines=DEFAULT_MACHINES, base_port=port
    )
    old.path.write_text(cluster.dump(replace(old, feature=feature)))
    archive = str(tmp_path / source) if source == "archive" else None
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(paxos.blocking.open_node(old.path, each, archive=archive))
            for each in (1, 2, 3)
        ]
        nodes[0].client.config.put("key", "value")
        run("upgrade", "--config", old.path)
        if setting == "deployments":
            run("policy", "--confirm", setting, "--config", old.path)
        # A write needs only a quorum, and the recovery reads a single directory.
        wait_until(lambda: len({each.applied_through for each in nodes}) == 1)
        if source == "backup":
            run("backup", tmp_path / source, "--config", old.path)
    url = f"tcp://127.0.0.1:{port + 3}"
    if source == "recover":
        survivor = "--from", old.data_directory(1), "--config", old.path
        run("recover", new, "--url", url, *survivor, "--yes-lose-data", old.cluster)
    else:
        run("restore", tmp_path / source, new, "--url", url)
    with paxos.blocking.open_node(data=new, url=url, builtins=True) as node:
        assert node.client.config.get("key").value == "value"
        assert json_lines(run("policy", "--json", "--endpoints", url))[0]["confirm"] == setting


@pytest.mark.parametrize(
    ("choices", "raised_by", "setting"),
    [
        ((), "command", "always"),
        ((), "program", "always"),
        (("always", "deployments"), "command", "deployments"),
    ],
)
def test_level_13_confirms_always_unless_the_operator_has_chosen(
    tmp_path, choices, raised_by, setting
):
    file = cluster.bootstrap_cluster(
        tmp_path, replicas=1, machines=DEFAULT_MACHINES, base_port=free_base_port(1)
    )
    file.path.write_text(cluster.dump(replace(file, feature=FEATURE_CONFIRMATION)))

    def current():
        return json_lines(run("policy", "--json", "--config", file.path))[0]["confirm"]

    with paxos.blocking.open_node(file.path, 1) as node:
        node.client.config.put("key", "value")
        for choice in choices:
            run("policy", "--confirm", choice, "--config", file.path)
        assert current() == "deployments"
        if raised_by == "command":
            other = "always" if choices else "deployments"
            assert f"--confirm {other}" in run("upgrade", "--config", file.path).output
            assert current() == setting
        else:
            latest = node.client.latest_configuration().configuration
            node.client.reconfigure(replace(latest, version=latest.version + 1, feature=FEATURE))
            wait_until(lambda: current() == setting)
