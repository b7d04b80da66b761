"""A migration keeps the data with few lines, and one that loses or skips data is reported."""

from dataclasses import dataclass, field
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

import paxos
from jepsen_like.harness import ClusterTestWarning, cluster_test
from jepsen_like.harness.cluster_warnings import defer_warnings
from paxos import typed
from paxos.testing.processes import free_base_port
from paxos.testing.replay import check_replay
from statemachines.typed.checks.findings import log_once
from tests.cli.replicas import paxos as run_paxos
from tests.evolution.bookmarks import Add, App, AppV1, Find, FindV1, Link, version_1, version_2
from tests.waiting import wait_until

pytestmark = pytest.mark.slow


class Deployments:
    def __init__(self, directory):
        self.data, self.url = directory / "data", f"tcp://127.0.0.1:{free_base_port(1)}"

    def open(self, machine):
        node = paxos.blocking.open_node(data=self.data, url=self.url, machines={"app": machine})
        version = machine().machine_version
        wait_until(lambda: node.status()["machines"]["app"]["version"] == version, "the switch")
        self.client = typed.BlockingClient(node.client, "app")
        return node


@pytest.fixture
def deployed(tmp_path):
    deployments = Deployments(tmp_path)
    with deployments.open(version_1):
        deployments.client.submit(Add("a"))
        assert deployments.client.read(Find("a")) == [Link("a", "new", False)]
    return deployments


def forget(old, at):
    return App({key: Link(each.url) for key, each in old.links.items()}, old.visits)


def test_carry_over_keeps_counters_indexes_and_the_value_of_an_old_default(deployed):
    assert check_replay(deployed.data, {"app": version_2}).warnings == ()
    with deployed.open(version_2):
        assert deployed.client.submit(Add("a")) == 2
        assert deployed.client.read(Find("a")) == [Link("a", "new", False), Link("a", "new", True)]


def test_replay_check_and_rehearsal_name_forgotten_fields(deployed, caplog):
    log_once.cache_clear()
    with pytest.warns(UserWarning, match="had data"):
        report = check_replay(deployed.data, {"app": version_2(forget)})
    assert sorted(each.split()[0] for each in report.warnings) == [
        "App.last_id",
        "App.links[].is_shared",
        "App.links[].note",
    ]
    with deployed.open(lambda: version_2(forget)):
        assert set(report.warnings) <= set(caplog.messages)


def forgetful():
    return version_2(forget)


def test_upgrade_test_names_a_forgotten_field():
    with pytest.warns(ClusterTestWarning, match="had data") as caught, defer_warnings():
        cluster_test(forgetful, upgrade_from=version_1, examples=10)()
    assert any("App.last_id" in str(each.message) for each in caught)


def clear_visits(app, at):
    app.visits["a"] = 0


def test_migration_of_a_version_in_force_is_reported_until_it_moves(deployed, caplog):
    def machine(version, migrate=None):
        return lambda: typed.Machine(AppV1, Add, FindV1, version=version, migrate=migrate)

    def check_status():
        return run_paxos("status", "--check", "--endpoints", deployed.url)

    with deployed.open(machine(2)):
        assert run_paxos("snapshot", "--endpoints", deployed.url).exit_code == 0
    with deployed.open(machine(2, {2: clear_visits})):
        status = check_status()
        assert status.exit_code != 0
        assert "version 2 will never run" in " ".join(status.stderr.split())
        assert deployed.client.read(Find("a"))
        wait_until(lambda: "version 2 will never run" in caplog.text, "the log line")
    with deployed.open(machine(3, {3: clear_visits})):
        assert check_status().exit_code == 0


@dataclass
class Diary(typed.State):
    days: list[datetime] = field(default_factory=list)


@dataclass(frozen=True)
class Note(typed.Command[Diary, None]):
    def apply(self, diary, at):
        diary.days.append(at.now.astimezone(ZoneInfo("Europe/Berlin")))


def test_replay_check_migrates_by_the_rules_of_the_cluster(tmp_path):
    deployments = Deployments(tmp_path)
    with deployments.open(lambda: typed.Machine(Diary, Note)):
        deployments.client.submit(Note())
    report = check_replay(deployments.data, {"app": typed.Machine(Diary, Note, version=2)})
    assert report.migrated == {"app": (1, 2)}
